/**
 * One host in a network namespace of its own, with workloads in further ones, for the tests of
 * host. The test process stays where it is; the tools it starts go inside.
 */
import { execFile } from 'node:child_process';
import type { TestContext } from 'node:test';
import { promisify } from 'node:util';
import { DEFAULT_BRIDGE_NAME } from '../../../api/host-resources.js';
import { PodNetwork } from '../../../cni/pod-network.js';
import type { Cidr } from '../../../core/ip.js';
import type { Logger } from '../../../core/log.js';
import { parseMac } from '../../../core/mac.js';
import { createHostModules } from '../../../host/create-host-modules.js';
import { HostNetwork, type HostNetworkOptions } from '../../../host/host-network.js';
import type { HostModules } from '../../../host/linux/host-modules.js';
import { DEFAULT_TAP_NAME } from '../../../host/linux/interface-names.js';
import type { ExposureRecord, ExposureStore } from '../../../host/routes/exposures.js';
import { Connector } from '../../../workloads/registry/connect.js';
import { createContainerEngines } from '../../../workloads/registry/container-engines.js';
import { WeaveAttach } from '../../../workloads/registry/weave-attach.js';
import { newHealth, testEnv } from '../../support/env.js';
import { patient } from '../../support/wait.js';

const execute = promisify(execFile);
const TOOL_TIMEOUT_MS = 20_000;
export const PEER_MAC = '82:00:00:00:00:01';

let rigs = 0;

/** With what connects workloads, as compose.ts puts them together. */
export class RigNetwork extends HostNetwork {
  readonly weaveAttach: WeaveAttach;
  readonly pods: PodNetwork;

  constructor(options: HostNetworkOptions, modules: HostModules) {
    super(options, modules);
    const { portSecurity } = this;
    const { bridge } = options;
    const connector = new Connector(bridge, { ...modules, portSecurity });
    this.weaveAttach = new WeaveAttach(connector, modules);
    this.pods = new PodNetwork({ bridge, procPath: '/proc' }, { ...modules, connector });
  }
}

export class HostRig {
  /** Log lines of all networks of this rig: level, text and fields. */
  readonly logged: string[] = [];
  readonly host: string;
  /** Of the routers from now on; null: IPv4 only. */
  ipv6Range: Cidr | null = null;
  readonly #prefix: string;
  readonly #netns: string[] = [];
  readonly #modules: HostModules[] = [];
  readonly #networks: HostNetwork[] = [];

  readonly #log: Logger = {
    error: this.#logAt('error'),
    warn: this.#logAt('warn'),
    info: this.#logAt('info'),
    debug: this.#logAt('debug'),
  };
  /** What `weave status` would show. */
  readonly health = newHealth(this.#log);

  private constructor(prefix: string) {
    this.#prefix = prefix;
    this.host = `${prefix}-host`;
  }

  static async create(t: TestContext): Promise<HostRig> {
    rigs += 1;
    const rig = new HostRig(`wtF-${process.pid}-${rigs}`);
    t.after(() => rig.#close());
    await rig.addNetns('host');
    return rig;
  }

  /** @returns the full name. */
  async addNetns(label: string): Promise<string> {
    const name = `${this.#prefix}-${label}`;
    await run('ip', 'netns', 'add', name);
    this.#netns.push(name);
    await run('ip', '-n', name, 'link', 'set', 'lo', 'up');
    return name;
  }

  /** A router's view of the host, as a freshly started router has it. */
  network(
    options: Partial<HostNetworkOptions> = {},
    engineSockets: readonly string[] = [],
    adapt: (modules: HostModules) => HostModules = (modules) => modules,
  ): RigNetwork {
    const modules = createHostModules(
      {
        hostNetnsPath: `/run/netns/${this.host}`,
        engines: createContainerEngines(engineSockets),
        ipv6Range: this.ipv6Range,
      },
      testEnv({ log: this.#log, health: this.health }),
    );
    this.#modules.push(modules);
    const defaults: HostNetworkOptions = {
      bridge: DEFAULT_BRIDGE_NAME,
      tapName: DEFAULT_TAP_NAME,
      mtu: null,
      peerMac: parseMac(PEER_MAC),
      apiPorts: [6784],
      meshPort: 6783,
      dnsPort: 53,
      portSecurity: { checksPods: false, expectNpc: false },
      filtersBridge: false,
      exposureStore: memoryStore(null),
    };
    const network = new RigNetwork({ ...defaults, ...options }, adapt(modules));
    this.#networks.push(network);
    return network;
  }

  /** The routers that ran before have ended. */
  async up(options: Partial<HostNetworkOptions> = {}): Promise<RigNetwork> {
    await this.end();
    const network = this.network(options);
    await network.setUp();
    return network;
  }

  /** All routers end, and leave everything as it is. */
  async end(): Promise<void> {
    for (const { filter } of this.#networks) await filter.stop();
  }

  #logAt(level: string) {
    return (text: string, fields?: object): void => {
      this.logged.push(`${level} ${text} ${JSON.stringify(fields ?? {})}`);
    };
  }

  /** Runs `ip` on the host. */
  ip(...args: string[]): Promise<string> {
    return run('ip', '-n', this.host, ...args);
  }

  inside(netns: string, ...argv: string[]): Promise<string> {
    return run('ip', 'netns', 'exec', netns, ...argv);
  }

  /** @returns whether one of two pings came back. */
  async pings(netns: string, address: string): Promise<boolean> {
    try {
      await this.inside(netns, 'ping', '-n', '-c2', '-i0.2', '-W1', address);
      return true;
    } catch {
      return false;
    }
  }

  /** Addresses of one interface with prefix, in the kernel's order. */
  async addresses(netns: string, device: string, family: 4 | 6 = 4): Promise<string[]> {
    const only = [`-${family}`, 'addr', 'show', 'dev', device, 'scope', 'global'];
    const text = await run('ip', '-n', netns, '-o', ...only);
    return [...text.matchAll(/inet6? (\S+)/g)].map((match) => match[1] as string);
  }

  /** Tables in the order of their names, without elements of sets, which the kernel adds to. */
  async rules(netns = this.host): Promise<string> {
    const listing = await this.inside(netns, 'nft', '--terse', 'list', 'ruleset');
    return listing
      .split(/^(?=table )/m)
      .sort()
      .join('');
  }

  async #close(): Promise<void> {
    await this.end();
    for (const modules of this.#modules) modules.netns.host.close();
    for (const name of this.#netns) await run('ip', 'netns', 'del', name).catch(() => {});
  }
}

/** @param stored as the last run has left it. */
export function memoryStore(stored: readonly ExposureRecord[] | null): ExposureStore {
  let exposures = stored;
  return {
    read: () => exposures,
    write: (changed) => {
      exposures = changed;
    },
  };
}

/** @returns what it printed. @throws with its error text */
export async function run(program: string, ...args: string[]): Promise<string> {
  const { stdout } = await execute(program, args, {
    timeout: patient(TOOL_TIMEOUT_MS),
    encoding: 'utf8',
  });
  return stdout;
}

/** For `assert.rejects`: an error with this code. */
export function hasCode(code: string): (error: unknown) => boolean {
  return (error) => {
    const actual = (error as { code?: unknown }).code;
    if (actual === code) return true;
    throw new Error(`code ${String(actual)} instead of ${code}: ${String(error)}`);
  };
}
