/**
 * Checks that a link which is reported as established delivers frames. Two dual-stack routers
 * connect while their threads and sockets stall and their underlay fails at random. Once the faults
 * have ended, a frame counts only if the receiving data plane writes it to the bridge, or if the
 * receiver's kernel tables allow its sender.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { readU16 } from '../../../fastdp/packet/datagram-layout.ts';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import { type Ip, isIpv6, parseIp } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { Protocol } from '../../support/traffic/frames.ts';
import { TcpCapableDataPath } from '../world/data-path.ts';
import { MAC_A, MAC_B } from '../world/frames.ts';
import { KernelPath } from '../world/kernel-path.ts';
import { forSeeds, type SeededRandom } from '../world/seeded-random.ts';
import { ipOfName, type Route, SimNetwork } from '../world/sim-network.ts';
import type { SimNode } from '../world/sim-node.ts';
import type { SimHost } from '../world/sim-world.ts';
import { udp } from '../world/two-planes.ts';

const SECOND = 1_000;
const FRAME_INTERVAL_MS = 250;
const PACKET_BYTES = 1376;
const IP_PROTOCOL_OFFSET = 23;
const ICMP_MTU_OFFSET = 40;
/**
 * How long an established link may lose every frame on a working underlay. Ends that have chosen
 * different paths keep their choices for three seconds, and then need a few round trips to agree.
 */
const MAX_SILENCE_MS = 4 * SECOND;
/** Time in which both ends must return to the best transport. It covers the longest backoff. */
const RECOVERY_MS = 200 * SECOND;

const MODES = {
  'encrypted, in user space': { password: encodeUtf8('secret'), transport: 'sleeve', seeds: 10 },
  'unencrypted, in user space': { password: null, transport: 'sleeve', seeds: 25 },
  'unencrypted, in the kernel': { password: null, transport: 'fastdp', seeds: 50 },
} as const;
type Mode = (typeof MODES)[keyof typeof MODES];

const PARTS = ['main', 'dataPlane', 'ipv4Socket', 'ipv6Socket'] as const;
type Part = (typeof PARTS)[number];

class DualStackNetwork extends SimNetwork {
  readonly kernels = new Map<Ip, KernelPath>();

  override route(from: SimHost, ip: Ip): Route {
    const host = parseIp(from.ip);
    const sourceIp = isIpv6(ip) ? this.underlay.ipv6Addresses.get(host) : host;
    return { nodeIp: this.underlay.hostOf(ip), sourceIp: sourceIp ?? assert.fail() };
  }
}

/** A router with one workload. */
class Host {
  readonly node: SimNode;
  /** The IPv4 and the IPv6 address. */
  readonly ips: readonly [Ip, Ip];
  /** The time at which each part runs again. A stalled socket lets the other family overtake. */
  readonly stalledUntilMs = { main: 0, dataPlane: 0, ipv4Socket: 0, ipv6Socket: 0 };
  /** How long this host's frames have been lost while it reported the link as established. */
  silentMs = 0;
  received = 0;
  readonly #sleeve: TcpCapableDataPath;
  readonly #kernel: KernelPath | null;
  #frame: Uint8Array;

  constructor(network: DualStackNetwork, name: PeerName, mode: Mode, ipv6Prefix: string) {
    const { underlay, kernels } = network;
    const lagOf = (part: Part) => () => Math.max(0, this.stalledUntilMs[part] - network.nowMs);
    this.ips = [ipOfName(name), parseIp(`${ipv6Prefix}${name}`)];
    underlay.ipv6Addresses.set(...this.ips);
    const peer = (3 - name) as PeerName;
    underlay.impairments.set(`${ipOfName(peer)} ${this.ips[0]}`, lagOf('ipv4Socket'));
    underlay.impairments.set(`${ipv6Prefix}${peer} ${this.ips[1]}`, lagOf('ipv6Socket'));
    const [source, destination] = name === 1 ? [MAC_A, MAC_B] : [MAC_B, MAC_A];
    this.#frame = udp(PACKET_BYTES, true, source, destination);
    this.#sleeve = new TcpCapableDataPath(network, name, lagOf('dataPlane'));
    this.#sleeve.onFrame = (frame) => {
      // Like a real workload, this one obeys the router's ICMP "fragmentation needed" messages.
      if (frame[IP_PROTOCOL_OFFSET] !== Protocol.icmp) this.received += 1;
      else this.#frame = udp(readU16(frame, ICMP_MTU_OFFSET), true, source, destination);
    };
    this.#kernel =
      mode.transport === 'fastdp' ? new KernelPath(network, name, kernels, lagOf('main')) : null;
    this.node = network.addNode({
      name,
      password: mode.password,
      channels: [],
      dataPaths: this.#kernel === null ? [this.#sleeve] : [this.#kernel, this.#sleeve],
      listLocalIps: () => this.ips,
      lagMs: lagOf('main'),
    });
  }

  /** The established connection as `weave status connections` shows it, if there is one. */
  get link() {
    return this.node.status().connections.find(({ state }) => state === 'established');
  }

  send(to: Host): void {
    const arrive = (): void => {
      to.received += 1;
    };
    if (!this.#kernel?.forward(this.#frame.length, arrive)) this.#sleeve.capture(this.#frame);
  }
}

class Scenario {
  readonly #random: SeededRandom;
  readonly #mode: Mode;
  readonly #network: DualStackNetwork;
  readonly #hosts: readonly [Host, Host];

