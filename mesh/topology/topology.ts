/**
 * The owner of the mesh topology. Only this class changes the table of peers, and so makes sure
 * that every change has its consequences: new routes, gossip about our own entry, garbage
 * collection, and a search for new addresses to dial. Source: docs/reference/wire-protocol.md 3.12,
 * 3.13, 6 and 7.
 *
 *   linkAdded ─> linkEstablished ─> linkRemoved      our own links, one per neighbour
 *   channel                                          gossip about the links of other peers
 *
 * Changes come in bursts, so most consequences are delayed and follow once for a whole burst.
 */
import { type Clock, earliest, type Timeout } from '../../core/clock.js';
import type { Ip } from '../../core/ip.js';
import type { PeerName } from '../../core/peer-name.js';
import type { GossipChannel, LinkSender } from '../gossip-channel.js';
import type { ForwardingTables } from '../overlay.js';
import { toLinkAddress } from './link-address.js';
import {
  PeerTable,
  type PeerTableModules,
  type PeerTableOptions,
  type UpdateResult,
} from './peer-table.js';
import { RouteScheduler } from './route-scheduler.js';
import { TopologyChannel } from './topology-channel.js';

/** Delay between the first change of our own entry in a burst and the gossip about it to all. */
export const UPDATE_DELAY_MS = 1_000;
/** The same if a link no longer carries frames. */
const LOSS_DELAY_MS = 20;
/**
 * Delay before news of other peers is relayed. When many hosts start, each hears of hundreds of
 * changes within a second, and would tell all of them one by one.
 */
const RELAY_DELAY_MS = 200;
/** With more than 500 peers there is more to collect: so long for each, up to twice the time. */
const RELAY_MS_PER_PEER = 0.4;
/**
 * When there is much news, as at the start, few neighbours are asked at a time: they know most of
 * it from others by the next time. Later all are compared, for whoever was left out.
 */
const BULK_NEIGHBOURS = 1;
const SETTLE_DELAY_MS = 1_000;
/** Links come in bursts, too, and what is compared before the last one has to be told again. */
const GREET_DELAY_MS = 100;
/** One comparison serves both ends. Mostly it is over by the time that the other end begins. */
const CALLED_DELAY_MS = 500;
/** An author that has told us first has told all its neighbours by then, or is gone. */
const EARLY_MS = UPDATE_DELAY_MS + 2 * RELAY_DELAY_MS;
const COLLECTION_DELAY_MS = 1_000;
/** For which entries are kept that have come before the links to them. */
const PREMATURE_MS = 2 * UPDATE_DELAY_MS;
const MAX_COLLECTION_DELAY_MS = 10_000;
/** Garbage collection visits some 15,000 links per millisecond; the pause is a few times that. */
const LINKS_PER_COLLECTION_PAUSE_MS = 5_000;

/** A neighbour as described in its handshake, and the TCP connection to it. */
export interface NewLink {
  readonly name: PeerName;
  readonly nickname: string;
  readonly uid: bigint;
  readonly shortId: number | null;
  /** `ip:port` */
  readonly remoteTcpAddr: string;
  readonly outbound: boolean;
  /** Of a neighbour over IPv6: where it says that others can call it over IPv4. */
  readonly ipv4: Ip | null;
  /** It finds out itself what it lacks, see gossip/digests.ts. */
  readonly comparesDigests: boolean;
}

export interface TopologyModules extends PeerTableModules {
  readonly clock?: Clock | undefined;
  /** New tables for the data path. */
  readonly onForwarding: (tables: ForwardingTables) => void;
  /** Other peers have reported links, possibly with addresses that we do not know yet. */
  readonly onAddressesLearnt: (nowMs: number) => void;
  /** Our last run, or another host, has written an entry with our name. */
  readonly onRival: (rival: NonNullable<UpdateResult['rival']>, nowMs: number) => void;
  /** The peer was removed from the table, because no links lead to it any more. */
  readonly onPeerRemoved: (name: PeerName) => void;
}

