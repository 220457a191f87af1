/**
 * Decides on which links UDP GSO is used. A link that loses GSO batches (udp-gso-loss-detector.ts)
 * is reported to the caller, which may then disable GSO for that neighbour or for the whole host.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { DatagramPort } from '../datagram-and-tap-ports.ts';
import type { Link } from './link.ts';
import { GSO_PROBE_BYTES } from './udp-gso-loss-detector.ts';

export class GsoFallback {
  readonly #datagramPort: DatagramPort;
  /** Links whose loss of GSO batches has been detected. */
  readonly #lossyLinks = new WeakSet<Link>();
  /** Links on which GSO stays disabled regardless of their path MTU. */
  readonly #disabledLinks = new WeakSet<Link>();
  readonly #unreportedPeers: PeerName[] = [];

  constructor(datagrams: DatagramPort) {
    this.#datagramPort = datagrams;
  }

  /** Queues the link's neighbour for `pollLossPeer` when the link first loses GSO batches. */
  checkForLoss(link: Link): void {
    if (!link.rttProber.losesGsoBatches || this.#lossyLinks.has(link)) return;
    this.#lossyLinks.add(link);
    this.#unreportedPeers.push(link.remotePeer);
  }

  pollLossPeer(): PeerName | null {
    return this.#unreportedPeers.shift() ?? null;
  }

  disable(link: Link): void {
    this.#disabledLinks.add(link);
    this.#datagramPort.setGsoDisabled?.(link.connId, true);
  }

  /**
   * Enables UDP GSO on a link unless it has failed, or the path MTU is too low to test it. Such a
   * low MTU suggests a firewall that filters by length, which may see a batch as one datagram.
   */
  handleMtuChange(link: Link): void {
    const isDisabled = this.#disabledLinks.has(link) || link.lifecycle.mtu < GSO_PROBE_BYTES;
    this.#datagramPort.setGsoDisabled?.(link.connId, isDisabled);
  }

  handleClosed(link: Link): void {
    this.#datagramPort.setGsoDisabled?.(link.connId, false);
  }
}
