/**
 * Which neighbours the kernel reaches by itself: one path for each connection, entered into the
 * kernel's tables while it works. Encrypted connections have none.
 *
 * An unencrypted path stays for a while when its connection ends, since the kernel at the other end
 * goes on without its router: traffic passes while one of the two routers is restarted. The same
 * holds for paths that an earlier router of this host has left. Such a path ends when
 * - a new connection to the neighbour has one of its own, or is encrypted,
 * - a new connection, or a way over other peers, has been there for a few seconds,
 * - or five minutes have passed, which is enough for the upgrade of a slow host.
 *
 * In a network with a password, also between trusted subnets, a path ends with its connection: the
 * neighbour may have been removed.
 */
import { earliest, type Timeout } from '../../core/clock.js';
import { type Ip, isIpv6, isLinkLocal, parseIp, toIp } from '../../core/ip.js';
import { ETHERNET_HEADER_BYTES } from '../../core/limits.js';
import type { PeerName } from '../../core/peer-name.js';
import type { ForwardingTables, OverlayEvent, OverlayPeering } from '../../mesh/overlay.js';
import { LOOK_MS } from './answer-watch.js';
import { readHeartbeat, vxlanOverheadBytes } from './heartbeat-frame.js';
import { ANY_VNI, makeVni, vniDestination, vniSource } from './map-layout.js';
import { type PathAction, PathLifecycle } from './path-lifecycle.js';

export const LINGER_MS = 5 * 60_000;
/** What a new way has to prove itself before an old path ends. */
export const REPLACE_MS = 5_000;
/**
 * Frames are taken for as long after a path has ended or short ids have changed: the other end may
 * hear of it later.
 */
const RETIRE_MS = 10_000;
/** How often the kernel is asked for heartbeats while a new path is awaited. */
const FAST_POLL_MS = 50;
const LINGER_CHECK_MS = 1_000;
/** Longest frame of the kernel's device with its Ethernet header; see VXLAN_MTU. */
const MAX_FRAME_BYTES = 65_450 + 14;

/** How frames reach a peer. */
export interface KernelRoute {
  readonly remoteIp: Ip;
  /** Address that frames leave from; before Linux 6.0 the kernel chooses. */
  readonly localIp: Ip;
  readonly vni: number;
  /** Ethernet header included. */
  readonly maxFrameBytes: number;
  /** Workloads may send longer frames: their TCP connections begin at the router. */
  readonly clamps?: boolean;
}

/** Who may send: an address with a VNI, or ANY_VNI if it relays for others. */
export interface KernelPair {
  readonly remoteIp: Ip;
  readonly vni: number;
}

/** What the kernel noted about the heartbeats of one connection. */
export interface NotedHeartbeats {
  readonly count: number;
  readonly remoteIp: Ip;
  /** Bytes 22 to 29 of the last one. */
  readonly rest: Uint8Array;
}

/** That the kernel has exchanged with a peer so far. */
export interface Frames {
  readonly framesSent: number;
  readonly framesReceived: number;
}

/** The kernel's tables as io/kernel-tables.ts has them. */
export interface PathTables {
  setRoute(shortId: number, route: KernelRoute): void;
  deleteRoute(shortId: number): void;
  allow(pair: KernelPair, shortId: number): void;
  refuse(pair: KernelPair): void;
  expectHeartbeats(uid: bigint): void;
  ignoreHeartbeats(uid: bigint): void;
  heartbeats(uid: bigint): NotedHeartbeats | null;
  traffic(shortId: number): Frames;
}

export interface KernelPathsOptions {
  readonly localPeer: PeerName;
  /** Of the mesh; VXLAN has the next one. */
  readonly port: number;
  /** Largest packet of workloads. */
  readonly workloadMtu: number;
}

export interface KernelPathsModules {
  readonly tables: PathTables;
  readonly sendHeartbeat: (
    way: KernelPair & { readonly localIp: Ip },
    uid: bigint,
    frameBytes: number,
  ) => void;
  /** Largest packet that the way to an address takes, as the system knows it. */
  readonly underlayMtu: (remoteIp: Ip, localIp: Ip) => number;
}