export class Topology {
  /** A part of a large update has come, and the others are to follow in a moment. */
  awaitsMore: () => boolean = () => false;
  /** For readers. Only this class calls methods that change it. */
  readonly table: PeerTable;
  readonly routes: RouteScheduler;
  /** The gossip channel of the topology, to be registered by the mesh. */
  readonly channel: GossipChannel;
  readonly #modules: TopologyModules;
  readonly #channel: TopologyChannel;
  #sender: LinkSender | null = null;
  /**
   * Entries to send to neighbours, and who has told us their present version. BOUNDED by the number
   * of known peers, and of neighbours for each.
   */
  #changed = new Map<PeerName, Set<PeerName>>();
  #updateAtMs: number | null = null;
  /** Our own entry is told then, with what has changed until then. */
  #ownAtMs: number | null = null;
  /** The time above fits what has come from others. */
  #isRelaying = false;
  #settleAtMs: number | null = null;
  /** Neighbours whose topology is to be compared, and when. BOUNDED by our links. */
  readonly #toGreet = new Map<PeerName, number>();
  /** Entries that their authors are about to tell everybody. BOUNDED by the known peers. */
  readonly #early = new Set<PeerName>();
  #earlyAtMs: number | null = null;
  /** Entries of which we were told too little, and who has them. BOUNDED by the known peers. */
  readonly #missing = new Map<PeerName, PeerName>();
  /** The same for peers of which we know only links. They may have been told before their links. */
  readonly #linked = new Map<PeerName, PeerName>();
  #fetchAtMs: number | null = null;
  #collectAtMs: number | null = null;
  #collectedMs = Number.NEGATIVE_INFINITY;
  #forgetAtMs: number | null = null;
  #incompleteSinceMs: number | null = null;

