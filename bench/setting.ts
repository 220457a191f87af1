/**
 * Creates the two-host test network that is used for each measurement:
 *
 *   w1 ethwe ── bridge weave [h1] eth0 ── veth ── eth0 [h2] bridge weave ── ethwe w2
 *                         198.51.100.1            198.51.100.2
 *                         2001:db8:1::1           2001:db8:1::2
 *
 * L2 overlays put both workloads in 10.77.0.0/24. L3 overlays get one subnet per host, 10.77.1.0/24
 * and 10.77.2.0/24, and each host routes the other subnet through its tunnel.
 */
import { readFileSync } from 'node:fs';
import { setTimeout as delay } from 'node:timers/promises';
import { addImpairedLink, type ImpairedLink } from '../test/support/lab/impaired-link.ts';
import { type BackgroundProcess, Lab } from '../test/support/lab/lab.ts';
import { addAddresses, underlayAddresses } from '../test/support/lab/underlay.ts';
import { runSync } from '../test/support/shell.ts';
import { waitFor } from '../test/support/wait.ts';
import type { BenchEndpoint } from './endpoint.ts';
import { type BenchOptions, JUMBO_WORKLOAD_MTU, WORKLOAD_MTU } from './options.ts';

const BRIDGE = 'weave';
const TUNNEL_DEADLINE_MS = 15_000;
const LOG_TAIL_CHARACTERS = 400;

export interface BenchHost {
  /** The host number, 1 or 2. */
  readonly index: number;
  readonly netns: string;
  /** The host's IPv4 underlay address. */
  readonly address: string;
  readonly ipv6: string;
}

export class BenchNetwork {
  readonly lab = new Lab();
  readonly hosts: readonly [BenchHost, BenchHost];
  readonly workloadMtu: number;
  readonly underlayMtu: number;
  /**
   * A cache directory for keys and certificates that are slow to generate. It is shared by all
   * measurements of a benchmark run.
   */
  readonly keepDirectory: string;

  constructor(options: Pick<BenchOptions, 'jumbo'>, keepFolder: string) {
    this.keepDirectory = keepFolder;
    this.workloadMtu = options.jumbo ? JUMBO_WORKLOAD_MTU : WORKLOAD_MTU;
    this.underlayMtu = options.jumbo ? 9000 : 1500;
    const left = this.lab.addNetns('h1');
    const right = this.lab.addNetns('h2');
    this.lab.addVethPair(
      { netns: left, device: 'eth0' },
      { netns: right, device: 'eth0' },
      this.underlayMtu,
    );
    const createHost = (index: number, netns: string): BenchHost => {
      const [ipv6, address = ''] = underlayAddresses(index, 'both');
      this.lab.ip(netns, addAddresses([address, ipv6], 'eth0'));
      return { index, netns, address, ipv6 };
    };
    this.hosts = [createHost(1, left), createHost(2, right)];
  }

  /** Replaces the veth pair between the hosts with an emulated link. */
  async useImpairedLink(seed: number): Promise<ImpairedLink> {
    const [left, right] = this.hosts;
    this.lab.ip(left.netns, ['link del eth0']);
    const link = await addImpairedLink(this.lab, [left.netns, right.netns], {
      device: 'eth0',
      seed,
      hasOffloads: true,
    });
    for (const { netns, address, ipv6 } of this.hosts) {
      this.lab.ip(netns, [
        `link set eth0 mtu ${this.underlayMtu}`,
        ...addAddresses([address, ipv6], 'eth0'),
      ]);
    }
    return link;
  }

  /**
   * Creates a workload for an L2 overlay, and attaches the workload and the tunnel device to the
   * bridge.
   */
  bridged(host: BenchHost, tunnelDevice: string): BenchEndpoint {
    const address = `10.77.0.${host.index}`;
    const netns = this.#plug(host);
    this.lab.ip(netns, [`addr add ${address}/24 dev ethwe`]);
    this.lab.ip(host.netns, [
      `link set ${tunnelDevice} mtu ${this.workloadMtu}`,
      `link set ${tunnelDevice} master ${BRIDGE}`,
      `link set ${tunnelDevice} up`,
    ]);
    return { netns, address };
  }

  /**
   * Creates a workload in the host's subnet for an L3 overlay. The caller adds the tunnel routes.
   */
  routed(host: BenchHost): BenchEndpoint {
    const address = `10.77.${host.index}.2`;
    const netns = this.#plug(host);
    const gateway = `10.77.${host.index}.1`;
    this.lab.ip(host.netns, [`addr add ${gateway}/24 dev ${BRIDGE}`]);
    this.lab.sysctl(host.netns, 'net/ipv4/ip_forward', '1');
    this.lab.ip(netns, [`addr add ${address}/24 dev ethwe`, `route add default via ${gateway}`]);
    return { netns, address };
  }

  /** Returns the host's workload subnet, which L3 overlays use in their routes. */
  networkBehind(host: BenchHost): string {
    return `10.77.${host.index}.0/24`;
  }

  otherOf(host: BenchHost): BenchHost {
    return host.index === 1 ? this.hosts[1] : this.hosts[0];
  }

  start(host: BenchHost, argv: readonly string[], cwd?: string): BackgroundProcess {
    const label = `h${host.index}-${argv[0]}`.replaceAll('/', '_');
    return this.lab.start(host.netns, argv, { label, ...(cwd === undefined ? {} : { cwd }) });
  }

  /** Waits until `program` has created its network device. Throws if the program exits. */
  async waitDevice(host: BenchHost, device: string, program: BackgroundProcess): Promise<void> {
    const isDeviceReady = (): boolean => {
      if (!program.running()) return true;
      return runSync(['ip', '-n', host.netns, '-o', 'link']).includes(` ${device}: `);
    };
    await waitFor(`device ${device}`, TUNNEL_DEADLINE_MS, isDeviceReady);
    // Wait briefly, because the program may still exit with a configuration error.
    await delay(50);
    if (!program.running())
      throw new Error(`the overlay process exited unexpectedly: ${this.logTails()}`);
  }

  /** Returns the tail of every log as a single line, for use in error messages. */
  logTails(): string {
    const tails = this.lab.logs().map((path) => {
      const text = readFileSync(path, 'utf8').trim().slice(-LOG_TAIL_CHARACTERS);
      return text.replaceAll(/\s+/g, ' ');
    });
    return tails.filter((tail) => tail !== '').join(' | ');
  }

  close(): void {
    this.lab.close();
  }

  [Symbol.dispose](): void {
    this.close();
  }

  #plug(host: BenchHost): string {
    const netns = this.lab.addNetns(`w${host.index}`);
    const mtu = this.workloadMtu;
    this.lab.ip(host.netns, [`link add ${BRIDGE} type bridge`, `link set ${BRIDGE} up`]);
    this.lab.addVethPair({ netns: host.netns, device: 'vethwl' }, { netns, device: 'ethwe' }, mtu);
    this.lab.ip(host.netns, [`link set vethwl master ${BRIDGE}`]);
    return netns;
  }
}