interface Path {
  readonly connId: number;
  readonly peer: PeerName;
  readonly uid: bigint;
  readonly lifecycle: PathLifecycle;
  /**
   * Of the connection. The kernel might choose another address, for each flow a different one where
   * several routes lead to the neighbour, which would take those frames for a stranger's.
   */
  readonly localIp: Ip;
  /** What VXLAN adds to a frame. */
  readonly overheadBytes: number;
  /** Frames must go to no other address than that of the connection. */
  readonly isPinned: boolean;
  /** As of the last look, as `frames`. */
  heartbeats: number;
  frames: Frames | null;
  confirmedMs: number | null;
  /** Where frames may come from, and whether they may be those of others; null: nowhere. */
  admitted: { readonly remoteIp: Ip; readonly relays: boolean } | null;
  /** Where frames go; null: nowhere. */
  used: Omit<KernelRoute, 'vni'> | null;
  /** As told to the owner. */
  shownInUse: boolean;
}

/** A path without a connection. */
interface Lingering extends Omit<KernelRoute, 'vni'> {
  /** null: an earlier router knew. */
  readonly peer: PeerName | null;
  readonly ownShortId: number;
  readonly sinceMs: number;
}

/** What stands in the tables for one short id. */
interface Entry {
  readonly route: KernelRoute | null;
  readonly pairs: readonly KernelPair[];
}

const NO_ENTRY: Entry = { route: null, pairs: [] };

export class KernelPaths {
  readonly #options: KernelPathsOptions;
  readonly #modules: KernelPathsModules;
  /** By connection. BOUNDED by the connection limit, which the mesh keeps. */
  readonly #paths = new Map<number, Path>();
  /** By short id, as are the entries. BOUNDED by their number. */
  readonly #lingering = new Map<number, Lingering>();
  readonly #entries = new Map<number, Entry>();
  /** Pairs of before, and until when they count. BOUNDED by the changes of entries meanwhile. */
  #retired: { readonly pair: KernelPair; readonly untilMs: number }[] = [];
  #shortIds: ReadonlyMap<PeerName, number> = new Map();
  #unicast: ReadonlyMap<PeerName, PeerName> = new Map();
  /** Taken by `pollEvent` after every input. BOUNDED by what one input yields. */
  readonly #events: OverlayEvent[] = [];
  #pollAtMs: number | null = null;
  /** Why there will be no more paths; null: there may be. */
  #abandoned: string | null = null;

  constructor(options: KernelPathsOptions, modules: KernelPathsModules) {
    this.#options = options;
    this.#modules = modules;
  }

  /**
   * Routes and pairs that an earlier router left in the tables; pairs without a route end. To be
   * called before anything else.
   */
  inherit(
    routes: ReadonlyMap<number, KernelRoute>,
    pairs: readonly KernelPair[],
    nowMs: number,
  ): void {
    for (const pair of pairs) {
      const route = routes.get(vniSource(pair.vni));
      const isWanted = route !== undefined && isSamePair(pair, answerTo(route));
      if (!isWanted) this.#modules.tables.refuse(pair);
    }
    for (const [shortId, { remoteIp, localIp, vni, maxFrameBytes }] of routes) {
      const ownShortId = vniSource(vni);
      const path = { peer: null, ownShortId, remoteIp, localIp, maxFrameBytes, sinceMs: nowMs };
      this.#lingering.set(shortId, path);
    }
    this.#enterAll(nowMs);
  }

