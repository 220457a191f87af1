/**
 * Implements the Weave Net 2 `nameserver` gossip channel, which delivers every host's A records to
 * legacy peers. Some hosts publish their names as signed records (dns/name-replicator.ts). Gossiped
 * entries for those hosts are relayed, but are not added to the local name table.
 * Source: spec/weave-net-2/weavedns.md 4.
 */
import type { Clock } from '../../lib/core/clock.ts';
import { sha256TruncatedTo64Bits } from '../../lib/core/crypto/digest.ts';
import { splitGobList } from '../../lib/core/gob/split-stream.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type {
  DigestSyncState,
  GossipChannel,
  GossipData,
  GossipSender,
  PartialGossipChannel,
} from '../../mesh/gossip/gossip-channel.ts';
import type { RecordPubSub } from '../../mesh/records/signed-record.ts';
import {
  computeNameEntryKey,
  type DnsNameEntry,
  isLiveNameEntry,
  isNewerNameEntry,
} from '../name-entry.ts';
import type { DnsNameRegistry } from '../name-registry.ts';
import { DnsNameReplicator } from '../name-replicator.ts';
import { nameserverGossipCodec } from './gossip-codec.ts';

/**
 * Maximum entries per message. This keeps a message to a few megabytes, below the control frame
 * size limit.
 */
const ENTRIES_PER_MESSAGE = 5_000;
/**
 * Estimated memory that one DNS entry uses while it is queued for gossip. The estimate excludes the
 * entry object itself, which is shared with the name table.
 */
const BYTES_PER_ENTRY = 150;
/** Size of the chunks in which a large message is processed. */
const PART_BYTES = 32 * 1024;
/**
 * A gossip update with more DNS entries than this is marked as a bulk transfer (see `isBulk`).
 * Neighbours probably have most of the entries in such an update already.
 */
const MAX_UPDATE_ENTRIES = 32;

/**
 * A set of DNS entries that is waiting to be gossiped to a neighbour. It cannot grow larger than
 * the name table, because only the newest version of each entry is kept.
 */
export class DnsGossipUpdate implements GossipData {
  readonly #entries: Map<string, DnsNameEntry>;
  /** The message's timestamp, in Unix seconds. */
  #timestampSeconds: number;
  #encodedPayloads: readonly Uint8Array[] | null = null;
  /**
   * Whether this update is queued for only one connection. If so, `merge` may modify it in place
   * instead of making a copy.
   */
  #hasSingleRecipient = false;

