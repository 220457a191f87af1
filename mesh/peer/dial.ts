/**
 * Decides which addresses to connect to, and when to retry. It keeps one target per address, from
 * three sources: direct peers, which the user specified (all addresses of a name are one target),
 * addresses that other peers report in the topology, and neighbours of earlier that have left it.
 * Without the last, hosts that lost all connections would wait for others to call. A state machine:
 * the owner dials the addresses from `pollAction` and reports the result.
 * Source: docs/reference/wire-protocol.md 8.
 *
 *            +-------- wanted, time has come --------+
 *            |                                       v
 *   new -> waiting <---- failed, or ended ------ attempting -> connected
 *            |  ^                                               |
 *  unwanted  v  | wanted again                                  |
 *         suspended (direct peers, and others     <-- ended ----+ (by way of waiting)
 *         at the connection limit), or dropped
 */
import { earliest, type Timeout } from '../../core/clock.js';
import { ipOf } from '../../core/ip.js';
import type { PeerName } from '../../core/peer-name.js';
import type { Random } from '../../core/random.js';
import { targetKey } from '../../core/target-address.js';
import type { Standing } from '../book/standing.js';
import type { Choice } from '../topology/chosen-links.js';
import { listeningAddresses } from '../topology/link-address.js';
import type { PeerLink } from '../topology/peer-entry.js';
import {
  type DialError,
  DialTarget,
  MAX_INTERVAL_MS,
  MAX_SILENT_INTERVAL_MS,
  MS_PER_TARGET,
  RESET_AFTER_MS,
  SELF_INTERVAL_MS,
  type TargetState,
} from './dial-target-backoff.js';
import { type ConnectItem, DirectPeers } from './direct-peers.js';
import { KnownNeighbours, type KnownPeer } from './known-neighbours.js';
import { CONNECTED_TO_SELF, ORIGINAL_OVER_IPV6 } from './leave-reasons.js';

/**
 * More direct peers than this are first called one after the other, at that rate: most of them are
 * reached through the first that answer.
 */
const MANY_DIRECT_PEERS = 50;
/**
 * Up to so many peers are called at once, and so are those with data. The others wait until the
 * network is known, which may just be starting: first those that we have chosen, then the rest.
 */
const FEW_PEERS = 10;
const CHOSEN_WAIT_MS = 2_000;
const REST_WAIT_MS = 3_000;
/** Both ends want a connection: the one with the higher name gives the other time to call. */
const CALLED_MS = 2_500;
/** A peer of which others tell in both families is called over IPv6 first. */
const IPV4_WAIT_MS = 1_000;
/**
 * Maximum number of targets from gossip. It limits how many invented addresses a hostile peer can
 * make us dial; a mesh of 1000 hosts has 1000.
 */
export const MAX_DISCOVERED_TARGETS = 4_096;

/**
 * Addresses from gossip that are dialled at the same time. An unreachable host blocks one attempt
 * for 30 s. Direct peers are not subject to this limit.
 */
export const MAX_DISCOVERED_ATTEMPTS = 64;
/**
 * Searching the topology for addresses takes up to a microsecond per link. A pause of one
 * millisecond per this many links keeps the search cheap, however often connections start and end.
 */
const LINKS_PER_PAUSE_MS = 250;

/**
 * Updates of the topology come in bursts, and looking through all its addresses takes a while when
 * there are hundreds of peers.
 */
const REFRESH_DELAY_MS = 100;
/** The same for large networks. */
const REFRESH_MS_PER_PEER = 1;
const MAX_REFRESH_DELAY_MS = 1_000;

export interface DialerOptions {
  readonly ownPort: number;
  /** Dial addresses learnt from the topology. */
  readonly discovery: boolean;
  /** Maximum number of connections, inbound and outbound; 0: no limit. */
  readonly connLimit: number;
}

