/**
 * A lab host: a network namespace with an underlay address and a router process. Provides access to
 * the router's CLI and API, and injects underlay faults.
 */

import { existsSync, mkdirSync, readFileSync } from 'node:fs';
import { request } from 'node:http';
import { join } from 'node:path';
import { text as readText } from 'node:stream/consumers';
import { createHostActions } from '../../../cli/io/create-host-actions.ts';
import { runCli } from '../../../cli/run.ts';
import { createHttpTransport } from '../../../lib/api/io/http-transport.ts';
import { listCandidateApiAddresses } from '../../../lib/api/router-address.ts';
import { formatEndpoint, parseIp } from '../../../lib/core/ip.ts';
import { WEAVE, WEAVER } from '../bundles.ts';
import type { ConnectionStatusReport, ServedReport } from '../served-report.ts';
import type { RunResult } from '../shell.ts';
import { FINE_INTERVAL_MS, generousTimeoutMs, waitFor } from '../wait.ts';
import { asService } from './as-service.ts';
import type { BackgroundProcess, Lab } from './lab.ts';
import { IS_MEMORY_TUNED, MEMORY_TUNING_ENV } from './memory-tuning.ts';
import { getHostSysctls, setSysctls } from './stock-sysctls.ts';
import { nftMatch } from './underlay.ts';

/** How long to wait for a router to start responding. */
const START_DEADLINE_MS = 15_000;
export const ESTABLISH_DEADLINE_MS = 20_000;
const API_TIMEOUT_MS = 60_000;
/** USER_HZ, 100 on every Linux that Node runs on. */
const CLOCK_TICKS_PER_SECOND = 100;
/** The nftables table that injects underlay faults in a host's namespace. */
const FAULT_TABLE = 'inet underlay_faults';

/** CLI commands that only call the router's API, and can therefore run in the test process. */
const OVER_API: ReadonlySet<string> = new Set([
  ...['attach', 'detach', 'expose', 'hide', 'connect', 'forget', 'status', 'report', 'ps'],
  ...['dns-add', 'dns-remove', 'rmpeer', 'npc', 'allow', 'route', 'rename'],
]);

/** Runs the CLI in the test process, because spawning a process takes longer than most commands. */
async function runInProcess(
  words: readonly string[],
  variables: Readonly<Record<string, string>>,
): Promise<RunResult> {
  const env = { ...process.env, ...variables };
  let stdout = '';
  let stderr = '';
  const code = await runCli(words, {
    env,
    host: createHostActions(),
    connect: (endpoint, httpAddress) =>
      createHttpTransport(listCandidateApiAddresses(endpoint, env, httpAddress)),
    stdout: (text) => {
      stdout += text;
    },
    stderr: (text) => {
      stderr += text;
    },
  });
  return { code, stdout, stderr };
}

export interface RouterOptions {
  readonly peers?: readonly string[];
  readonly password?: string;
  /** Additional arguments for `weaver`. */
  readonly args?: readonly string[];
  readonly env?: Readonly<Record<string, string>>;
}

/** Returns the environment of a router whose wall clock advances by `stepMs` on each SIGWINCH. */
export function steppableClock(stepMs: number): Record<string, string> {
  const script = `const now = Date.now; let ahead = 0; Date.now = () => now() + ahead;
process.on('SIGWINCH', () => { ahead += ${stepMs}; });`;
  return { NODE_OPTIONS: `--import=data:text/javascript,${encodeURIComponent(script)}` };
}

/** The command line and environment that start a particular router implementation. */
export interface RouterKind {
  readonly argv: (host: Host, options: RouterOptions) => readonly string[];
  readonly env: (host: Host, options: RouterOptions) => Readonly<Record<string, string>>;
}

export const ownRouter: RouterKind = {
  argv: (host, options) => [
    ...asService(host.lab.folder),
    WEAVER,
    ...['--name', host.name, '--nickname', host.nickname],
    ...['--db-prefix', join(host.folder, 'db'), '--socket', host.socketPath],
    ...['--http-addr', '127.0.0.1:6784', '--status-addr', '127.0.0.1:6782'],
    // Disable IPAM and Docker by default. Tests that need them override these options.
    ...['--ipalloc-range', '', '--docker-api', ''],
    // The default plugin directory belongs to the test machine's own Docker daemon.
    ...['--plugin-mesh-socket', '', '--plugin-socket', ''],
    // Exposing the host would use an address and upset the tests' allocation counts.
    '--no-expose',
    // Ignore any password file that belongs to a router installed on the test machine.
    ...(options.password ? [] : ['--password-file=']),
    ...(host.lab.hasDns || options.args?.includes('--no-dns') ? [] : ['--no-dns']),
    ...(options.args ?? []),
    ...(options.peers ?? []),
  ],
  env: (_host, options) => (options.password ? { WEAVE_PASSWORD: options.password } : {}),
};