  constructor(entries: Iterable<DnsNameEntry>, timestamp: number) {
    this.#entries = new Map();
    for (const entry of entries) addNewer(this.#entries, entry);
    this.#timestampSeconds = timestamp;
  }

  /**
   * Encodes the update as gossip payloads. The result is cached, because the same update is usually
   * sent to several neighbours.
   */
  encode(): Iterable<Uint8Array> {
    this.#encodedPayloads ??= this.#encode();
    return this.#encodedPayloads;
  }

  #encode(): Uint8Array[] {
    const all = [...this.#entries.values()];
    const payloads: Uint8Array[] = [];
    for (let start = 0; start === 0 || start < all.length; start += ENTRIES_PER_MESSAGE) {
      const entries = all.slice(start, start + ENTRIES_PER_MESSAGE);
      payloads.push(nameserverGossipCodec.encode({ timestamp: this.#timestampSeconds, entries }));
    }
    return payloads;
  }

  merge(other: GossipData): GossipData {
    if (!(other instanceof DnsGossipUpdate))
      throw new Error('cannot merge DNS gossip with data from another channel');
    let merged: DnsGossipUpdate = this;
    if (!this.#hasSingleRecipient) {
      merged = new DnsGossipUpdate(this.#entries.values(), this.#timestampSeconds);
      merged.#hasSingleRecipient = true;
    }
    for (const entry of other.#entries.values()) addNewer(merged.#entries, entry);
    merged.#timestampSeconds = Math.max(merged.#timestampSeconds, other.#timestampSeconds);
    merged.#encodedPayloads = null;
    return merged;
  }

  get bufferedBytes(): number {
    return this.#entries.size * BYTES_PER_ENTRY;
  }

  get isBulk(): boolean {
    return this.#entries.size > MAX_UPDATE_ENTRIES;
  }
}

function addNewer(entries: Map<string, DnsNameEntry>, entry: DnsNameEntry): void {
  const identity = computeNameEntryKey(entry);
  const known = entries.get(identity);
  if (known === undefined || isNewerNameEntry(entry, known)) entries.set(identity, entry);
}

export interface DnsGossipChannelDeps {
  readonly names: DnsNameRegistry;
  readonly clock: Clock;
}

class NameserverGossipChannel implements GossipChannel {
  readonly name = nameserverGossipCodec.channel;
  /**
   * Provides a hash of each host's DNS entries. Neighbours compare these hashes and exchange only
   * the entries that differ. Hosts that publish their names as signed records are left out, because
   * the record store replicates those names.
   */
  readonly digestSync: DigestSyncState;
  readonly #deps: DnsGossipChannelDeps;
  /**
   * A cached hash of the DNS entries that each peer has registered. The size of the map is limited
   * by the number of peers that have entries in the name table.
   */
  readonly #digests = new Map<PeerName, { readonly revision: number; readonly digest: bigint }>();

  constructor(deps: DnsGossipChannelDeps) {
    this.#deps = deps;
    const { table } = deps.names;
    this.digestSync = {
      digests: () => this.#digestAll(),
      stateOf: (keys) =>
        this.buildUpdate([...keys].flatMap((origin) => [...table.entriesOf(origin as PeerName)])),
    };
  }

  splitPayload(payload: Uint8Array): Iterable<Uint8Array> {
    return splitGobList(payload, PART_BYTES);
  }

  /**
   * Merges a neighbour's gossip and returns the entries that were new.
   * @throws {DecodeError} If the payload is malformed. The table is not changed in that case.
   */
  onGossip(payload: Uint8Array, _sender: PeerName, nowMs: number): GossipData | null {
    const result = this.#deps.names.handleGossip(nameserverGossipCodec.decode(payload), nowMs);
    return result === null ? null : this.buildUpdate(result.news);
  }

  /**
   * Merges broadcast DNS entries into the name table, and returns the entries to relay. The relayed
   * message keeps the original sender's timestamp, so that other peers can check that sender's
   * clock.
   */
  onGossipBroadcast(payload: Uint8Array, _source: PeerName, nowMs: number): GossipData | null {
    const message = nameserverGossipCodec.decode(payload);
    const result = this.#deps.names.handleGossip(message, nowMs);
    return result === null ? null : this.buildUpdate(result.relayed, message.timestamp);
  }

  /** Does nothing, because routers never send unicast messages on this channel. */
  onGossipUnicast(): void {}

  completeState(): GossipData | null {
    return this.buildUpdate(this.#deps.names.table.all());
  }

  /** Builds a gossip update from the A records in `entries`, or returns null if there are none. */
  buildUpdate(entries: Iterable<DnsNameEntry>, timestamp = this.#nowSeconds()): GossipData | null {
    const carried = [...entries].filter(nameserverGossipCodec.carries);
    return carried.length === 0 ? null : new DnsGossipUpdate(carried, timestamp);
  }

  #digestAll(): ReadonlyMap<PeerName, bigint> {
    const { table, publishesSignedNames } = this.#deps.names;
    const digests = new Map<PeerName, bigint>();
    for (const origin of this.#digests.keys()) {
      if (!table.revisionByOrigin.has(origin)) this.#digests.delete(origin);
    }
    for (const [origin, revision] of table.revisionByOrigin) {
      if (publishesSignedNames(origin)) continue;
      let known = this.#digests.get(origin);
      if (known?.revision !== revision) {
        known = { revision, digest: this.#digest(table.entriesOf(origin)) };
        this.#digests.set(origin, known);
      }
      if (known.digest !== 0n) digests.set(origin, known.digest);
    }
    return digests;
  }

  /**
   * Returns a hash of the live A records, or 0 if there are none. Tombstones (markers for deleted
   * names) are excluded, because peers expire them at different times. A peer that never had the
   * name does not need its tombstone either.
   */
  #digest(entries: Iterable<DnsNameEntry>): bigint {
    const live = [...entries].filter(
      (entry) => isLiveNameEntry(entry) && nameserverGossipCodec.carries(entry),
    );
    if (live.length === 0) return 0n;
    const texts = live.map((entry) => `${computeNameEntryKey(entry)}\0${entry.version}`);
    return sha256TruncatedTo64Bits(texts.sort().join('\n'));
  }

  #nowSeconds(): number {
    return Math.floor(this.#deps.clock.wallMs() / 1000);
  }
}

/** The parts of the mesh that DNS replication uses. */
export interface DnsReplicationMesh {
  readonly records: RecordPubSub;
  readonly topology: { readonly peers: ReadonlyMap<PeerName, unknown> };
  registerChannel(channel: PartialGossipChannel): GossipSender;
}

/** Connects the name table to the mesh, to publish local names and receive those of other peers. */
export function registerDnsReplication(mesh: DnsReplicationMesh, deps: DnsGossipChannelDeps): void {
  const { names } = deps;
  const { records, topology } = mesh;
  names.publishesSignedNames = (peer) => records.publishesRecords(peer);
  const recordSync = new DnsNameReplicator(names, records);
  const channel = new NameserverGossipChannel(deps);
  const legacySender = mesh.registerChannel(channel);
  names.onBroadcast = (entries) => {
    // Skip the broadcast if there are no legacy peers. A legacy peer that joins later gets the full
    // table from its neighbours.
    const hasLegacyPeers = topology.peers.keys().some((peer) => !records.publishesRecords(peer));
    const news = hasLegacyPeers ? channel.buildUpdate(entries) : null;
    if (news !== null) legacySender.broadcast(news);
    recordSync.publishChanges(entries);
  };
  names.onPendingAccepted = (entries) => {
    const news = channel.buildUpdate(entries);
    if (news !== null) legacySender.sendToRandomNeighbours(news);
  };
}
