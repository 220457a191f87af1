/**
 * Tracks recent changes to a topology entry, so that up-to-date neighbours can be sent a delta
 * instead of the complete entry.
 */
import type { PeerName } from '../../lib/core/peer-name.ts';
import {
  computeTopologyEntryChecksum,
  type TopologyEntryDelta,
  type TopologyEntryUpdate,
  truncateUid,
} from './compact-topology-codec.ts';
import type { DecodedPeer } from './legacy-topology-codec.ts';
import type { PeerEntry } from './peer-entry.ts';

/**
 * Maximum number of link changes to remember for one peer's topology entry. A neighbour that has
 * missed more changes must be sent the complete entry.
 */
const MAX_LINKS = 64;
/**
 * The time within which neighbours are assumed to have received a topology announcement. Each delta
 * repeats the changes from more recent announcements, in case a neighbour has missed them. A delta
 * covers at most MAX_ROUNDS announcements.
 */
const HEARD_MS = 10_000;
const MAX_ROUNDS = 3;

/** A version of the entry that was announced to neighbours. */
interface Announcement extends Pick<PeerEntry, 'version' | 'shortId'> {
  readonly announcedAtMs: number;
}

interface LinkChange {
  /** The entry version that this change produced. */
  readonly version: bigint;
  readonly links: readonly PeerName[];
}

/**
 * A cached topology update, together with the values that it was computed from. The update can be
 * reused as long as those values are unchanged.
 */
interface CachedUpdate extends Pick<PeerEntry, 'uid' | 'version' | 'shortId'> {
  readonly oldest: Announcement;
  readonly update: TopologyEntryUpdate;
}

export class TopologyEntryHistory {
  /** Recent announcements, oldest first. The list holds at most MAX_ROUNDS entries. */
  readonly #announcements: Announcement[] = [];
  /** Recent link changes, oldest first. Together, they refer to at most MAX_LINKS links. */
  readonly #changes: LinkChange[] = [];
  #linkCount = 0;
  /**
   * The oldest entry version from which a delta can be built. Every link change after this version
   * is in `#changes`.
   */
  #oldestBaseVersion: bigint;
  /** The last computed update, cached because it is sent to several neighbours. */
  #cachedUpdate: CachedUpdate | null = null;

  /** Starts a history at the given entry version. */
  constructor(version: bigint) {
    this.#oldestBaseVersion = version;
  }

  /**
   * Whether the entry has been announced at most once. If so, neighbours need the complete entry
   * instead of a delta.
   */
  get isNew(): boolean {
    return this.#announcements.length < 2;
  }

  /** Records the links that were added, changed or removed in the given entry version. */
  noteLinks(version: bigint, links: readonly PeerName[]): void {
    if (links.length === 0) return;
    this.#changes.push({ version, links });
    this.#linkCount += links.length;
    while (this.#linkCount > MAX_LINKS) {
      const oldest = this.#changes.shift() as LinkChange;
      this.#linkCount -= oldest.links.length;
      this.#oldestBaseVersion = oldest.version;
    }
  }

  /** Records that this version is about to be announced to neighbours. */
  noteAnnounced({ version, shortId }: PeerEntry, nowMs: number): void {
    const rounds = this.#announcements;
    if (rounds.at(-1)?.version === version) return;
    while (nowMs - (rounds[1]?.announcedAtMs ?? nowMs) >= HEARD_MS) rounds.shift();
    rounds.push({ version, shortId, announcedAtMs: nowMs });
    if (rounds.length > MAX_ROUNDS) rounds.shift();
  }

  /** Returns the update to send: a delta if possible, and otherwise the complete entry. */
  updateFor(entry: PeerEntry): TopologyEntryUpdate {
    const [oldest] = this.#announcements;
    if (oldest === undefined || this.isNew) return { kind: 'complete', entry };
    const { uid, version, shortId } = entry;
    const last = this.#cachedUpdate;
    const isSame =
      last?.oldest === oldest &&
      last.uid === uid &&
      last.version === version &&
      last.shortId === shortId;
    if (isSame) return last.update;
    const update = this.#updateSince(oldest, entry);
    this.#cachedUpdate = { uid, version, shortId, oldest, update };
    return update;
  }

  #updateSince(
    { version: baseVersion, shortId: baseShortId }: Announcement,
    entry: PeerEntry,
  ): TopologyEntryUpdate {
    const { name, uid, version, shortId, connections } = entry;
    const since = baseVersion > this.#oldestBaseVersion ? baseVersion : this.#oldestBaseVersion;
    const changes = this.#changes.filter((change) => change.version > since);
    const names = [...new Set(changes.flatMap(({ links }) => links))];
    const isMore = since >= version || names.length >= connections.size;
    if (isMore || shortId !== baseShortId) return { kind: 'complete', entry };
    const changedLinks = names.flatMap((peer) => connections.get(peer) ?? []);
    const removedLinks = names.filter((peer) => !connections.has(peer));
    const head = { name, version, truncatedUid: truncateUid(uid) };
    return {
      kind: 'changes',
      ...head,
      baseVersion: since,
      changedLinks,
      removedLinks,
      checksum: computeTopologyEntryChecksum(entry),
    };
  }
}

/**
 * Applies a delta to a peer's topology entry, and returns the updated entry. Returns null if the
 * delta cannot be applied. That is the case if the stored entry is too old or has a different UID,
 * or if the result has the wrong checksum.
 */
export function applyTopologyDelta(
  known: PeerEntry,
  changes: TopologyEntryDelta,
): DecodedPeer | null {
  const { version, baseVersion, changedLinks, removedLinks, checksum } = changes;
  if (truncateUid(known.uid) !== changes.truncatedUid || known.version < baseVersion) return null;
  const connections = new Map(known.connections);
  for (const peer of removedLinks) connections.delete(peer);
  for (const link of changedLinks) connections.set(link.remotePeer, link);
  const { name, uid, shortId, nickname } = known;
  const changed = { name, uid, version, shortId, nickname, connections };
  return computeTopologyEntryChecksum(changed) === checksum ? changed : null;
}

/**
 * Compares two versions of a topology entry. Returns the peer at the far end of each link that was
 * added, changed or removed.
 */
export function listPeersWithChangedLinks(before: PeerEntry, after: PeerEntry): PeerName[] {
  const names: PeerName[] = [];
  for (const link of after.connections.values()) {
    const old = before.connections.get(link.remotePeer);
    const isSame =
      old?.established === link.established &&
      old.outbound === link.outbound &&
      old.remoteTcpAddr === link.remoteTcpAddr;
    if (!isSame) names.push(link.remotePeer);
  }
  for (const peer of before.connections.keys()) if (!after.connections.has(peer)) names.push(peer);
  return names;
}
