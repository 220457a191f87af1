/** Who talks to whom, made of samples: which addresses and services, and how much. */
import { ipFromBytes } from '../../core/ip.js';

/** A complete period is shown while the next one is measured. */
export const PERIOD_MS = 5_000;
/** In one period. Large flows are among the first ones. */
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

/** In one direction. */
export interface Flow {
  readonly source: string;
  readonly destination: string;
  /** `tcp/80` with the lower one of the two ports, which is usually that of the service. */
  readonly service: string;
  readonly bytesPerSecond: number;
}

interface Counted {
  readonly source: string;
  readonly destination: string;
  readonly service: string;
  bytes: number;
}

export class FlowTable {
  /** BOUNDED by MAX_FLOWS. */
  #counted = new Map<string, Counted>();
  #startedMs: number;
  #complete: readonly Flow[] = [];

  constructor(nowMs: number) {
    this.#startedMs = nowMs;
  }

  /**
   * @param head first bytes of an IPv4 or IPv6 frame; others are ignored.
   * @param weight how many frames it stands for.
   */
  note(head: Uint8Array, weight: number): void {
    const flow = parseHead(head);
    if (flow === null) return;
    const key = `${flow.source} ${flow.destination} ${flow.service}`;
    const known = this.#counted.get(key);
    if (known !== undefined) known.bytes += weight * flow.bytes;
    else if (this.#counted.size < MAX_FLOWS) {
      this.#counted.set(key, { ...flow, bytes: weight * flow.bytes });
    }
  }

  /** To be called now and then. */
  handleTimeout(nowMs: number): void {
    const elapsedMs = nowMs - this.#startedMs;
    if (elapsedMs < PERIOD_MS) return;
    this.#complete = [...this.#counted.values()]
      .sort((a, b) => b.bytes - a.bytes)
      .map(({ bytes, ...flow }) => ({
        ...flow,
        bytesPerSecond: Math.round((1000 * bytes) / elapsedMs),
      }));
    this.#counted = new Map();
    this.#startedMs = nowMs;
  }

  /** Of the last complete period, the largest first. */
  largest(count: number): readonly Flow[] {
    return this.#complete.slice(0, count);
  }
}

function parseHead(head: Uint8Array): Counted | null {
  const view = new DataView(head.buffer, head.byteOffset, head.length);
  const isIpv4 = head.length >= ETHERNET_BYTES + 20 && view.getUint16(12) === IPV4;
  if (!isIpv4 && head.length < ETHERNET_BYTES + 40) return null;
  const at = ETHERNET_BYTES;
  const protocol = head[at + (isIpv4 ? 9 : 6)] as number;
  const headerBytes = isIpv4 ? 4 * ((head[at] as number) & 15) : 40;
  // Later fragments have no ports.
  const hasPorts = !isIpv4 || (view.getUint16(at + 6) & 0x1fff) === 0;
  const address = (offset: number): string =>
    ipFromBytes(head.subarray(at + offset, at + offset + (isIpv4 ? 4 : 16)));
  return {
    source: address(isIpv4 ? 12 : 8),
    destination: address(isIpv4 ? 16 : 24),
    service: serviceOf(view, protocol, hasPorts ? at + headerBytes : head.length),
    // Of a large frame that the kernel will cut, this is the length of the whole.
    bytes: ETHERNET_BYTES + (isIpv4 ? view.getUint16(at + 2) : 40 + view.getUint16(at + 4)),
  };
}

function serviceOf(view: DataView, protocol: number, portsAt: number): string {
  const name = PROTOCOLS.get(protocol) ?? `protocol ${protocol}`;
  if (name === 'icmp' || !PROTOCOLS.has(protocol) || portsAt + 4 > view.byteLength) return name;
  return `${name}/${Math.min(view.getUint16(portsAt), view.getUint16(portsAt + 2))}`;
}
