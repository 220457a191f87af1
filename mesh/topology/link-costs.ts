/**
 * Shares the costs of lossy, unstable and slow links with all hosts. Each host publishes one
 * record, which lists its links that cost more than the default, GOOD_LINK_COST_MS. Each entry in
 * the record has these fields:
 *
 *   peer name u48 ‖ cost in milliseconds u16 ‖ loss in percent u8 ‖ length u8 ‖ reason code
 */
import { ByteReader, ByteWriter, decodeUtf8, encodeUtf8 } from '../../lib/core/bytes.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { parseReasonCode } from '../../lib/core/untrusted-text.ts';
import { HOST_RECORD_TYPE, type RecordPubSub } from '../records/signed-record.ts';
import {
  GOOD_LINK_COST_MS,
  type LinkCost,
  type LinkCostSource,
} from '../transport/overlay-transport.ts';

/** Maximum number of links in a record, which keeps it below the maximum record size. */
const MAX_PUBLISHED_LINKS = 400;
const MAX_COST_MS = 0xffff;
const GOOD_LINK: LinkCost = { ms: GOOD_LINK_COST_MS, reason: 'unknown' };

const REASONS: Readonly<Record<LinkCost['reason'], (cost: LinkCost) => string>> = {
  delay: ({ ms }) => `${ms} ms round-trip time`,
  loss: ({ lossPercent }) => `${lossPercent ? `${lossPercent}%` : 'recent'} packet loss`,
  outages: () => 'repeated outages',
  'blocked-udp': () => 'blocked UDP',
  unknown: () => 'poor link quality',
};

/** Returns the reason for a cost as a phrase for status output, such as `30% packet loss`. */
export const describeLinkCost = (cost: LinkCost): string => REASONS[cost.reason](cost);

type CostsByPeer = ReadonlyMap<PeerName, LinkCost>;

export class LinkCostTable {
  readonly #localPeer: PeerName;
  readonly #records: RecordPubSub;
  /** The costs of this host's own links, keyed by peer. There is at most one entry per link. */
  readonly #localCosts = new Map<PeerName, Partial<Record<LinkCostSource, LinkCost | null>>>();
  /** The costs that other hosts have published. The record store limits their total size. */
  readonly #remoteCosts = new Map<PeerName, CostsByPeer>();
  #isPublished = true;

  /** `onChange` is called when the costs published by another host change. */
  constructor(self: PeerName, records: RecordPubSub, onChange: () => void) {
    this.#localPeer = self;
    this.#records = records;
    records.subscribe(HOST_RECORD_TYPE.linkCosts, {
      decode: decodeLinkCosts,
      onRecords: (host, [costs]) => {
        if (host === self) return;
        if (costs === undefined) this.#remoteCosts.delete(host);
        else this.#remoteCosts.set(host, costs);
        onChange();
      },
    });
  }

  /**
   * Whether the table is empty, which means that no host reports a lossy, unstable or slow link.
   */
  get isEmpty(): boolean {
    return this.#localCosts.size + this.#remoteCosts.size === 0;
  }

  /** Whether the latest changes to this host's link costs have been published. */
  get isPublished(): boolean {
    return this.#isPublished;
  }

  /** Returns the higher of the costs that the two ends of a link report. */
  costBetween(a: PeerName, b: PeerName): LinkCost {
    return higher(this.#reportedBy(a, b), this.#reportedBy(b, a));
  }

  /**
   * Sets the cost of the link to `peer`, as reported by `source` (the quality probes or the
   * transport). A null cost means that this source has found no problem with the link.
   */
  set(peer: PeerName, source: LinkCostSource, cost: LinkCost | null): void {
    if ((this.#localCosts.get(peer)?.[source] ?? null) === cost) return;
    const costs = { ...this.#localCosts.get(peer), [source]: cost };
    if (costs.probes || costs.transport) {
      this.#localCosts.set(peer, costs);
      this.#isPublished = false;
    } else this.delete(peer);
  }

  /** Removes the costs of a local link. Returns false if it had none. */
  delete(peer: PeerName): boolean {
    if (!this.#localCosts.delete(peer)) return false;
    this.#isPublished = false;
    return true;
  }

  /** Publishes the local costs to all hosts. */
  publish(): void {
    this.#isPublished = true;
    const writer = new ByteWriter();
    for (const peer of [...this.#localCosts.keys()].slice(0, MAX_PUBLISHED_LINKS)) {
      const { ms, reason, lossPercent = 0 } = this.#reportedBy(this.#localPeer, peer);
      const text = encodeUtf8(reason);
      writer.u48be(peer).u16be(Math.min(ms, MAX_COST_MS)).u8(lossPercent);
      writer.u8(text.length).bytes(text);
    }
    this.#records.publish(HOST_RECORD_TYPE.linkCosts, 0, writer.finish());
  }

  #reportedBy(host: PeerName, peer: PeerName): LinkCost {
    if (host !== this.#localPeer) return this.#remoteCosts.get(host)?.get(peer) ?? GOOD_LINK;
    const costs = this.#localCosts.get(peer);
    return higher(costs?.transport ?? GOOD_LINK, costs?.probes ?? GOOD_LINK);
  }
}

const higher = (a: LinkCost, b: LinkCost): LinkCost => (b.ms > a.ms ? b : a);

/**
 * Decodes a record of link costs.
 * @throws {DecodeError} With code `truncated` or `record-invalid`.
 */
export function decodeLinkCosts(content: Uint8Array): CostsByPeer {
  const reader = new ByteReader(content);
  const costs = new Map<PeerName, LinkCost>();
  while (reader.remainingBytes > 0) {
    const peer = reader.u48be() as PeerName;
    const ms = Math.max(reader.u16be(), GOOD_LINK_COST_MS);
    const lossPercent = Math.min(reader.u8(), 100);
    const reason = parseReasonCode(REASONS, decodeUtf8(reader.bytes(reader.u8())));
    if (costs.size === MAX_PUBLISHED_LINKS) {
      throw new DecodeError('record-invalid', 'link cost record has too many entries');
    }
    costs.set(peer, { ms, reason, lossPercent });
  }
  return costs;
}