  constructor(options: PeerTableOptions, modules: TopologyModules) {
    const { random, clock, onForwarding } = modules;
    this.#modules = modules;
    this.table = new PeerTable(options, modules);
    const { table } = this;
    let sent: ForwardingTables | null = null;
    const onRecalculated = (tables: ForwardingTables): void => {
      const shortIds = table.shortIds.owners();
      // Most changes elsewhere lead to the same tables, and all of them go to another thread.
      const isKnown =
        sent?.shortIds === shortIds &&
        sent.peers === tables.peers &&
        sent.unicast === tables.unicast &&
        sent.broadcast === tables.broadcast;
      if (isKnown) return;
      sent = { ...tables, shortIds };
      onForwarding(sent);
    };
    this.routes = new RouteScheduler(
      { localPeer: options.self.name },
      { topology: table, random, clock, onRecalculated },
    );
    this.#channel = new TopologyChannel({
      topology: this.table,
      onUpdate: (result, sender, nowMs) => this.#handleUpdate(result, sender, nowMs),
    });
    this.channel = this.#channel;
  }

  /** Call before the first link is added. @param sender sends gossip on `channel`. */
  start(sender: LinkSender, nowMs: number): void {
    this.#sender = sender;
    // The data path needs tables that contain this router before any peer joins.
    this.routes.request(nowMs);
  }

  /**
   * A TCP connection to a neighbour was admitted. Another connection to the same neighbour replaces
   * the link; `linkRemoved` must not be called in between.
   * @returns true if the neighbour may have no state yet and needs the complete state of all
   *   channels
   * @throws {ProtocolError} `too-many-peers`; nothing changed then
   */
  linkAdded(link: NewLink, nowMs: number): boolean {
    const { name, nickname, uid, shortId, outbound, comparesDigests } = link;
    const replaces = this.table.self.connections.has(name);
    // If there are no current routes at the moment, the complete state is sent to be on the safe
    // side.
    const routes = comparesDigests ? this.routes.routes : this.routes.current(nowMs);
    const hadRoute = !replaces && routes?.unicast.has(name) === true;
    const { restarted } = this.table.introduce(name, nickname, uid, shortId);
    const address = toLinkAddress(link.remoteTcpAddr, outbound, link.ipv4);
    this.table.addConnection({ remotePeer: name, ...address });
    this.#linksChanged([name], nowMs);
    const isStranger = restarted || !hadRoute;
    if (comparesDigests && isStranger) {
      this.#toGreet.set(name, nowMs + (outbound ? GREET_DELAY_MS : CALLED_DELAY_MS));
    }
    return isStranger;
  }

  /** @param works an overlay carries data to and from the neighbour, or no longer does */
  linkEstablished(name: PeerName, works: boolean, nowMs: number): void {
    if (!this.table.setEstablished(name, works)) return;
    this.#linksChanged([], nowMs);
    // Frames take only links that both ends report, so the neighbour waits for this.
    if (works) this.#sender?.neighbour(name, this.#channel.earlyNews());
    else {
      // It may hear of it only through others, and sends its frames in vain until then.
      this.#ownAtMs = Math.min(this.#ownAtMs ?? Infinity, nowMs + LOSS_DELAY_MS);
      this.#updateAtMs = Math.min(this.#updateAtMs ?? Infinity, this.#ownAtMs);
    }
  }

  /** The connection to the neighbour ended, and no other one has taken its place. */
  linkRemoved(name: PeerName, nowMs: number): void {
    this.#toGreet.delete(name);
    if (!this.table.removeConnection(name)) return;
    this.#linksChanged([], nowMs);
    if (this.#mayCollect(nowMs)) this.#collectGarbage(nowMs);
    else this.#collectAtMs ??= nowMs + COLLECTION_DELAY_MS;
  }

  rename(nickname: string, nowMs: number): void {
    this.table.rename(nickname);
    this.#tellNeighbours([], nowMs);
  }

  /** Replaces what a removed host may have invented about us, with the version that we have. */
  repeatSelf(nowMs: number): void {
    this.table.repeat();
    this.#tellNeighbours([], nowMs);
  }

  /** This machine was copied, memory included. */
  renewSelf(nowMs: number): void {
    this.table.renew();
    this.#tellNeighbours([], nowMs);
  }

  /** With all neighbours, as some may lack more than what they were told. */
  compareSoon(nowMs: number): void {
    this.#settleAtMs ??= nowMs + SETTLE_DELAY_MS;
  }

  handleTimeout(nowMs: number): void {
    const isComplete = !this.#isIncomplete(nowMs);
    if (isComplete && nowMs >= (this.#collectAtMs ?? Infinity)) this.#collectGarbage(nowMs);
    // Neighbours that still know a dead host tell us of it, and must not hear of it again from us.
    const isSending = nowMs >= (this.#updateAtMs ?? Infinity) || nowMs >= this.#comparisonAtMs();
    if (isComplete && isSending && this.table.mayHaveGarbage && this.#mayCollect(nowMs)) {
      this.#collectGarbage(nowMs);
    }
    if (this.#updateAtMs !== null && nowMs >= this.#updateAtMs) this.#sendNews(nowMs);
    if (this.#earlyAtMs !== null && nowMs >= this.#earlyAtMs) {
      this.#earlyAtMs = null;
      this.#relay([...this.#early], nowMs);
    }
    this.#greet(nowMs);
    if (this.#settleAtMs !== null && nowMs >= this.#settleAtMs) {
      this.#settleAtMs = null;
      this.#sender?.compare(null);
    }
    if (this.#fetchAtMs !== null && nowMs >= this.#fetchAtMs) this.#fetchMissing();
    if (this.#forgetAtMs !== null && nowMs >= this.#forgetAtMs) {
      this.#forgetAtMs = null;
      this.table.forgetPremature();
    }
    this.routes.handleTimeout(nowMs);
  }

  nextTimeout(): Timeout | null {
    const update = wakeUp(this.#updateAtMs, 'topology update');
    const collection = wakeUp(this.#collectAtMs, 'garbage collection');
    const fetch = wakeUp(this.#fetchAtMs, 'missing entries');
    const compareAtMs = this.#comparisonAtMs();
    const settle = wakeUp(compareAtMs === Infinity ? null : compareAtMs, 'topology comparison');
    const early = wakeUp(this.#earlyAtMs, 'early news');
    const own = earliest(earliest(update, collection), earliest(earliest(fetch, settle), early));
    const forget = wakeUp(this.#forgetAtMs, 'premature entries');
    return earliest(earliest(own, forget), this.routes.nextTimeout());
  }

  /** Our own links changed. @param others entries to send to neighbours together with ours */
  #linksChanged(others: readonly PeerName[], nowMs: number): void {
    this.routes.request(nowMs);
    this.#tellNeighbours(others, nowMs);
  }

  #tellNeighbours(others: readonly PeerName[], nowMs: number): void {
    for (const name of [this.table.self.name, ...others]) {
      this.#changed.set(name, new Set());
    }
    this.#ownAtMs ??= nowMs + UPDATE_DELAY_MS;
    this.#updateAtMs ??= this.#ownAtMs;
  }

  #greet(nowMs: number): void {
    const due = [...this.#toGreet].filter(([, atMs]) => nowMs >= atMs).map(([name]) => name);
    for (const name of due) this.#toGreet.delete(name);
    if (due.length > 0) this.#sender?.compare(due);
  }

  #sendNews(nowMs: number): void {
    const self = this.table.self.name;
    const isOwnDue = this.#ownAtMs === null || nowMs >= this.#ownAtMs;
    if (isOwnDue) this.#ownAtMs = null;
    this.#updateAtMs = this.#ownAtMs;
    this.#isRelaying = false;
    const known = [...this.#changed.keys()].filter((name) => this.table.peers.has(name));
    const names = new Set(known);
    if (!isOwnDue) names.delete(self);
    this.table.noteTold(names, nowMs);
    const news = this.#channel.news(names, this.#changed);
    this.#changed = isOwnDue ? new Map() : new Map([[self, new Set()]]);
    if (news === null) return;
    if (news.isBulk === true) this.compareSoon(nowMs);
    this.#sender?.some(news, BULK_NEIGHBOURS);
  }

  /** An update of another peer was merged into the table. */
  #handleUpdate(result: UpdateResult, sender: PeerName, nowMs: number): void {
    const { improved, selfChanged, missing, linked, shared, early } = result;
    for (const name of missing) this.#missing.set(name, sender);
    for (const name of linked) this.#linked.set(name, sender);
    if (missing.size + linked.size > 0) this.#fetchAtMs ??= nowMs + RELAY_DELAY_MS;
    const news = [...improved].filter((name) => !early.has(name));
    for (const name of shared) if (!early.has(name) && this.#early.has(name)) news.push(name);
    for (const name of improved) if (early.has(name)) this.#early.add(name);
    if (this.#early.size > 0) this.#earlyAtMs ??= nowMs + EARLY_MS;
    this.#relay(news, nowMs);
    if (improved.size > 0) {
      this.#modules.onAddressesLearnt(nowMs);
      this.routes.request(nowMs, this.#isAwaited(improved));
    }
    for (const name of shared) this.#changed.get(name)?.add(sender);
    if (selfChanged) this.#tellNeighbours([], nowMs);
    if (result.rival !== null) this.#modules.onRival(result.rival, nowMs);
    this.#collectAtMs ??= nowMs + COLLECTION_DELAY_MS;
  }

  #relay(names: Iterable<PeerName>, nowMs: number): void {
    for (const name of names) {
      this.#early.delete(name);
      this.#changed.set(name, new Set());
      if (this.#isRelaying) continue;
      this.#isRelaying = true;
      // Two neighbours that wait equally long would tell each other the same.
      const collectMs = Math.max(RELAY_DELAY_MS, this.table.peers.size * RELAY_MS_PER_PEER);
      const delayMs =
        Math.min(collectMs, 2 * RELAY_DELAY_MS) * (0.5 + this.#modules.random.float());
      this.#updateAtMs = Math.min(this.#updateAtMs ?? Infinity, nowMs + delayMs);
    }
  }

  /** Whether frames can go directly to a neighbour from now on, which was the last to say so. */
  #isAwaited(improved: ReadonlySet<PeerName>): boolean {
    const { self, peers } = this.table;
    for (const { remotePeer, established } of self.connections.values()) {
      if (!established || !improved.has(remotePeer)) continue;
      const isMutual = peers.get(remotePeer)?.connections.get(self.name)?.established === true;
      if (isMutual && this.routes.routes.unicast.get(remotePeer) !== remotePeer) return true;
    }
    return false;
  }

  /** Others may have told us the rest meanwhile: then nothing comes. */
  #fetchMissing(): void {
    this.#fetchAtMs = null;
    for (const [name, from] of this.#linked) {
      if (this.table.peers.get(name)?.version === 0n) this.#missing.set(name, from);
    }
    this.#linked.clear();
    for (const neighbour of new Set(this.#missing.values())) {
      const names = [...this.#missing].filter(([, from]) => from === neighbour);
      this.#sender?.fetch(neighbour, new Set(names.map(([name]) => name)));
    }
    this.#missing.clear();
  }

  /** Always, except in huge topologies, where links come and go all the time. */
  #mayCollect(nowMs: number): boolean {
    const pauseMs = Math.floor(this.routes.routes.linkCount / LINKS_PER_COLLECTION_PAUSE_MS);
    return nowMs - this.#collectedMs >= pauseMs;
  }

  /** Infinity: none is due. */
  #comparisonAtMs(): number {
    return Math.min(this.#settleAtMs ?? Infinity, ...this.#toGreet.values());
  }

  /** A large update is coming in: its rest may lead to those that are out of reach so far. */
  #isIncomplete(nowMs: number): boolean {
    this.#incompleteSinceMs = this.awaitsMore() ? (this.#incompleteSinceMs ?? nowMs) : null;
    return nowMs - (this.#incompleteSinceMs ?? -Infinity) < MAX_COLLECTION_DELAY_MS;
  }

  /** Removes peers that are no longer reachable over any links. */
  #collectGarbage(nowMs: number): void {
    this.#collectAtMs = null;
    this.#collectedMs = nowMs;
    const { removed, selfChanged } = this.table.collectGarbage();
    if (selfChanged) this.#tellNeighbours([], nowMs);
    if (removed.length === 0) return;
    this.#forgetAtMs ??= nowMs + PREMATURE_MS;
    this.routes.request(nowMs);
    for (const name of removed) this.#modules.onPeerRemoved(name);
  }
}

function wakeUp(atMs: number | null, reason: string): Timeout | null {
  return atMs === null ? null : { atMs, reason };
}
