/**
 * Receives nftables trace events for packets marked with `meta nftrace set 1`, like `nft monitor
 * trace`. The events cover iptables-nft rules, but not iptables-legacy rules.
 * Source: linux/netfilter/nf_tables.h, NFT_MSG_TRACE.
 */
import type { NftTraceEvent } from '../../core/nftables-types.ts';
import { NetlinkEventSocket, waitReadable } from './netlink-event-socket.ts';
import {
  EMPTY,
  parseNetlinkAttributes,
  parseNetlinkMessages,
  parseStringAttribute,
} from './netlink-message.ts';
import { NFGENMSG_BYTES, NFT_MESSAGES } from './nftables-attributes.ts';

const TRACE_GROUP = 9;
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
/**
 * Maximum number of datagrams per `read`. Without a limit, a workload could block the reader by
 * flooding packets that match the trace rule.
 */
const MAX_READS = 1_000;

export class NftablesTraceReader {
  readonly #socket = NetlinkEventSocket.open([TRACE_GROUP]);

  /** Returns the pending trace events for all traced packets in the socket's network namespace. */
  read(): NftTraceEvent[] {
    const steps: NftTraceEvent[] = [];
    for (let reads = 0; reads < MAX_READS; reads++) {
      const bytes = this.#socket.receive();
      if (bytes === 'nothing') break;
      if (bytes === 'lost') continue;
      const messages = parseNetlinkMessages(Buffer.from(bytes));
      steps.push(...messages.filter(({ type }) => type === NFT_MESSAGES.trace).map(parseStep));
    }
    return steps;
  }

  /** Resolves when more events are available or the timeout expires. */
  wait(timeoutMs: number): Promise<void> {
    return waitReadable([this.#socket], timeoutMs);
  }

  close(): void {
    this.#socket.close();
  }
}

function parseStep({ body }: { readonly body: Buffer }): NftTraceEvent {
  const attributes = parseNetlinkAttributes(body.subarray(NFGENMSG_BYTES));
  const number = (type: number): number | undefined => attributes.get(type)?.readInt32BE(0);
  const isPolicy = number(TRACE.type) === TYPE_POLICY;
  const verdict = parseNetlinkAttributes(attributes.get(TRACE.verdict)).get(VERDICT_CODE);
  const code = isPolicy ? number(TRACE.policy) : verdict?.readInt32BE(0);
  return {
    id: number(TRACE.id) ?? 0,
    family: body.readUInt8(0),
    table: parseStringAttribute(attributes.get(TRACE.table)),
    chain: parseStringAttribute(attributes.get(TRACE.chain)),
    handle: isPolicy ? null : Number(attributes.get(TRACE.handle)?.readBigUInt64BE() ?? 0),
    isDrop: code === DROP,
    isRouted: attributes.has(TRACE.output),
    packet: Buffer.concat([
      attributes.get(TRACE.network) ?? EMPTY,
      attributes.get(TRACE.transport) ?? EMPTY,
    ]),
  };
}
