/**
 * What has changed in an entry of the topology lately. Neighbours that have the rest are sent only
 * that, and apply it to the entry that they know.
 */
import type { PeerName } from '../../core/peer-name.js';
import { type ChangedEntry, type EntryNews, sumOfEntry, uidMark } from './changes-codec.js';
import type { PeerEntry } from './peer-entry.js';
import type { DecodedPeer } from './topology-codec.js';

/** Changed links that are remembered; whoever has missed more is sent the complete entry. */
const MAX_LINKS = 64;
/**
 * Neighbours may have missed the latest news: they are told what has changed since the last news
 * that is so old, or in so many rounds.
 */
const HEARD_MS = 10_000;
const MAX_ROUNDS = 3;

/** What neighbours were told. */
interface Round extends Pick<PeerEntry, 'version' | 'shortId'> {
  readonly atMs: number;
}

interface Change {
  /** The version that came of it. */
  readonly version: bigint;
  readonly links: readonly PeerName[];
}

/** Of the entry when it was found out, and the round that it goes back to. */
interface LastNews extends Pick<PeerEntry, 'uid' | 'version' | 'shortId'> {
  readonly oldest: Round;
  readonly news: EntryNews;
}

export class EntryHistory {
  /** Oldest first. BOUNDED by MAX_ROUNDS. */
  readonly #rounds: Round[] = [];
  /** Oldest first, none without links. BOUNDED by MAX_LINKS. */
  readonly #changes: Change[] = [];
  #linkCount = 0;
  /** All changes after this version are here. */
  #since: bigint;
  /** Several neighbours are sent the same. */
  #last: LastNews | null = null;

  /** @param version of the entry that the history begins with */
  constructor(version: bigint) {
    this.#since = version;
  }

  /** Neighbours have not been told of the entry before. */
  get isNew(): boolean {
    return this.#rounds.length < 2;
  }

  /** @param links whose state is new, different or gone in this version */
  noteLinks(version: bigint, links: readonly PeerName[]): void {
    if (links.length === 0) return;
    this.#changes.push({ version, links });
    this.#linkCount += links.length;
    while (this.#linkCount > MAX_LINKS) {
      const oldest = this.#changes.shift() as Change;
      this.#linkCount -= oldest.links.length;
      this.#since = oldest.version;
    }
  }

  /** Neighbours are about to be told of this version. */
  noteTold({ version, shortId }: PeerEntry, nowMs: number): void {
    const rounds = this.#rounds;
    if (rounds.at(-1)?.version === version) return;
    while (nowMs - (rounds[1]?.atMs ?? nowMs) >= HEARD_MS) rounds.shift();
    rounds.push({ version, shortId, atMs: nowMs });
    if (rounds.length > MAX_ROUNDS) rounds.shift();
  }

  /** What neighbours may lack; the first time, everything. */
  newsOf(entry: PeerEntry): EntryNews {
    const [oldest] = this.#rounds;
    if (oldest === undefined || this.isNew) return { kind: 'complete', entry };
    const { uid, version, shortId } = entry;
    const last = this.#last;
    const isSame =
      last?.oldest === oldest &&
      last.uid === uid &&
      last.version === version &&
      last.shortId === shortId;
    if (isSame) return last.news;
    const news = this.#newsSince(oldest, entry);
    this.#last = { uid, version, shortId, oldest, news };
    return news;
  }

  #newsSince({ version: told, shortId: toldId }: Round, entry: PeerEntry): EntryNews {
    const { name, uid, version, shortId, connections } = entry;
    const since = told > this.#since ? told : this.#since;
    const changes = this.#changes.filter((change) => change.version > since);
    const names = [...new Set(changes.flatMap(({ links }) => links))];
    const isMore = since >= version || names.length >= connections.size;
    if (isMore || shortId !== toldId) return { kind: 'complete', entry };
    const links = names.flatMap((peer) => connections.get(peer) ?? []);
    const gone = names.filter((peer) => !connections.has(peer));
    const head = { name, version, uidMark: uidMark(uid) };
    return { kind: 'changes', ...head, since, links, gone, sum: sumOfEntry(entry) };
  }
}

/** @returns null if the entry is not one that the changes can be applied to. */
export function applyChanges(known: PeerEntry, changes: ChangedEntry): DecodedPeer | null {
  const { version, since, links, gone, sum } = changes;
  if (uidMark(known.uid) !== changes.uidMark || known.version < since) return null;
  const connections = new Map(known.connections);
  for (const peer of gone) connections.delete(peer);
  for (const link of links) connections.set(link.remotePeer, link);
  const { name, uid, shortId, nickname } = known;
  const changed = { name, uid, version, shortId, nickname, connections };
  return sumOfEntry(changed) === sum ? changed : null;
}

/** Neighbours whose links are new, different or gone. */
export function changedLinks(before: PeerEntry, after: PeerEntry): PeerName[] {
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