  /** Makes state for a connection. One that the kernel must not or can't carry fails by event. */
  prepare(peering: OverlayPeering, nowMs: number): void {
    const { connId, remotePeer, connectionUid } = peering;
    if (this.#paths.has(connId)) return;
    const refusal = this.#refusalOf(peering);
    if (refusal !== null) {
      // Whatever went in the clear so far must not go on doing so beside an encrypted connection.
      this.#endLingering((path, shortId) => {
        const samePeer = this.#isPeer(remotePeer, path, shortId);
        return samePeer || path.remoteIp === peering.remoteIp;
      }, nowMs);
      this.#refuseRetired(({ remoteIp }) => remoteIp === peering.remoteIp);
      this.#events.push({ type: 'failed', connId, ...refusal });
      return;
    }
    const remoteIp = parseIp(peering.remoteIp);
    const localIp = parseIp(peering.localIp);
    const overheadBytes = vxlanOverheadBytes(remoteIp);
    const maxFrameBytes = longestFrame(this.#modules.underlayMtu(remoteIp, localIp), overheadBytes);
    this.#paths.set(connId, {
      connId,
      peer: remotePeer,
      uid: connectionUid,
      isPinned: peering.isPinned === true,
      lifecycle: new PathLifecycle({ remoteIp, maxFrameBytes }),
      localIp,
      overheadBytes,
      heartbeats: 0,
      frames: null,
      confirmedMs: null,
      admitted: null,
      used: null,
      shownInUse: false,
    });
  }

  /** The connection is part of the topology: heartbeats may start. */
  confirm(connId: number, nowMs: number): void {
    const path = this.#paths.get(connId);
    if (path === undefined || path.confirmedMs !== null) return;
    path.confirmedMs = nowMs;
    this.#modules.tables.expectHeartbeats(path.uid);
    this.#begin(path, nowMs);
  }

  /** A control message of the neighbour's overlay. Any content. */
  handleControl(connId: number, subTag: number, data: Uint8Array, nowMs: number): void {
    const path = this.#paths.get(connId);
    if (path === undefined) return;
    // Its first heartbeat may be here already, and then both directions work now.
    this.#look(path, nowMs);
    path.lifecycle.handleControl(subTag, data, nowMs);
    this.#drain(path, nowMs);
  }

  /** Nothing is encrypted here, and the session waits for the answer of all its overlays. */
  renewKey(connId: number, epoch: number): void {
    this.#events.push({ type: 'key-ready', connId, epoch });
  }

  /** What was found out about the way to the neighbour beside us, in bytes of IP packet. */
  setPathMtu(connId: number, pathMtu: number, nowMs: number): void {
    const path = this.#paths.get(connId);
    if (path === undefined) return;
    path.lifecycle.setLongest(longestFrame(pathMtu, path.overheadBytes), nowMs);
    this.#drain(path, nowMs);
  }

  /** The connection ended. Unknown ids are ignored. */
  stop(connId: number, nowMs: number): void {
    const path = this.#paths.get(connId);
    if (path === undefined) return;
    this.#paths.delete(connId);
    if (path.confirmedMs !== null) this.#modules.tables.ignoreHeartbeats(path.uid);
    const { peer, used } = path;
    const shortId = this.#shortIds.get(peer);
    const ownShortId = this.#shortIds.get(this.#options.localPeer);
    const isLast = [...this.#paths.values()].every((other) => other.peer !== peer);
    const isKnown = shortId !== undefined && ownShortId !== undefined;
    if (used !== null && isLast && isKnown && !path.isPinned) {
      this.#lingering.set(shortId, { peer, ownShortId, ...used, sinceMs: nowMs });
    }
    this.#enterAll(nowMs);
    if (path.isPinned) this.#refuseRetired(({ remoteIp }) => remoteIp === path.admitted?.remoteIp);
  }

  setForwarding({ shortIds, unicast }: ForwardingTables, nowMs: number): void {
    this.#shortIds = shortIds ?? new Map();
    const before = this.#unicast;
    this.#unicast = unicast;
    for (const path of this.#paths.values()) {
      const { peer, lifecycle } = path;
      this.#begin(path, nowMs);
      if (before.get(peer) !== peer || (unicast.get(peer) ?? peer) === peer) continue;
      lifecycle.giveUp('sleeve has lost its link, too', nowMs);
      this.#drain(path, nowMs);
    }
    this.#enterAll(nowMs);
  }

  /** Nothing passes in the kernel any more. */
  abandon(reason: string): void {
    this.#abandoned = reason;
    for (const connId of this.#paths.keys()) {
      this.#events.push({ type: 'failed', connId, code: 'kernel-path-lost', reason });
    }
    this.#paths.clear();
    this.#lingering.clear();
    this.#pollAtMs = null;
  }

  nextTimeout(): Timeout | null {
    let next: Timeout | null = null;
    for (const { lifecycle } of this.#paths.values()) {
      next = earliest(next, lifecycle.nextTimeout());
    }
    if (this.#pollAtMs === null) return next;
    return earliest(next, { atMs: this.#pollAtMs, reason: 'kernel-poll' });
  }

  handleTimeout(nowMs: number): void {
    for (const path of [...this.#paths.values()]) {
      this.#look(path, nowMs);
      const timeout = path.lifecycle.nextTimeout();
      if (timeout !== null && timeout.atMs <= nowMs) path.lifecycle.handleTimeout(nowMs);
      this.#drain(path, nowMs);
    }
    this.#endLingering((path, shortId) => this.#isReplaced(path, shortId, nowMs), nowMs);
    this.#schedulePoll(nowMs);
  }

  pollEvent(): OverlayEvent | null {
    return this.#events.shift() ?? null;
  }

  /** Neighbours whose frames the kernel may carry, with their short ids. */
  neighbours(): Map<PeerName, number> {
    const found = new Map<PeerName, number>();
    for (const { peer, confirmedMs } of this.#paths.values()) {
      const shortId = this.#shortIds.get(peer);
      if (confirmedMs !== null && shortId !== undefined) found.set(peer, shortId);
    }
    return found;
  }

  #refusalOf(peering: OverlayPeering): { code: string; reason: string } | null {
    const { cipher, remoteIp, remotePort } = peering;
    if (this.#abandoned !== null) return { code: 'kernel-path-lost', reason: this.#abandoned };
    if (cipher !== 'none') return { code: 'encrypted', reason: 'the connection is encrypted' };
    const ip = toIp(remoteIp);
    if (ip === null || (isIpv6(ip) && isLinkLocal({ address: ip }))) {
      // A tunnel names no interface.
      return { code: 'address-link-local', reason: `${remoteIp} is valid on one link only` };
    }
    if (remotePort !== null && remotePort !== this.#options.port) {
      return { code: 'port-differs', reason: `the neighbour listens on port ${remotePort}` };
    }
    return null;
  }

  /** Heartbeats carry short ids, which may become known after the connection is confirmed. */
  #begin(path: Path, nowMs: number): void {
    if (path.confirmedMs === null || this.#pairTo(path) === null) return;
    path.lifecycle.confirm(nowMs);
    this.#pollAtMs ??= nowMs + FAST_POLL_MS;
  }

  #look(path: Path, nowMs: number): void {
    if (path.lifecycle.state === 'prepared') return;
    const { tables } = this.#modules;
    const shortId = this.#shortIds.get(path.peer);
    const [before, now] = [path.frames, shortId === undefined ? null : tables.traffic(shortId)];
    path.frames = now;
    if (before !== null && now !== null) {
      const haveLeft = now.framesSent !== before.framesSent;
      path.lifecycle.handleFrames(haveLeft, now.framesReceived !== before.framesReceived, nowMs);
    }
    const noted = tables.heartbeats(path.uid);
    if (noted === null || noted.count === path.heartbeats) return;
    path.heartbeats = noted.count;
    if (path.isPinned && noted.remoteIp !== path.lifecycle.remoteIp) return;
    const { frameBytes, isOurs } = readHeartbeat(noted.rest);
    path.lifecycle.handleHeartbeat(noted.remoteIp, frameBytes, isOurs, nowMs);
  }

  #drain(path: Path, nowMs: number): void {
    let hasChanged = false;
    const { lifecycle } = path;
    for (let action = lifecycle.pollAction(); action !== null; action = lifecycle.pollAction()) {
      hasChanged = this.#perform(path, action) || hasChanged;
    }
    if (hasChanged) this.#enterAll(nowMs);
  }

  /** @returns whether the tables may have to change. */
  #perform(path: Path, action: PathAction): boolean {
    const { connId } = path;
    switch (action.type) {
      case 'send-heartbeat': {
        const to = this.#pairTo(path);
        const { localIp, uid } = path;
        if (to !== null) this.#modules.sendHeartbeat({ ...to, localIp }, uid, action.frameBytes);
        return false;
      }
      case 'doubt':
        this.#events.push({ type: 'path-in-doubt', connId });
        return false;
      case 'control':
        this.#events.push({ type: 'control', connId, subTag: action.subTag, data: action.data });
        return false;
      case 'admit':
        path.admitted = { remoteIp: action.remoteIp, relays: action.relays };
        return true;
      case 'use': {
        const { remoteIp, maxFrameBytes } = action;
        path.used = { remoteIp, localIp: path.localIp, maxFrameBytes };
        const attributes = { mtu: maxFrameBytes - ETHERNET_HEADER_BYTES };
        this.#events.push({ type: 'attributes', connId, attributes });
        return true;
      }
      case 'leave':
        path.used = null;
        this.#events.push({ type: 'held', connId, reason: action.reason });
        path.shownInUse = false;
        return true;
    }
  }

  /** Address and VNI for frames to the neighbour; null while a short id is missing. */
  #pairTo({ peer, lifecycle }: Path): KernelPair | null {
    const shortId = this.#shortIds.get(peer);
    const ownShortId = this.#shortIds.get(this.#options.localPeer);
    if (shortId === undefined || ownShortId === undefined) return null;
    return { remoteIp: lifecycle.remoteIp, vni: makeVni(ownShortId, shortId) };
  }

  /** Brings the tables in line with paths, short ids and what lingers. */
  #enterAll(nowMs: number): void {
    const wanted = new Map<number, Entry>();
    for (const [shortId, path] of this.#lingering) {
      const { ownShortId, remoteIp, localIp, maxFrameBytes } = path;
      wanted.set(shortId, {
        route: { remoteIp, localIp, vni: makeVni(ownShortId, shortId), maxFrameBytes },
        pairs: [{ remoteIp, vni: makeVni(shortId, ownShortId) }],
      });
    }
    const ownShortId = this.#shortIds.get(this.#options.localPeer);
    for (const path of this.#paths.values()) {
      const shortId = this.#shortIds.get(path.peer);
      const isKnown = shortId !== undefined && ownShortId !== undefined;
      if (isKnown) this.#addWanted(wanted, path, shortId, ownShortId);
      this.#show(path, isKnown && path.used !== null);
    }
    for (const shortId of new Set([...this.#entries.keys(), ...wanted.keys()])) {
      this.#enter(shortId, wanted.get(shortId) ?? NO_ENTRY, nowMs);
    }
  }

  /** A path that is not used yet leaves to the old one what it can't do. */
  #addWanted(wanted: Map<number, Entry>, path: Path, shortId: number, ownShortId: number): void {
    const { admitted, used } = path;
    const before = wanted.get(shortId) ?? NO_ENTRY;
    const route = used === null ? before.route : { ...used, vni: makeVni(ownShortId, shortId) };
    let { pairs } = before;
    if (admitted !== null) {
      const { remoteIp, relays } = admitted;
      pairs = [{ remoteIp, vni: makeVni(shortId, ownShortId) }];
      if (relays) pairs = [...pairs, { remoteIp, vni: ANY_VNI }];
    }
    wanted.set(shortId, { route, pairs });
    if (used !== null) this.#lingering.delete(shortId);
  }

  #show(path: Path, isInUse: boolean): void {
    if (path.shownInUse === isInUse) return;
    path.shownInUse = isInUse;
    const { connId } = path;
    if (isInUse) this.#events.push({ type: 'established', connId });
    else this.#events.push({ type: 'held', connId, reason: 'a short id is missing' });
  }

  #enter(shortId: number, entry: Entry, nowMs: number): void {
    const { tables } = this.#modules;
    const before = this.#entries.get(shortId) ?? NO_ENTRY;
    // Who is to answer must be let in first.
    for (const pair of entry.pairs) {
      if (before.pairs.some((other) => isSamePair(pair, other))) continue;
      tables.allow(pair, shortId);
      this.#retired = this.#retired.filter((old) => !isSamePair(old.pair, pair));
    }
    const { route } = entry;
    if (route === null) {
      if (before.route !== null) tables.deleteRoute(shortId);
    } else if (before.route === null || !isSameRoute(route, before.route)) {
      const clamps = route.maxFrameBytes < this.#options.workloadMtu + ETHERNET_HEADER_BYTES;
      tables.setRoute(shortId, { ...route, clamps });
    }
    const gone = before.pairs.filter((pair) => !entry.pairs.some((o) => isSamePair(pair, o)));
    for (const pair of gone) this.#retired.push({ pair, untilMs: nowMs + RETIRE_MS });
    if (entry === NO_ENTRY) this.#entries.delete(shortId);
    else this.#entries.set(shortId, entry);
  }

  #endLingering(isOver: (path: Lingering, shortId: number) => boolean, nowMs: number): void {
    const ended = [...this.#lingering].filter(([shortId, path]) => isOver(path, shortId));
    for (const [shortId] of ended) this.#lingering.delete(shortId);
    if (ended.length > 0) this.#enterAll(nowMs);
    this.#refuseRetired((_, untilMs) => untilMs <= nowMs);
  }

  #refuseRetired(isOver: (pair: KernelPair, untilMs: number) => boolean): void {
    const over = this.#retired.filter(({ pair, untilMs }) => isOver(pair, untilMs));
    if (over.length === 0) return;
    this.#retired = this.#retired.filter((old) => !over.includes(old));
    for (const { pair } of over) this.#modules.tables.refuse(pair);
  }

  #isReplaced(path: Lingering, shortId: number, nowMs: number): boolean {
    const ageMs = nowMs - path.sinceMs;
    if (ageMs < REPLACE_MS) return false;
    if (ageMs >= LINGER_MS) return true;
    for (const { peer, confirmedMs } of this.#paths.values()) {
      if (!this.#isPeer(peer, path, shortId)) continue;
      return confirmedMs !== null && nowMs - confirmedMs >= REPLACE_MS;
    }
    return [...this.#unicast.keys()].some((peer) => this.#isPeer(peer, path, shortId));
  }

  #isPeer(peer: PeerName, path: Lingering, shortId: number): boolean {
    return path.peer === null ? this.#shortIds.get(peer) === shortId : path.peer === peer;
  }

  #schedulePoll(nowMs: number): void {
    let inMs = this.#lingering.size + this.#retired.length > 0 ? LINGER_CHECK_MS : null;
    for (const { lifecycle, confirmedMs } of this.#paths.values()) {
      if (lifecycle.state === 'prepared') continue;
      const isNew = lifecycle.state === 'probing' && nowMs - (confirmedMs ?? 0) < REPLACE_MS;
      inMs = Math.min(inMs ?? LOOK_MS, isNew ? FAST_POLL_MS : LOOK_MS);
    }
    this.#pollAtMs = inMs === null ? null : nowMs + inMs;
  }
}

const longestFrame = (pathMtu: number, overheadBytes: number): number =>
  Math.min(pathMtu - overheadBytes, MAX_FRAME_BYTES);

/** Who sends back what was sent over the route. */
const answerTo = ({ remoteIp, vni }: KernelRoute): KernelPair => ({
  remoteIp,
  vni: makeVni(vniDestination(vni), vniSource(vni)),
});

const isSamePair = (a: KernelPair, b: KernelPair): boolean =>
  a.remoteIp === b.remoteIp && a.vni === b.vni;

const isSameRoute = (a: KernelRoute, b: KernelRoute): boolean =>
  isSamePair(a, b) && a.localIp === b.localIp && a.maxFrameBytes === b.maxFrameBytes;