/** Runs the router as if the kernel had IPv6 disabled. */
export const routerWithoutIpv6: RouterKind = {
  argv: (host, options) => [
    process.execPath,
    join(import.meta.dirname, 'without-ipv6.ts'),
    ...ownRouter.argv(host, options),
  ],
  env: ownRouter.env,
};

export class Host {
  readonly lab: Lab;
  readonly label: string;
  readonly netns: string;
  /** The underlay address that other hosts connect to. */
  readonly address: string;
  /** All underlay addresses, starting with `address`. */
  readonly addresses: readonly string[];
  readonly name: string;
  readonly nickname: string;
  /** Directory for the router's working files and database. It persists across router restarts. */
  readonly folder: string;
  readonly socketPath: string;
  kind: RouterKind;
  router: BackgroundProcess | null = null;
  givesGateway = false;
  /** Additional environment variables for the CLI. */
  readonly commandEnv: Record<string, string> = {};

  /**
   * Creates a host. `index` (1 to 254) becomes the last byte of the peer name `7a:00:00:00:00:xx`.
   */
  constructor(
    lab: Lab,
    index: number,
    netns: string,
    addresses: readonly [string, ...string[]],
    kind = ownRouter,
  ) {
    this.lab = lab;
    this.label = `h${index}`;
    this.netns = netns;
    this.address = addresses[0];
    this.addresses = addresses;
    this.name = `7a:00:00:00:00:${index.toString(16).padStart(2, '0')}`;
    this.nickname = `host${index}`;
    this.folder = join(lab.folder, this.label);
    this.socketPath = join(this.folder, 'weave.sock');
    this.kind = kind;
    mkdirSync(this.folder, { mode: 0o700 });
    setSysctls(netns, getHostSysctls(index));
  }

  /** Formats the host's underlay address and the given port as an endpoint. */
  at(port: number): string {
    return formatEndpoint({ ip: parseIp(this.address), port });
  }

  /** Starts the router without waiting for it. */
  spawnRouter(given: RouterOptions = {}): BackgroundProcess {
    const options = this.lab.kernelForwards ? withoutEncryption(given) : given;
    this.router = this.lab.start(this.netns, this.kind.argv(this, options), {
      label: this.label,
      cwd: this.folder,
      isRouter: true,
      env: {
        CHECKPOINT_DISABLE: '1',
        WEAVE_LANES: process.env['WEAVE_LANES'] ?? '0',
        ...MEMORY_TUNING_ENV,
        ...this.kind.env(this, options),
        ...options.env,
      },
    });
    return this.router;
  }

  /**
   * Starts the router and waits until `/status` responds. Returns the startup time in milliseconds.
   */
  async startRouter(options: RouterOptions = {}): Promise<number> {
    const startedMs = performance.now();
    const router = this.spawnRouter(options);
    const what = `answer of the router on ${this.label}`;
    const answers = async (): Promise<boolean> => {
      // Stop polling if the router has exited. Throwing here would only cause a retry.
      if (!router.running()) return true;
      // A failed request costs much more CPU time than this check.
      if (!existsSync(this.socketPath)) return false;
      return (await this.api('GET', '/status')).status === 200;
    };
    await waitFor(what, START_DEADLINE_MS, answers, FINE_INTERVAL_MS);
    if (!router.running()) {
      throw new Error(`no ${what}: ${readFileSync(router.logPath, 'utf8').slice(-2000)}`);
    }
    return performance.now() - startedMs;
  }

  /** Stops the router with a signal. Returns its exit code, or null if the signal killed it. */
  async stopRouter(signal: NodeJS.Signals = 'SIGTERM'): Promise<number | null> {
    const router = this.router;
    if (router === null) return null;
    router.kill(signal);
    const deadline = setTimeout(() => router.kill('SIGKILL'), generousTimeoutMs(START_DEADLINE_MS));
    const code = await router.ended;
    clearTimeout(deadline);
    this.router = null;
    return code;
  }

  /**
   * Runs the `weave` CLI on this host. Unless `givesGateway` is set, workloads are attached without
   * a gateway, because it would use an address and upset the tests' allocation counts.
   */
  async weave(...args: string[]): Promise<RunResult> {
    const env = { WEAVE_SOCKET: this.socketPath, ...this.commandEnv };
    const isPlain = args[0] === 'attach' && !this.givesGateway;
    const words = isPlain ? [...args, '--no-gateway'] : args;
    const isInProcess = !this.lab.startsCommands && this.kind === ownRouter;
    if (isInProcess && OVER_API.has(args[0] ?? '')) return runInProcess(words, env);
    return this.lab.exec(this.netns, [process.execPath, WEAVE, ...words], { env });
  }

  /** Runs the `weave` CLI and returns its output. Throws if the command fails. */
  async weaveOk(...args: string[]): Promise<string> {
    const result = await this.weave(...args);
    if (result.code !== 0) {
      throw new Error(`weave ${args.join(' ')} exited with ${result.code}: ${result.stderr}`);
    }
    return result.stdout;
  }

