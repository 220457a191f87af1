/**
 * Test fixture for host networking: one host and its workloads, each in a separate network
 * namespace. The test process stays in its own namespace, and runs commands inside the others.
 */

import { execFile } from 'node:child_process';
import type { TestContext } from 'node:test';
import { promisify } from 'node:util';
import { HostNetwork } from '../../../host/host-network.ts';
import type { HostNetworkContext } from '../../../host/linux/host-deps.ts';
import { createHostDeps, type HostDeps } from '../../../host/linux/host-deps.ts';
import type { Cidr } from '../../../lib/core/ip.ts';
import type { Logger } from '../../../lib/core/log.ts';
import { PodNetwork } from '../../../workloads/cni/pod-network.ts';
import { createContainerEngines } from '../../../workloads/registry/container-inspector.ts';
import { WorkloadConnector } from '../../../workloads/registry/workload-connector.ts';
import { WorkloadInterfaceManager } from '../../../workloads/registry/workload-interface-manager.ts';
import { fake } from '../../support/context.ts';
import { newHealth, testEnv } from '../../support/env.ts';
import { type HostOverrides, hostNetworkContext } from '../../support/fakes/host-store.ts';
import { INHERITED_SYSCTLS, setSysctls } from '../../support/lab/stock-sysctls.ts';
import { generousTimeoutMs } from '../../support/wait.ts';

const execute = promisify(execFile);
const TOOL_TIMEOUT_MS = 20_000;
export const PEER_MAC = '82:00:00:00:00:01';

/** A test looks at the damage before it calls `reconcile`, so no repair may come first. */
const ON_REQUEST = { delayMs: 600_000, intervalMs: 0 };

let rigs = 0;

/** A HostNetwork with the components that attach workloads, wired together as in the router. */
export class FixtureNetwork extends HostNetwork {
  readonly interfaceManager: WorkloadInterfaceManager;
  readonly pods: PodNetwork;

  constructor(deps: HostNetworkContext) {
    super(deps, undefined, { routes: ON_REQUEST, repairs: ON_REQUEST });
    const { portSecurity } = this;
    const { bridge } = deps.config;
    const connector = new WorkloadConnector(bridge, {
      ...deps,
      portSecurity,
      beforePortOpens: () => this.filterAttachedContainers(),
    });
    this.interfaceManager = new WorkloadInterfaceManager(connector, deps);
    this.pods = new PodNetwork(
      fake({ config: { bridge, procPath: '/proc' }, hostDeps: deps, connector }),
    );
  }
}

export class HostFixture {
  /** Log lines from all of this fixture's networks, formatted as level, message and fields. */
  readonly logged: string[] = [];
  readonly host: string;
  /** The IPv6 range for networks created after it is set, or null for IPv4 only. */
  ipv6Range: Cidr | null = null;
  readonly #prefix: string;
  readonly #netns: string[] = [];
  readonly #deps: HostDeps[] = [];
  readonly #networks: HostNetwork[] = [];

  readonly #log: Logger = {
    error: this.#logAt('error'),
    warn: this.#logAt('warn'),
    info: this.#logAt('info'),
    debug: this.#logAt('debug'),
  };
  /** The warnings that `weave status` would show. */
  readonly health = newHealth(this.#log);

  private constructor(prefix: string) {
    this.#prefix = prefix;
    this.host = `${prefix}-host`;
  }

  static async create(t: TestContext): Promise<HostFixture> {
    rigs += 1;
    const rig = new HostFixture(`wtF-${process.pid}-${rigs}`);
    t.after(() => rig.#close());
    await rig.addNetns('host');
    return rig;
  }

  /** Creates a network namespace, and returns its full name. */
  async addNetns(label: string): Promise<string> {
    const name = `${this.#prefix}-${label}`;
    await run('ip', 'netns', 'add', name);
    this.#netns.push(name);
    await run('ip', '-n', name, 'link', 'set', 'lo', 'up');
    setSysctls(name, INHERITED_SYSCTLS);
    return name;
  }

  /** Creates a HostNetwork as a newly started router would, without setting it up. */
  network(
    options: HostOverrides = {},
    engineSockets: readonly string[] = [],
    adapt: (deps: HostDeps) => HostDeps = (deps) => deps,
  ): FixtureNetwork {
    const deps = createHostDeps(
      {
        hostNetnsPath: `/run/netns/${this.host}`,
        engines: createContainerEngines(engineSockets),
        ipv6Range: this.ipv6Range,
      },
      testEnv({ log: this.#log, health: this.health }),
    );
    this.#deps.push(deps);
    const defaults: HostOverrides = {
      http: { kind: 'tcp', host: '127.0.0.1', port: 6784 },
      dns: { listen: { port: 53, clientPort: 53 } },
    };
    const context = hostNetworkContext(adapt(deps), { ...defaults, ...options });
    const network = new FixtureNetwork(context);
    this.#networks.push(network);
    return network;
  }

  /** Simulates a router restart by stopping all earlier networks and setting up a new one. */
  async up(options: HostOverrides = {}): Promise<FixtureNetwork> {
    await this.end();
    const network = this.network(options);
    await network.setUp();
    return network;
  }

  /** Stops all networks, leaving their interfaces and rules in place. */
  async end(): Promise<void> {
    for (const network of this.#networks) await network.stop();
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

  /** Sends two pings, and returns whether at least one was answered. */
  async pings(netns: string, address: string): Promise<boolean> {
    try {
      await this.inside(netns, 'ping', '-n', '-c2', '-i0.2', '-W1', address);
      return true;
    } catch {
      return false;
    }
  }

  /** Returns the interface's global addresses in CIDR notation, in kernel order. */
  async addresses(netns: string, device: string, family: 4 | 6 = 4): Promise<string[]> {
    const only = [`-${family}`, 'addr', 'show', 'dev', device, 'scope', 'global'];
    const text = await run('ip', '-n', netns, '-o', ...only);
    return [...text.matchAll(/inet6? (\S+)/g)].map((match) => match[1] as string);
  }

  /**
   * Returns the nftables ruleset with its tables, sets and chains sorted. Set elements are omitted,
   * because the kernel adds some dynamically.
   */
  async rules(netns = this.host): Promise<string> {
    const listing = await this.inside(netns, 'nft', '--terse', 'list', 'ruleset');
    return listing
      .split(/^(?=table )/m)
      .map((table) => {
        const [header, ...blocks] = table.replace(/^}\n/m, '').split(/^(?=\t[a-z])/m);
        return `${header}${blocks
          .map((block) => `${block.trimEnd()}\n`)
          .sort()
          .join('')}`;
      })
      .sort()
      .join('');
  }

  async #close(): Promise<void> {
    await this.end();
    for (const deps of this.#deps) deps.netns.host.close();
    for (const name of this.#netns) await run('ip', 'netns', 'del', name).catch(() => {});
  }
}

/** Runs a program and returns its stdout. Throws if the program fails. */
export async function run(program: string, ...args: string[]): Promise<string> {
  const { stdout } = await execute(program, args, {
    timeout: generousTimeoutMs(TOOL_TIMEOUT_MS),
    encoding: 'utf8',
  });
  return stdout;
}

/** Returns an `assert.rejects` validator that requires this error code. */
export function hasErrorCode(code: string): (error: unknown) => boolean {
  return (error) => {
    const actual = (error as { code?: unknown }).code;
    if (actual === code) return true;
    throw new Error(`code ${String(actual)} instead of ${code}: ${String(error)}`);
  };
}
