/**
 * Two simulated hosts with both overlays and one workload each, connected by an underlay that
 * supports fault injection.
 */

import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import type { Ip } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { LinkStatus } from '../../../lib/core/protocol-status.ts';
import { CIPHERS, type Cipher } from '../../../mesh/peer/negotiate-cipher.ts';
import type { ConnectionStatus } from '../../../mesh/status/mesh-status-types.ts';
import { DataPath } from './data-path.ts';
import { MAC_A, MAC_B } from './frames.ts';
import { KernelPath } from './kernel-path.ts';
import type { SeededRandom } from './seeded-random.ts';
import { SimNetwork } from './sim-network.ts';
import type { SimNode } from './sim-node.ts';
import { arp, udp } from './two-planes.ts';
import type { Underlay } from './underlay.ts';

const WORKLOAD_MTU = 1376;

interface Host {
  readonly node: SimNode;
  readonly sleeve: DataPath;
  readonly kernel: KernelPath;
  /** Number of frames that the workload has received. */
  received: number;
}

export class TwoHosts {
  readonly network: SimNetwork;
  readonly underlay: Underlay;
  readonly a: Host;
  readonly b: Host;
  /** Packet size used by the workload on `a`. ICMP "fragmentation needed" messages reduce it. */
  #packetBytes = WORKLOAD_MTU;

  /**
   * Creates and connects the two hosts.
   * @param inKernel Whether to use fastdp. Otherwise the hosts have a password and use sleeve.
   * @param delayMs One-way delay of the underlay.
   * @param lagMs Returns the delay before a data plane thread processes its next input.
   */
  constructor(
    random: SeededRandom,
    inKernel: boolean,
    delayMs = 0.1,
    lagMs: () => number = () => 0,
    ciphers: readonly Cipher[] = CIPHERS,
  ) {
    const latency = { minLatencyMs: delayMs, maxLatencyMs: delayMs + 1 };
    this.network = new SimNetwork(random, { ...latency, blockProbability: 0, cutsWrites: false });
    this.underlay = this.network.underlay;
    this.underlay.delayMs = delayMs;
    const kernels = new Map<Ip, KernelPath>();
    const password = inKernel ? null : encodeUtf8('secret');
    const [a, b] = [1, 2].map((number): Host => {
      const name = number as PeerName;
      const sleeve = new DataPath(this.network, name, lagMs);
      const kernel = new KernelPath(this.network, name, kernels);
      const options = { password, ciphers, channels: [], dataPaths: [kernel, sleeve] };
      const host = {
        node: this.network.addNode({ name, ...options }),
        sleeve,
        kernel,
        received: 0,
      };
      sleeve.onFrame = (frame) => {
        host.received += 1;
        const isTooBig = frame[23] === 1 && frame[34] === 3;
        if (isTooBig) this.#packetBytes = ((frame[40] as number) << 8) | (frame[41] as number);
      };
      return host;
    }) as [Host, Host];
    this.a = a;
    this.b = b;
    b.node.connect([a.node]);
    this.network.run(10_000 + 20 * delayMs);
    a.sleeve.capture(arp(MAC_A));
    b.sleeve.capture(arp(MAC_B));
    this.network.run(100 + 2 * delayMs);
  }

  /**
   * Sends a full-sized packet from `a` to `b` every 20 ms. Returns the longest gap in delivery, in
   * milliseconds.
   */
  stream(durationMs: number): number {
    let silentMs = 0;
    let longestMs = 0;
    for (let ms = 0; ms < durationMs; ms += 20) {
      const before = this.b.received;
      this.#send(this.#packetBytes);
      this.network.run(20);
      silentMs = this.b.received > before ? 0 : silentMs + 20;
      longestMs = Math.max(longestMs, silentMs);
    }
    return longestMs;
  }

  /** Returns the connection status at each end, as shown by `weave status connections`. */
  connections(): (ConnectionStatus | undefined)[] {
    return [this.a, this.b].map(({ node }) => node.status().connections[0]);
  }

  /** The RTT and loss statistics measured by `a`. */
  get linkStatus(): LinkStatus | undefined {
    return this.a.sleeve.plane.status(this.network.nowMs).links[0];
  }

  /** Takes the link down or brings it up, in both directions and for both UDP and TCP. */
  setDown(isDown: boolean): void {
    this.underlay.isDown = isDown;
    if (isDown) this.network.cut(this.a.node, this.b.node);
    else this.network.heal();
  }

  #send(packetBytes: number): void {
    const frame = udp(packetBytes, true);
    const { a, b } = this;
    const arrive = (): void => {
      b.received += 1;
    };
    if (!a.kernel.forward(frame.length, arrive)) a.sleeve.capture(frame);
  }
}
