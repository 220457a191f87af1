/**
 * What the packet filter does with packets that a rule has marked with `meta nftrace set 1`, as
 * `nft monitor trace` shows it. Rules of iptables-nft are reported as well, those of iptables-legacy
 * are not. Source: linux/netfilter/nf_tables.h, NFT_MSG_TRACE.
 */
import type { TraceStep } from '../../core/nftables.js';
import { NetfilterSocket, waitReadable } from './netfilter-socket.js';
import { parseAttributes, parseMessages, textOf } from './netlink-message.js';
import { GENERIC_BYTES, NFTABLES } from './nftables-attributes.js';

const GROUP = 9;
const MESSAGE_TRACE = (NFTABLES << 8) | 17;
const TRACE = {
  table: 1,
  chain: 2,
  handle: 3,
  type: 4,
  verdict: 5,
  id: 6,
  network: 8,
  transport: 9,
  output: 12,
  policy: 16,
} as const;
const TYPE_POLICY = 1;
const VERDICT_CODE = 1;
const DROP = 0;
/** A workload can send packets that look like probes faster than we read what becomes of them. */
const MAX_READS = 1_000;

export class PacketTrace {
  readonly #socket = NetfilterSocket.open([GROUP]);

  /** In the network namespace that opened this. @returns steps so far, of all traced packets. */
  read(): TraceStep[] {
    const steps: TraceStep[] = [];
    for (let reads = 0; reads < MAX_READS; reads++) {
      const bytes = this.#socket.receive();
      if (bytes === 'nothing') break;
      if (bytes === 'lost') continue;
      const messages = parseMessages(Buffer.from(bytes));
      steps.push(...messages.filter(({ type }) => type === MESSAGE_TRACE).map(parseStep));
    }
    return steps;
  }

  /** Until there is more to read, or the time is over. */
  wait(timeoutMs: number): Promise<void> {
    return waitReadable([this.#socket], timeoutMs);
  }

  close(): void {
    this.#socket.close();
  }
}

function parseStep({ body }: { readonly body: Buffer }): TraceStep {
  const attributes = parseAttributes(body.subarray(GENERIC_BYTES));
  const number = (type: number): number | undefined => attributes.get(type)?.readInt32BE(0);
  const isPolicy = number(TRACE.type) === TYPE_POLICY;
  const verdict = parseAttributes(attributes.get(TRACE.verdict) ?? EMPTY).get(VERDICT_CODE);
  const code = isPolicy ? number(TRACE.policy) : verdict?.readInt32BE(0);
  return {
    id: number(TRACE.id) ?? 0,
    family: body.readUInt8(0),
    table: textOf(attributes.get(TRACE.table)),
    chain: textOf(attributes.get(TRACE.chain)),
    handle: isPolicy ? null : Number(attributes.get(TRACE.handle)?.readBigUInt64BE() ?? 0),
    isDrop: code === DROP,
    isRouted: attributes.has(TRACE.output),
    packet: Buffer.concat([
      attributes.get(TRACE.network) ?? EMPTY,
      attributes.get(TRACE.transport) ?? EMPTY,
    ]),
  };
}

const EMPTY = Buffer.alloc(0);
