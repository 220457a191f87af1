/** Aggregates sampled frames into flows, and estimates the byte rate of each flow. */
import type { FlowReport } from '../../lib/api/status-report.ts';
import { ipFromBytes } from '../../lib/core/ip.ts';

/**
 * Flow rates are measured over consecutive periods of this length. The rates that are reported are
 * those of the last complete period.
 */
export const FLOW_MEASUREMENT_PERIOD_MS = 5_000;
/**
 * Maximum number of flows tracked in one measurement period. Further flows are ignored. This rarely
 * hides a busy flow, because busy flows tend to be sampled before the table fills up.
 */
const MAX_FLOWS = 4096;

const ETHERNET_BYTES = 14;
const IPV4 = 0x0800;
const PROTOCOLS: ReadonlyMap<number, string> = new Map([
  [1, 'icmp'],
  [6, 'tcp'],
  [17, 'udp'],
  [58, 'icmp'],
  [132, 'sctp'],
]);

interface FlowByteCount extends Omit<FlowReport, 'bytesPerSecond'> {
  bytes: number;
}

export class FlowTable {
  /** The flows seen in the current measurement period. The map holds at most MAX_FLOWS entries. */
  #byteCounts = new Map<string, FlowByteCount>();
  #startedMs: number;
  #lastPeriodFlows: readonly FlowReport[] = [];

  constructor(nowMs: number) {
    this.#startedMs = nowMs;
  }

  /**
   * Adds a sampled frame to its flow.
   * @param head The first bytes of an Ethernet frame that carries IPv4 or IPv6.
   * @param weight The number of frames that the sample represents.
   */
  addSample(head: Uint8Array, weight: number): void {
    const flow = parseHead(head);
    if (flow === null) return;
    const key = `${flow.from} ${flow.to} ${flow.service}`;
    const known = this.#byteCounts.get(key);
    if (known !== undefined) known.bytes += weight * flow.bytes;
    else if (this.#byteCounts.size < MAX_FLOWS) {
      this.#byteCounts.set(key, { ...flow, bytes: weight * flow.bytes });
    }
  }

  /** Starts a new period if the current one has ended. Call it periodically. */
  handleTimeout(nowMs: number): void {
    const elapsedMs = nowMs - this.#startedMs;
    if (elapsedMs < FLOW_MEASUREMENT_PERIOD_MS) return;
    this.#lastPeriodFlows = [...this.#byteCounts.values()]
      .sort((a, b) => b.bytes - a.bytes)
      .map(({ bytes, ...flow }) => ({
        ...flow,
        bytesPerSecond: Math.round((1000 * bytes) / elapsedMs),
      }));
    this.#byteCounts = new Map();
    this.#startedMs = nowMs;
  }

  /** Returns the busiest flows of the last complete period, in descending order. */
  busiestFlows(count: number): readonly FlowReport[] {
    return this.#lastPeriodFlows.slice(0, count);
  }
}

function parseHead(head: Uint8Array): FlowByteCount | null {
  const view = new DataView(head.buffer, head.byteOffset, head.length);
  const isIpv4 = head.length >= ETHERNET_BYTES + 20 && view.getUint16(12) === IPV4;
  if (!isIpv4 && head.length < ETHERNET_BYTES + 40) return null;
  const at = ETHERNET_BYTES;
  const protocol = head[at + (isIpv4 ? 9 : 6)] as number;
  const headerBytes = isIpv4 ? 4 * ((head[at] as number) & 15) : 40;
  // Only the first IPv4 fragment contains the ports.
  const hasPorts = !isIpv4 || (view.getUint16(at + 6) & 0x1fff) === 0;
  const address = (offset: number): string =>
    ipFromBytes(head.subarray(at + offset, at + offset + (isIpv4 ? 4 : 16)));
  return {
    from: address(isIpv4 ? 12 : 8),
    to: address(isIpv4 ? 16 : 24),
    service: serviceOf(view, protocol, hasPorts ? at + headerBytes : head.length),
    // Take the frame length from the IP header, because only the start of the frame was captured.
    // For a GSO frame, this is the total length before segmentation.
    bytes: ETHERNET_BYTES + (isIpv4 ? view.getUint16(at + 2) : 40 + view.getUint16(at + 4)),
  };
}

function serviceOf(view: DataView, protocol: number, portsAt: number): string {
  const name = PROTOCOLS.get(protocol) ?? `protocol ${protocol}`;
  if (name === 'icmp' || !PROTOCOLS.has(protocol) || portsAt + 4 > view.byteLength) return name;
  return `${name}/${Math.min(view.getUint16(portsAt), view.getUint16(portsAt + 2))}`;
}