/** The state of the mesh that the dialer depends on. */
export interface DialView {
  /** Our admitted connections, inbound and outbound. */
  readonly connections: Iterable<{ readonly remoteAddr: string; readonly outbound: boolean }>;
  /** Where else a neighbour can be called, as it says. */
  readonly otherAddresses?: (peer: PeerName) => readonly string[];
  /** All peers in the topology, possibly including this router. */
  readonly peers: ReadonlyMap<
    PeerName,
    {
      readonly name: PeerName;
      readonly nickname: string;
      readonly connections: ReadonlyMap<PeerName, PeerLink>;
    }
  >;
  readonly self: PeerName;
  readonly connectedPeers: ReadonlySet<PeerName>;
  /** Number of connections, inbound and outbound, to compare with the limit. */
  readonly connectionCount: number;
  /** With whom we want a connection. */
  readonly chosen: Choice;
  /** Whether a peer is here, and if not, why. */
  readonly standingOf: (peer: PeerName) => Standing;
}

export interface DialerModules {
  readonly random: Random;
  readonly view: () => DialView;
}

/** Call these addresses until one answers, then `handleDialed` or `handleDialFailed`. */
export interface DialAction {
  readonly type: 'dial';
  /** To be named when the outcome is reported. */
  readonly target: string;
  /** Of one host, `ip:port`, in the order in which to call them; not empty. */
  readonly addresses: readonly string[];
  /** The user specified the address, so it may lead to a peer that is not in the topology yet. */
  readonly direct: boolean;
}

export interface TargetStatus {
  /** Of several, the one that `lastError` is about. */
  readonly address: string;
  /** Who answered there last, or lives there as others say; null: not known. */
  readonly peer: PeerName | null;
  /** Of that peer, as it was called when it was a neighbour; empty: not known. */
  readonly nickname: string;
  readonly state: TargetState;
  readonly direct: boolean;
  /** The peer there has links with others, as the topology tells. */
  readonly isInMesh: boolean;
  /** Next attempt; null unless waiting or suspended. */
  readonly tryAtMs: number | null;
  /** Outcome of the last attempt or session; null before the first, and while connected. */
  readonly lastError: DialError | null;
}

