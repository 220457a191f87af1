/**
 * Tracks the addresses that NATs assign to the two ends of a link. Each end reports the source
 * address that it observes to the other. The reports also show which direction of a link works.
 */
import { type Endpoint, ipBytes, ipFromBytes } from '../../lib/core/ip.ts';
import type { SocketAddress } from '../../lib/core/socket-address.ts';
import { LinkControlMessageType, type ReachabilityAction } from './reachability-monitor.ts';

export class AddressReporter {
  readonly #emit: (action: ReachabilityAction) => void;
  /**
   * The neighbour's source address as this host sees it, after any NAT. It is stored so that the
   * same address is not reported to the neighbour twice.
   */
  #reportedAddress: SocketAddress | null = null;
  /** Whether the neighbour has lost its UDP path, and needs to learn if its probes still arrive. */
  #mustReportAgain = false;
  #hasPeerReport = false;

  constructor(emit: (action: ReachabilityAction) => void) {
    this.#emit = emit;
  }

  /** The source of the neighbour's probes, or null if none has arrived since the path failed. */
  get inboundAddress(): SocketAddress | null {
    return this.#reportedAddress;
  }

  /** Whether the neighbour has confirmed since then that it receives this host's probes. */
  get isOutboundWorking(): boolean {
    return this.#hasPeerReport;
  }

  /** Reports the neighbour's source address to the neighbour, unless it already knows. */
  reportAddress(from: SocketAddress, hasWorkingPath: boolean): void {
    if (this.#reportedAddress?.equals(from) === true && !this.#mustReportAgain) return;
    // While no path is selected, the neighbour's probes may arrive from several addresses. Report
    // only the first of those addresses back to the neighbour.
    if (this.#reportedAddress !== null && !hasWorkingPath) return;
    this.#reportedAddress = from;
    this.#mustReportAgain = false;
    this.#emit({
      type: 'control',
      subTag: LinkControlMessageType.seen,
      data: encodeObservedAddress(from),
    });
  }

  /** Handles a control message with an untrusted payload. Unknown tags are ignored. */
  handleControl(subTag: number, data: Uint8Array): void {
    if (subTag === LinkControlMessageType.tcpProbe && data[0] === 1) this.#mustReportAgain = true;
    if (subTag !== LinkControlMessageType.seen || (data.length !== 6 && data.length !== 18)) return;
    this.#hasPeerReport = true;
    const port = ((data.at(-2) as number) << 8) | (data.at(-1) as number);
    const endpoint = { ip: ipFromBytes(data.subarray(0, -2)), port };
    this.#emit({ type: 'seen', endpoint });
  }

  handlePathFailed(): void {
    this.#reportedAddress = null;
    this.#hasPeerReport = false;
  }
}

const encodeObservedAddress = ({ ip, port }: Endpoint): Uint8Array =>
  Uint8Array.of(...ipBytes(ip), port >>> 8, port & 0xff);