  /**
   * Sends a request to the control API over its Unix socket, which is reachable from any network
   * namespace.
   */
  api(
    method: string,
    path: string,
    body = '',
    headers: Readonly<Record<string, string>> = {},
    timeoutMs = API_TIMEOUT_MS,
  ): Promise<{ status: number; body: string }> {
    return new Promise((resolve, reject) => {
      const call = request(
        {
          socketPath: this.socketPath,
          method,
          path,
          headers: { Host: 'localhost', ...headers },
          timeout: timeoutMs,
          // Don't reuse connections, because a suspended router closes idle ones when it resumes.
          agent: false,
        },
        (response) => {
          const status = response.statusCode ?? 0;
          readText(response).then((text) => resolve({ status, body: text }), reject);
        },
      );
      call.on('timeout', () => call.destroy(new Error('no response from the API')));
      call.on('error', reject);
      call.end(body);
    });
  }

  async report(): Promise<ServedReport> {
    const answer = await this.api('GET', '/report', '', { Accept: 'application/json' });
    return JSON.parse(answer.body) as ServedReport;
  }

  async connections(): Promise<readonly ConnectionStatusReport[]> {
    return (await this.report()).Router.Connections ?? [];
  }

  /** Waits for an established connection to another host and returns it. */
  waitEstablished(
    other: Host,
    deadlineMs = ESTABLISH_DEADLINE_MS,
  ): Promise<ConnectionStatusReport> {
    const what = `established connection of ${this.label} to ${other.label}`;
    return waitFor(what, deadlineMs, async () =>
      (await this.connections()).find(
        // A connection that has fallen back to TCP would hide a broken UDP path.
        (c) =>
          c.State === 'established' && c.Info.includes(other.name) && !c.Info.includes('over TCP'),
      ),
    );
  }

  /** Waits until the connection to another host uses the named overlay. */
  async waitOverlay(other: Host, name: string): Promise<void> {
    await waitFor(`${name} from ${this.label} to ${other.label}`, ESTABLISH_DEADLINE_MS, async () =>
      (await this.connections()).some(
        ({ Attrs, Info }) => Attrs?.name === name && Info.includes(other.name),
      ),
    );
  }

  /** Drops every underlay packet that arrives from these hosts. */
  block(...others: readonly Host[]): void {
    const rules = others
      .flatMap(({ addresses }) => addresses)
      .map((address) => `add rule ${FAULT_TABLE} arrive ${nftMatch('saddr', address)} drop`);
    this.lab.nft(this.netns, [...this.#faultTable(), ...rules].join('\n'));
  }

  /** Randomly drops the given percentage of incoming underlay packets from one or all hosts. */
  lose(percent: number, from?: Host): void {
    const matches = from?.addresses.map((address) => nftMatch('saddr', address)) ?? [
      'iifname eth0',
    ];
    const rules = matches.map(
      (match) => `add rule ${FAULT_TABLE} arrive ${match} numgen random mod 100 < ${percent} drop`,
    );
    this.lab.nft(this.netns, [...this.#faultTable(), ...rules].join('\n'));
  }

  /** Removes all faults injected by `block` and `lose`. */
  heal(): void {
    this.lab.nft(this.netns, this.#faultTable().slice(0, 2).join('\n'));
  }

  /** Returns nftables commands that reset the fault table, whether or not it already exists. */
  #faultTable(): string[] {
    return [
      `add table ${FAULT_TABLE}`,
      `delete table ${FAULT_TABLE}`,
      `add table ${FAULT_TABLE}`,
      `add chain ${FAULT_TABLE} arrive { type filter hook prerouting priority -300; }`,
    ];
  }

  /** Returns the router's total user and system CPU time in seconds. */
  cpuSeconds(): number {
    const stat = readFileSync(`/proc/${this.router?.pid}/stat`, 'utf8');
    // Read utime and stime (fields 14 and 15 in proc(5)). Count from the end of the process name,
    // which may contain spaces.
    const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
    return (Number(fields[11]) + Number(fields[12])) / CLOCK_TICKS_PER_SECOND;
  }

  /** Returns the router's resident set size in bytes. */
  residentBytes(): number {
    if (!IS_MEMORY_TUNED) throw new Error('add this file to NEEDS_TUNING in memory-tuning.ts');
    const status = readFileSync(`/proc/${this.router?.pid}/status`, 'utf8');
    return Number(/VmRSS:\s+(\d+) kB/.exec(status)?.[1]) * 1024;
  }
}

/** Drops the password, unless the options already exempt the underlay from encryption. */
function withoutEncryption(options: RouterOptions): RouterOptions {
  const { password: _, ...others } = options;
  return options.args?.includes('--trusted-subnets') ? options : others;
}
