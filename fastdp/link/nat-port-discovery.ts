/**
 * Tracks the ports that NATs assign to the two ends of a link. Each end reports the source address
 * that it observes to the other, and probes a new source port before it sends frames to that port.
 */
import { type Endpoint, ipBytes, ipFromBytes } from '../../lib/core/ip.js';
import type { SocketAddress } from '../../lib/core/socket-address.js';
import { LinkControlMessageType, type ReachabilityAction } from './reachability-monitor.js';

/**
 * If the peer's datagrams arrive from an unexpected UDP port, this host probes that port. This is
 * the minimum interval between such probes.
 */
const PORT_MS = 1_000;
/**
 * Number of probes to the same port before the interval grows to SAME_PORT_MS. Several are needed
 * on a lossy path, because frames go to the old port until a probe gets a reply.
 */
const PORT_PROBES_BEFORE_BACKOFF = 5;
const SAME_PORT_MS = 10_000;

export class NatPortDiscovery {
  readonly #emit: (action: ReachabilityAction) => void;
  /**
   * The neighbour's source address as this host sees it, after any NAT. It is stored so that the
   * same address is not reported to the neighbour twice.
   */
  #reportedAddress: SocketAddress | null = null;
  /** Whether the neighbour has lost its UDP path, and needs to learn if its probes still arrive. */
  #mustReportAgain = false;
  #hasPeerReport = false;
  /** The unexpected port that was probed last, and the number of consecutive probes to it. */
  #lastProbedPort = { port: 0, count: 0 };
  #nextProbeAtMs = 0;

  constructor(emit: (action: ReachabilityAction) => void) {
    this.#emit = emit;
  }

  /** Whether the neighbour's probes have arrived since the path last failed. */
  get isInboundWorking(): boolean {
    return this.#reportedAddress !== null;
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

  /** Returns true, and counts the probe, if the rate limit allows a probe to an unexpected port. */
  tryProbePort(port: number, nowMs: number): boolean {
    if (nowMs < this.#nextProbeAtMs) return false;
    const count = port === this.#lastProbedPort.port ? this.#lastProbedPort.count + 1 : 1;
    this.#lastProbedPort = { port, count };
    // Some NATs always use several ports, so back off after a few probes to the same port.
    this.#nextProbeAtMs = nowMs + (count >= PORT_PROBES_BEFORE_BACKOFF ? SAME_PORT_MS : PORT_MS);
    return true;
  }

  /** Returns true if a probe reply shows that the neighbour has moved to the probed port. */
  confirmsNewPort(from: SocketAddress, current: SocketAddress): boolean {
    return (
      from.port === this.#lastProbedPort.port &&
      current.hasSameIp(from) &&
      current.port !== from.port
    );
  }

  /** Ends the backoff, in case the port changes again. */
  handlePathSelected(nowMs: number): void {
    this.#nextProbeAtMs = Math.min(this.#nextProbeAtMs, nowMs + PORT_MS);
  }

  handlePathFailed(): void {
    this.#reportedAddress = null;
    this.#hasPeerReport = false;
  }
}

const encodeObservedAddress = ({ ip, port }: Endpoint): Uint8Array =>
  Uint8Array.of(...ipBytes(ip), port >>> 8, port & 0xff);
