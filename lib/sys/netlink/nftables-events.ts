/**
 * Receives the nftables events of a network namespace: changes made by any process, and packet
 * traces. Source: linux/netfilter/nfnetlink.h, nf_tables.h.
 */

import type { NftTraceEvent } from '../../core/nftables-types.js';
import { NetlinkEventSocket, waitReadable } from './netlink-event-socket.js';
import {
  EMPTY,
  NetlinkWriter,
  NLM_F_REQUEST,
  parseNetlinkAttributes,
  parseNetlinkMessages,
  parseStringAttribute,
} from './netlink-message.js';
import {
  NFGENMSG_BYTES,
  NFNL_SUBSYS_NFTABLES,
  NFT_MESSAGES,
  NFTA_TABLE_NAME,
} from './nftables-attributes.js';

/** The multicast group NFNLGRP_NFTABLES. */
export const NFTABLES_GROUP = 7;
/** The attributes to parseChanges from each event. Only the table name is needed. */
const WANTED: ReadonlySet<number> = new Set([NFTA_TABLE_NAME]);

interface NftablesTableChange {
  /** The numeric address family, such as 7 for `bridge`. */
  readonly family: number;
  readonly table: string;
  /** The netlink port ID of the socket that made the change. For `nft`, this is its process ID. */
  readonly portId: number;
}

/**
 * Maximum duration of one wait for events. The duration is limited because a pending wait occupies
 * a thread of the thread pool and can delay process exit.
 */
const WAIT_MS = 10_000;

/** Extracts the table changes from a datagram. Throws a DecodeError if it is malformed. */
const parseChanges = (datagram: Buffer): NftablesTableChange[] =>
  parseNetlinkMessages(datagram).flatMap(({ type, portId, body }) => {
    if (type >> 8 !== NFNL_SUBSYS_NFTABLES || type === NFT_MESSAGES.newGeneration) return [];
    const attributes = parseNetlinkAttributes(body.subarray(NFGENMSG_BYTES), WANTED);
    return [
      {
        family: body.readUInt8(0),
        table: parseStringAttribute(attributes.get(NFTA_TABLE_NAME)),
        portId,
      },
    ];
  });

export class NftablesChangeMonitor {
  readonly #socket = NetlinkEventSocket.open([NFTABLES_GROUP]);
  readonly #wake = (): void => this.wake();

  /** Subscribes to nftables events in the calling thread's network namespace. */
  constructor() {
    process.once('exit', this.#wake);
  }

  /** Returns the pending changes without blocking, or null if any events were lost. */
  readChanges(): readonly NftablesTableChange[] | null {
    const changes: NftablesTableChange[] = [];
    let isLost = false;
    for (;;) {
      const received = this.#socket.receive();
      if (received === 'nothing') return isLost ? null : changes;
      if (received === 'lost') {
        isLost = true;
        continue;
      }
      try {
        changes.push(...parseChanges(Buffer.from(received)));
      } catch {
        isLost = true;
      }
    }
  }

  /** Waits on the thread pool until events may be available or `wake` is called. */
  wait(): Promise<void> {
    return waitReadable([this.#socket], WAIT_MS);
  }

  /** Ends a pending `wait` by sending a dummy request, whose response makes the socket readable. */
  wake(): void {
    const request = new NetlinkWriter(NFT_MESSAGES.getGeneration, NLM_F_REQUEST).u8(0, 0, 0, 0);
    this.#socket.send(request.finish(1));
  }

  /** Closes the socket. This must not be called while `wait` is pending. */
  close(): void {
    process.off('exit', this.#wake);
    this.#socket.close();
  }
}

// Receives nftables trace events for packets marked with `meta nftrace set 1`, like `nft monitor
// trace`. The events cover iptables-nft rules, but not iptables-legacy rules.
// Source: linux/netfilter/nf_tables.h, NFT_MSG_TRACE.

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