  constructor(random: SeededRandom, mode: Mode) {
    this.#random = random;
    this.#mode = mode;
    const delayMs = random.pick([0.1, 5, 40]);
    const latency = { minLatencyMs: delayMs, maxLatencyMs: delayMs + 1 };
    const network = new DualStackNetwork(random, { ...latency, blockProbability: 0 });
    network.underlay.delayMs = delayMs;
    network.underlay.late = random.pick([0, 0.5]);
    this.#network = network;
    // A link that starts on a public address later moves to the private IPv4 address.
    const prefix = random.pick(['2001:db8::', 'fd00::']);
    const a = new Host(network, 1 as PeerName, mode, prefix);
    const b = new Host(network, 2 as PeerName, mode, prefix);
    this.#hosts = [a, b];
    const ip = random.pick(a.ips);
    b.node.input((nowMs) =>
      b.node.mesh.connect([{ text: ip, ips: [ip], port: null }], false, nowMs),
    );
  }

  /** Stalls the hosts and perhaps loses packets, while no workload, one or both send frames. */
  stall(durationMs: number, senders = this.#pickSenders()): void {
    const random = this.#random;
    const { events, underlay } = this.#network;
    const endMs = events.nowMs + durationMs;
    for (const { stalledUntilMs } of this.#hosts) {
      for (const part of PARTS) {
        const longestMs = random.pick([50, 500, 3 * SECOND]);
        for (let atMs = events.nowMs; atMs < endMs; atMs += 500 * random.float() ** 2) {
          const untilMs = Math.min(endMs, atMs + longestMs * random.float() ** 2);
          events.at(atMs, () => {
            stalledUntilMs[part] = untilMs;
          });
          atMs = untilMs;
        }
      }
    }
    underlay.loss = random.pick([0, 0.3, 0.6]);
    while (events.nowMs < endMs) this.#exchangeFrames(senders);
    underlay.loss = 0;
  }

  /** Stalls the hosts while the underlay blocks UDP in some directions, and perhaps TCP. */
  disrupt(): void {
    const random = this.#random;
    const network = this.#network;
    const { underlay } = network;
    const [a, b] = this.#hosts;
    for (const family of [0, 1] as const) {
      if (random.chance(0.5)) underlay.blocked.add(`${a.ips[family]} ${b.ips[family]}`);
      if (random.chance(0.5)) underlay.blocked.add(`${b.ips[family]} ${a.ips[family]}`);
    }
    if (random.chance(0.3)) network.cut(a.node, b.node);
    this.stall(random.pick([2, 8, 20, 80]) * SECOND);
    underlay.blocked.clear();
    network.heal();
  }

  resetConnection(): void {
    this.#network.breakConnection();
  }

  /** Sends frames, and fails if a host loses them for too long over an established link. */
  checkDelivery(senders = this.#pickSenders()): void {
    for (const host of this.#hosts) host.silentMs = 0;
    for (let ms = 0; ms <= MAX_SILENCE_MS || senders.some((host) => host.silentMs > 0);) {
      const unheard = this.#exchangeFrames(senders);
      ms += FRAME_INTERVAL_MS;
      for (const host of senders) {
        const isSilent = unheard.includes(host) && host.link !== undefined;
        host.silentMs = isSilent ? host.silentMs + FRAME_INTERVAL_MS : 0;
        if (host.silentMs <= MAX_SILENCE_MS) continue;
        assert.fail(`the frames of host ${host.node.name} are lost: ${JSON.stringify(host.link)}`);
      }
    }
  }

  /** Checks that the idle link recovers, so that reporting it as down cannot pass the test. */
  checkRecovery(): void {
    const { transport } = this.#mode;
    const isRecovered = (): boolean => this.#hosts.every(({ link }) => link?.overlay === transport);
    this.#network.runUntil(isRecovered, RECOVERY_MS, `${transport} at both ends of an idle link`);
    this.checkDelivery([...this.#hosts]);
  }

  #pickSenders(): Host[] {
    return this.#hosts.filter(() => this.#random.chance(0.5));
  }

  /** Sends one frame from each of these hosts, and returns those whose peer received none. */
  #exchangeFrames(senders: readonly Host[]): Host[] {
    const [a, b] = this.#hosts;
    const peerOf = (host: Host): Host => (host === a ? b : a);
    for (const host of this.#hosts) host.received = 0;
    for (const host of senders) host.send(peerOf(host));
    this.#network.run(FRAME_INTERVAL_MS);
    return senders.filter((host) => peerOf(host).received === 0);
  }
}

for (const [name, mode] of Object.entries(MODES)) {
  const seeds = searchSize(mode.seeds, 1_000);

  test(`a link that was established during stalls delivers frames (${name})`, () => {
    forSeeds(1, seeds, (random) => {
      const scenario = new Scenario(random, mode);
      // Unlike the first connection, later ones know all of the peer's addresses from the start.
      for (let i = 0; i < 4; i++) {
        scenario.stall(2 * SECOND + random.below(4 * SECOND));
        scenario.checkRecovery();
        scenario.resetConnection();
      }
    });
  });

  test(`a link that is established after outages delivers frames (${name})`, () => {
    forSeeds(10_001, seeds, (random) => {
      const scenario = new Scenario(random, mode);
      if (random.chance(0.7)) scenario.checkRecovery();
      do scenario.disrupt();
      while (random.chance(0.3));
      // Traffic speeds up the recovery, so an idle link is the harder case.
      scenario.stall(random.below(10 * SECOND), []);
      if (random.chance(0.3)) scenario.checkDelivery();
      scenario.checkRecovery();
    });
  });
}