export class Dialer {
  readonly #options: DialerOptions;
  readonly #random: Random;
  readonly #view: () => DialView;
  readonly #directPeers: DirectPeers;
  readonly #known = new KnownNeighbours();
  /** By address. BOUNDED by direct peers + MAX_DISCOVERED_TARGETS + sessions of dropped targets. */
  readonly #targets = new Map<string, DialTarget>();
  /** Not yet polled. BOUNDED by the number of targets: each has one attempt at a time. */
  readonly #actions: DialAction[] = [];
  #wakeAtMs: number | null = null;
  /**
   * Addresses that we need a connection to, as of the last search, and for how long the first
   * attempt to each may wait.
   */
  #wanted = new Map<string, number>();
  /** Where the topology has peers that we have no connection with, as of the last search. */
  #discovered: ReadonlyMap<string, PeerName> = new Map();
  /** As of the last search, there was no room for connections that only discovery wants. */
  #isFull = false;
  /** The topology is not searched again before this time. */
  #nextLookMs = Number.NEGATIVE_INFINITY;
  /** When it is searched; Infinity: nothing has changed. */
  #lookAtMs = Number.POSITIVE_INFINITY;
  /** As of the last search. */
  #peerCount = 0;
  readonly #counters = {
    'dial-attempts': 0,
    'dial-failures': 0,
    'dial-addresses-refused': 0,
  };

  constructor(options: DialerOptions, modules: DialerModules) {
    this.#options = options;
    this.#random = modules.random;
    this.#view = modules.view;
    this.#directPeers = new DirectPeers(options.ownPort);
  }

  get counters(): Readonly<Record<string, number>> {
    return this.#counters;
  }

  /** Adds direct peers, or replaces them all. Targets that exist are tried at once. */
  connect(items: readonly ConnectItem[], replace: boolean, nowMs: number): void {
    if (replace) {
      this.#directPeers.clear();
      this.#known.clear();
    }
    for (const item of items) this.#directPeers.set(item);
    const { connections, connectedPeers, standingOf } = this.#view();
    const connectedIps = new Set([...connections].map(({ remoteAddr }) => ipOf(remoteAddr)));
    const given = new Set(items.map(({ text }) => text));
    for (const { text, ips, target: key } of this.#directPeers.all()) {
      const target = given.has(text) ? this.#targets.get(key) : undefined;
      if (target === undefined || target.isBusy) continue;
      target.tryNow(nowMs);
      target.useless.clear();
      const isElsewhere = target.peer !== null && connectedPeers.has(target.peer);
      const isRemoved = target.peer !== null && standingOf(target.peer) === 'removed';
      // Another host may have this address by now.
      if ((isElsewhere && !ips.some((ip) => connectedIps.has(ip))) || isRemoved) target.peer = null;
    }
    this.#look(nowMs);
  }

  /**
   * Removes direct peers by their text or address. Open connections stay.
   * @returns the absent peers that were there
   */
  forget(texts: readonly string[], nowMs: number): PeerName[] {
    const absent: PeerName[] = [];
    for (const text of texts.map(targetKey)) {
      const named = this.#directPeers.find(text);
      for (const peer of named) this.#directPeers.delete(peer.text);
      // Neighbours that the user has not named are shown by their address.
      const ips = named.length > 0 ? named.flatMap(({ ips }) => ips) : [ipOf(text) ?? text];
      absent.push(...this.#known.forgetAt(ips));
    }
    this.#look(nowMs);
    return absent;
  }

  /** Neighbours of the last run. */
  remember(peers: readonly KnownPeer[]): void {
    this.#known.remember(peers);
  }

  /** The peer was a neighbour, so it may join although no other peer has told of it. */
  knows(name: PeerName): boolean {
    return this.#known.has(name);
  }

  /** For the next run. */
  knownPeers(): KnownPeer[] {
    return this.#known.list();
  }

  /** Addresses, routes or links of this host have changed: what failed may work now. */
  retryNow(nowMs: number): void {
    for (const target of this.#targets.values()) if (!target.isBusy) target.tryNow(nowMs);
    this.#look(nowMs);
  }

  /** The topology or our connections changed. */
  refresh(nowMs: number): void {
    this.#lookBy(nowMs);
    if (nowMs >= this.#lookAtMs) this.#look(nowMs);
    else this.#examine(nowMs);
  }

  /** Other peers may have reported new addresses: refreshes once for a whole burst of updates. */
  refreshSoon(nowMs: number): void {
    const delayMs = Math.max(REFRESH_DELAY_MS, this.#peerCount * REFRESH_MS_PER_PEER);
    this.#lookBy(nowMs + Math.min(delayMs, MAX_REFRESH_DELAY_MS));
  }

  #lookBy(atMs: number): void {
    this.#lookAtMs = Math.min(this.#lookAtMs, Math.max(atMs, this.#nextLookMs));
  }

  /**
   * No TCP connection to the target.
   * @param address of several, the one whose failure tells most
   */
  handleAttemptFailed(key: string, reason: DialError, nowMs: number, address = key): void {
    const target = this.#targets.get(key);
    if (target !== undefined) {
      target.lastAddress = address;
      this.#counters['dial-failures'] += 1;
      const spreadMs = this.#targets.size * MS_PER_TARGET;
      const longestMs = Math.max(MAX_SILENT_INTERVAL_MS, spreadMs);
      target.retryLater(reason, this.#random.float(), nowMs, longestMs);
    }
    // Topology and connections are unchanged, so there is no other need to search again.
    if (nowMs > this.#known.forgetAtMs) this.refresh(nowMs);
    else this.#examine(nowMs);
  }

  /** The session with this target was admitted. */
  handleConnected(key: string, peer: PeerName, nowMs: number): void {
    const target = this.#targets.get(key);
    if (target === undefined) return;
    target.state = 'connected';
    target.peer = peer;
    target.lastError = null;
    this.#wanted.delete(key);
    this.refresh(nowMs);
  }

  /**
   * An outbound session ended or was refused, by either end.
   * @param peer who was there; null: it did not say
   * @param address of several, the one that had answered
   */
  handleEnded(
    key: string,
    reason: DialError,
    peer: PeerName | null,
    nowMs: number,
    address = key,
  ): void {
    const target = this.#targets.get(key);
    if (target !== undefined) {
      target.peer = peer ?? target.peer;
      target.lastAddress = address;
      const isUseless =
        target.state === 'attempting' && (peer === null || reason.code === ORIGINAL_OVER_IPV6);
      if (isUseless) target.useless.add(address);
      // Not final: an attacker on the path may have reflected our call.
      if (reason.code === CONNECTED_TO_SELF) {
        target.intervalMs = Math.max(target.intervalMs, SELF_INTERVAL_MS);
      }
      if (isUseless && this.#usableAddresses(key, target).length > 0) {
        target.tryNow(nowMs);
      } else if (nowMs > target.tryAtMs + RESET_AFTER_MS) {
        target.lastError = { code: reason.code, text: reason.text };
        target.tryNow(nowMs);
      } else {
        target.retryLater(reason, this.#random.float(), nowMs, MAX_INTERVAL_MS);
      }
      const { chosen, connectedPeers } = this.#view();
      const isNeeded =
        target.peer === null ||
        (!connectedPeers.has(target.peer) && (chosen.all || chosen.peers.has(target.peer)));
      // An assumption that the next search corrects.
      if (isNeeded) this.#wanted.set(key, 0);
    }
    this.refresh(nowMs);
  }

  handleTimeout(nowMs: number): void {
    if (nowMs >= this.#lookAtMs) this.#look(nowMs);
    else if (this.#wakeAtMs !== null && nowMs >= this.#wakeAtMs) this.#examine(nowMs);
  }

  nextTimeout(): Timeout | null {
    const redial = this.#wakeAtMs === null ? null : { atMs: this.#wakeAtMs, reason: 'redial' };
    if (this.#lookAtMs === Number.POSITIVE_INFINITY) return redial;
    return earliest(redial, { atMs: this.#lookAtMs, reason: 'look for targets' });
  }

  pollAction(): DialAction | null {
    return this.#actions.shift() ?? null;
  }

  /** Sorted by address. */
  targets(): TargetStatus[] {
    const isDirect = this.#directPeers.targets();
    const known = new Map(
      this.#known.list().map(({ name, address }) => [this.#directPeers.targetOf(address), name]),
    );
    const statuses = [...this.#targets].map(([key, target]): TargetStatus => {
      const { state, lastError, lastAddress: address } = target;
      const tryAtMs = target.isBusy ? null : target.tryAtMs;
      const peer = target.peer ?? known.get(key) ?? this.#discovered.get(key) ?? null;
      const nickname = peer === null ? '' : this.#known.nicknameOf(peer);
      const isInMesh = this.#discovered.has(key);
      const shown = { address, peer, nickname, state, direct: isDirect.has(key) };
      return { ...shown, isInMesh, tryAtMs, lastError };
    });
    return statuses.sort((a, b) => (a.address < b.address ? -1 : 1));
  }

  /** Texts of the direct peers in the order given, for persistence. */
  directTexts(): string[] {
    return this.#directPeers.texts;
  }

  /** The number of direct peers, without those that turned out to be this host. */
  foreignDirectCount(): number {
    const isSelf = (key: string): boolean =>
      this.#targets.get(key)?.lastError?.code === CONNECTED_TO_SELF;
    return [...this.#directPeers.targets().keys()].filter((key) => !isSelf(key)).length;
  }

  /** Searches for the addresses that we need a connection to. */
  #look(nowMs: number): void {
    const view = this.#view();
    const present = new Set<PeerName>();
    this.#peerCount = view.peers.size;
    let links = 0;
    for (const { name, connections } of view.peers.values()) {
      links += connections.size;
      present.add(name);
      if (name === view.self) this.#noteNeighbours(connections, present, view);
    }
    this.#forgetLeft(present, view, nowMs);
    this.#dropRemoved(present, view);
    this.#nextLookMs = nowMs + Math.floor(links / LINKS_PER_PAUSE_MS);
    this.#lookAtMs = Number.POSITIVE_INFINITY;
    this.#wanted = this.#wantedAddresses(view, present);
    this.#examine(nowMs);
  }

  /** Reconciles the targets with the needed addresses, starts due attempts, and sets the timer. */
  #examine(nowMs: number): void {
    const direct = this.#directPeers.targets();
    const wanted = this.#wanted;
    for (const [address, waitMs] of wanted) {
      const target = this.#targets.get(address);
      if (target === undefined) {
        this.#targets.set(address, new DialTarget(address, nowMs + waitMs));
      } else if (target.state === 'suspended') target.state = 'waiting';
    }
    let discoveredAttempts = 0;
    for (const [address, { state }] of this.#targets) {
      if (state === 'attempting' && !direct.has(address)) discoveredAttempts++;
    }
    this.#wakeAtMs = null;
    for (const [address, target] of this.#targets) {
      if (target.isBusy) continue;
      const isDirect = direct.has(address);
      if (!wanted.has(address)) {
        // Peers that refuse the last connection that we may have would else take turns, without a
        // pause, as each is forgotten while the other one is connected.
        if (isDirect || this.#isFull) target.state = 'suspended';
        else this.#targets.delete(address);
        continue;
      }
      if (nowMs >= target.tryAtMs) {
        // This function runs again after each attempt, so waiting targets need no timer.
        if (!isDirect && discoveredAttempts >= MAX_DISCOVERED_ATTEMPTS) continue;
        this.#attempt(address, target, isDirect);
        if (target.isBusy && !isDirect) discoveredAttempts++;
      }
      if (!target.isBusy) this.#wakeAtMs = Math.min(this.#wakeAtMs ?? Infinity, target.tryAtMs);
    }
  }

  #attempt(key: string, target: DialTarget, direct: boolean): void {
    this.#counters['dial-attempts'] += 1;
    target.state = 'attempting';
    let addresses = this.#usableAddresses(key, target);
    if (addresses.length === 0) {
      target.useless.clear();
      addresses = this.#usableAddresses(key, target);
    }
    this.#actions.push({ type: 'dial', target: key, addresses, direct });
  }

  #usableAddresses(key: string, { useless, peer }: DialTarget): readonly string[] {
    const given = this.#directPeers.targets().get(key) ?? [key];
    const there = peer ?? this.#discovered.get(key) ?? this.#known.nameAt(key);
    const known = there === null ? [] : this.#known.addressesOf(there);
    return [...new Set([...given, ...known])].filter((address) => !useless.has(address));
  }

  #noteNeighbours(
    own: ReadonlyMap<PeerName, PeerLink>,
    present: Set<PeerName>,
    { peers, otherAddresses }: DialView,
  ): void {
    for (const link of own.values()) {
      const { remotePeer } = link;
      const [address] = listeningAddresses(link, this.#options.ownPort);
      if (address === undefined) continue;
      present.add(remotePeer);
      const others = otherAddresses?.(remotePeer) ?? [];
      this.#known.note(remotePeer, address, others, peers.get(remotePeer)?.nickname ?? '');
    }
  }

  #forgetLeft(present: ReadonlySet<PeerName>, view: DialView, nowMs: number): void {
    const isAlone = view.connectionCount === 0;
    for (const { name, address } of this.#known.review(present, isAlone, view.standingOf, nowMs)) {
      const target = this.#targets.get(this.#directPeers.targetOf(address));
      if (target !== undefined) target.peer = name;
    }
  }

  /** A user has removed a peer that ours had named. */
  #dropRemoved(present: ReadonlySet<PeerName>, { standingOf }: DialView): void {
    for (const { text, target } of this.#directPeers.all()) {
      const peer = this.#peerAt(target);
      if (peer === null || present.has(peer) || standingOf(peer) !== 'removed') continue;
      this.#directPeers.delete(text);
    }
  }

  /** @param present all that are in the mesh */
  #wantedAddresses(view: DialView, present: Set<PeerName>): Map<string, number> {
    const connected = new Set<string>();
    const inboundIps = new Set<string | null>();
    for (const { remoteAddr, outbound } of view.connections) {
      connected.add(this.#directPeers.targetOf(remoteAddr));
      if (!outbound) inboundIps.add(ipOf(remoteAddr));
    }
    const wanted = new Map<string, number>();
    const { chosen } = view;
    const discovered = this.#discoveredAddresses(view, present);
    this.#discovered = discovered;
    const { connLimit, discovery } = this.#options;
    const isFull = connLimit > 0 && view.connectionCount >= connLimit;
    this.#isFull = isFull;
    const directPeers = this.#directPeers.all();
    const count = directPeers.length;
    const spreadMs = count > MANY_DIRECT_PEERS ? count * MS_PER_TARGET : 0;
    for (const { target: address, ips, port } of directPeers) {
      // The mesh may know the peer by another address.
      const peer = this.#peerAt(address);
      // A second connection would only replace the first, or be refused.
      if (peer !== null && view.connectedPeers.has(peer)) continue;
      const isWanted = peer === null || chosen.all || chosen.peers.has(peer);
      // Reached through others, which is good enough.
      if (peer !== null && present.has(peer) && (isFull || !isWanted)) continue;
      // Without a port, the user means the host: an inbound connection from it is sufficient.
      if (connected.has(address) || (port === null && ips.some((ip) => inboundIps.has(ip))))
        continue;
      wanted.set(address, spreadMs === 0 ? 0 : spreadMs * this.#random.float());
    }
    if (!discovery) return wanted;
    const withIpv6 = new Set<PeerName>();
    for (const [address, peer] of discovered) if (address.startsWith('[')) withIpv6.add(peer);
    for (const [address, peer] of discovered) {
      if (connected.has(address) || wanted.has(address)) continue;
      const isSecond = withIpv6.has(peer) && !address.startsWith('[');
      const waitMs = firstWaitMs(peer, view) + (isSecond ? IPV4_WAIT_MS : 0);
      if (!isFull || chosen.ring.has(peer)) wanted.set(address, waitMs);
    }
    for (const address of this.#known.absentAddresses()) {
      const key = this.#directPeers.targetOf(address);
      if (!isFull && !connected.has(key)) wanted.set(key, 0);
    }
    return wanted;
  }

  /**
   * Addresses of the peers with which we want a connection and have none, as other peers report
   * them. This also finds out the names of direct peers.
   */
  #discoveredAddresses(view: DialView, present: Set<PeerName>): Map<string, PeerName> {
    const found = new Map<string, PeerName>();
    const { chosen, self, connectedPeers } = view;
    const strangers = new Set(
      [...this.#directPeers.targets().keys()].filter((key) => this.#peerAt(key) === null),
    );
    for (const { name, connections } of view.peers.values()) {
      if (name === self) continue;
      for (const link of connections.values()) {
        const { remotePeer } = link;
        const isWanted = chosen.all || chosen.peers.has(remotePeer);
        if (remotePeer === self || !(isWanted || strangers.size > 0)) continue;
        const keys = listeningAddresses(link, this.#options.ownPort).map((address) =>
          this.#directPeers.targetOf(address),
        );
        for (const key of keys) {
          if (!strangers.delete(key)) continue;
          const target = this.#targets.get(key) ?? new DialTarget(key, 0);
          target.peer = remotePeer;
          this.#targets.set(key, target);
          present.add(remotePeer);
        }
        if (!isWanted || connectedPeers.has(remotePeer)) continue;
        if (keys.length === 0 || found.size >= MAX_DISCOVERED_TARGETS) {
          this.#counters['dial-addresses-refused'] += 1;
        } else for (const key of keys) found.set(key, remotePeer);
      }
    }
    return found;
  }

  /** Who is there, as far as we know. */
  #peerAt(address: string): PeerName | null {
    return this.#targets.get(address)?.peer ?? null;
  }
}

function firstWaitMs(peer: PeerName, view: DialView): number {
  if (view.peers.size <= FEW_PEERS) return 0;
  const { peers, busy } = view.chosen;
  const waitMs = busy.has(peer) ? 0 : peers.has(peer) ? CHOSEN_WAIT_MS : REST_WAIT_MS;
  return view.self < peer ? waitMs : waitMs + CALLED_MS;
}
