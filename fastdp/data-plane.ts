/**
 * The data plane of one router without its file descriptors: takes and emits frames and datagrams.
 * It owns the links, the tables and all buffers except those of the ports. The caller owns devices,
 * sockets and the clock, makes all calls from one thread, and ends every batch with `flush`.
 * Nothing that peers or workloads send makes it throw. See README.md for the stages.
 */
import { earliest, type Timeout } from '../core/clock.js';
import { type AeadCiphers, MAX_GROUP, type Secretbox } from '../core/crypto/datagram-ciphers.js';
import { errorText, WeaveError } from '../core/errors.js';
import { familyOf, parseIp } from '../core/ip.js';
import { type Logger, silentLogger } from '../core/log.js';
import type { Mac } from '../core/mac.js';
import type { GroupMessage, GroupQuestion } from '../core/multicast-group.js';
import { formatPeerName, type PeerName } from '../core/peer-name.js';
import { TokenBucket } from '../core/rate-limit.js';
import { SocketAddress } from '../core/socket-address.js';
import type { ForwardingTables, OverlayEvent, OverlayPeering, PairKey } from '../mesh/overlay.js';
import { ActivePeers } from './active-peers.js';
import { Counters } from './counters.js';
import { DropReason, sendFailureReason } from './drop-reason.js';
import { Datagram } from './inbound/datagram.js';
import { RecordDispatcher } from './inbound/dispatch.js';
import { LoopGuard } from './inbound/loop-guard.js';
import { Inbound } from './inbound.js';
import type { KernelAddresses } from './kernel/kernel-macs.js';
import { vniDestination, vniSource } from './kernel/map-layout.js';
import { Opened } from './keys/aead-keys.js';
import type { HeardMac } from './lane-macs.js';
import { ControlTag, WATCH_MS } from './link/contact-interface.js';
import { Link } from './link/link.js';
import type { LinkAction } from './link/link-lifecycle.js';
import {
  IDLE_PROBE_INTERVAL_MS,
  MAX_PROBE_INTERVAL_MS,
  type Pong,
  PROBE_INTERVAL_MS,
  PROBE_SHARE_MS,
} from './link/round-trip-meter.js';
import { type MacLookup, type MacObserver, MacTable } from './mac-table.js';
import { DirectedArp } from './outbound/directed-arp.js';
import { FrameForwarding } from './outbound/forward.js';
import { MulticastLinks } from './outbound/multicast-links.js';
import { Sealer } from './outbound/seal.js';
import { PeerSealer } from './outbound/seal-for-peer.js';
import { SendTarget } from './outbound/send-target.js';
import { Outbound } from './outbound.js';
import { FRAGMENTS_MARK, readU16 } from './packet/datagram-layout.js';
import { Frame, parseFrame } from './packet/frame.js';
import type { AnswerSink } from './packet/icmp.js';
import { buildQuery } from './packet/igmp-mld.js';
import type { LargeFrame } from './packet/large-frame.js';
import type { DatagramPort, SendFailure, TapPort } from './port-interfaces.js';
import { Pairs } from './relayed-pairs.js';
import { Routes } from './routes.js';
import type { DataPlaneStatus, LinkStatus } from './status.js';

export interface DataPlaneOptions {
  readonly localPeer: PeerName;
  /** MAC addresses remembered in all, 65 536 unless given. */
  readonly maxMacs?: number;
  /** MAC addresses remembered per peer, 16 384 unless given. */
  readonly maxMacsPerPeer?: number;
  /**
   * Accept unencrypted frames only from the address of the neighbour's heartbeats; true unless
   * given. Encrypted ones are accepted from any address.
   */
  readonly strictSource?: boolean;
  /** Who has an IP address is asked of everybody, also if it is known; false unless given. */
  readonly asksEverybody?: boolean;
  /** From 1 on, this is a lane beside the first data plane; 0 unless given. */
  readonly lane?: number;
}

export interface DataPlaneModules extends AeadCiphers {
  readonly datagrams: DatagramPort;
  readonly tap: TapPort;
  readonly secretbox: Secretbox;
  /** Of a lane, in place of a table of its own. */
  readonly laneMacs?: MacLookup;
  readonly log?: Logger;
  /** Milliseconds with fractions, for round trips; by default the time of the call. */
  readonly preciseMs?: () => number;
}

/**
 * How often sending may cause further sending in one flush: a refused probe causes a test, for
 * example.
 */
const MAX_FLUSH_ROUNDS = 8;
const EMSGSIZE = 90;
/** The highest bit of an address. */
const ASKER_OFFSET = 2 ** 47;
/** How often sources of sealed frames are told that those are too large for a link. */
const TOO_BIG_REPORTS = { capacity: 16, refillMs: 100 };
const WORN_OUT = 'a key has sealed all that it may, and the peer has not agreed on another one';
/** Shorter datagrams of a group are opened one by one: header and tag alone take as much. */
const MIN_GROUPED_BYTES = 64;

export class DataPlane {
  readonly #localPeer: PeerName;
  readonly #lane: number;
  readonly #datagrams: DatagramPort;
  readonly #tap: TapPort;
  readonly #ciphers: AeadCiphers;
  readonly #log: Logger;
  readonly #preciseMs: () => number;
  readonly #counters = new Counters();
  readonly #routes: Routes;
  readonly #active = new ActivePeers((peer) => this.#events.push({ type: 'active', peer }));
  readonly #macs: MacTable;
  readonly #pairs: Pairs;
  readonly #tooBigReports = new TokenBucket(TOO_BIG_REPORTS, 0);
  readonly #sealer: Sealer;
  readonly #forwarding: FrameForwarding;
  readonly #arp: DirectedArp | null;
  readonly #groups: MulticastLinks;
  readonly #outbound: Outbound;
  readonly #inbound: Inbound;
  readonly #dispatcher: RecordDispatcher;
  /** The received datagram in hand. */
  readonly #datagram = new Datagram();
  readonly #opened = new Uint8Array(MAX_GROUP);
  /** By connection. BOUNDED by the connection limit, which the mesh keeps. */
  readonly #links = new Map<number, Link>();
  /** Links that may have actions to perform. BOUNDED by the links. */
  readonly #dirty = new Set<Link>();
  /** Taken by `pollEvent`. BOUNDED, as answers to tests are rationed per link. */
  readonly #events: OverlayEvent[] = [];
  /** Taken by `pollPong`. BOUNDED by the calls of `ping`. */
  readonly #pongs: Pong[] = [];
  /** Links on which groups were found to get lost. BOUNDED by the links. */
  readonly #losingLinks = new Set<Link>();
  /** Taken by `pollGroupLoser`. BOUNDED likewise. */
  readonly #groupLosers: PeerName[] = [];
  /** When it is looked again for links that have gone silent; null: no frames flow. */
  #watch: Timeout | null = null;
  /** `framesMoved` at the last look. */
  #watchedFrames = 0;
  /** The next wake-up; undefined if it has to be computed again. */
  #timeout: Timeout | null | undefined;
  /** null: the kernel forwards nothing by itself. */
  #kernelAddresses: KernelAddresses | null = null;
  #shortIds: ReadonlyMap<PeerName, number> = new Map();
  /** Time of the call in progress, for callbacks of the ports. */
  #nowMs = 0;

  constructor(options: DataPlaneOptions, modules: DataPlaneModules) {
    const { localPeer, lane = 0 } = options;
    this.#lane = lane;
    const { datagrams, tap, secretbox } = modules;
    this.#tap = tap;
    const counters = this.#counters;
    this.#localPeer = localPeer;
    this.#datagrams = datagrams;
    this.#ciphers = { aead: modules.aead, aegis: modules.aegis ?? null };
    this.#log = modules.log ?? silentLogger;
    this.#preciseMs = modules.preciseMs ?? (() => this.#nowMs);
    const routes = new Routes(localPeer);
    this.#routes = routes;
    this.#macs = new MacTable(options);
    const macs = modules.laneMacs ?? this.#macs;
    const sealer = new Sealer(options, { datagrams, secretbox, counters });
    this.#sealer = sealer;
    const active = this.#active;
    const arp = options.asksEverybody === true || lane > 0 ? null : new DirectedArp();
    this.#arp = arp;
    const groups = new MulticastLinks(options, { routes, active });
    this.#groups = groups;
    groups.onBranchesWanted = (source) =>
      void this.#events.push({ type: 'branches-wanted', source });
    this.#macs.onArrival = (mac, nowMs) => groups.heard.handleArrival(mac, nowMs);
    const common = { macs, counters, active, arp, groups };
    const onWanted = (peer: PeerName): void =>
      void this.#events.push({ type: 'pair-wanted', peer });
    const pairs = new Pairs(options, { ...this.#ciphers, counters, onWanted });
    this.#pairs = pairs;
    pairs.onReady = (peer) => this.#sendWaiting(peer);
    const peerSealer = new PeerSealer({ pairs, sealer, counters });
    const forwarding = new FrameForwarding(options, { ...common, routes, sealer, peerSealer });
    this.#forwarding = forwarding;
    const loops = new LoopGuard();
    const dispatcher = new RecordDispatcher(
      { localPeer, strictSource: options.strictSource ?? true, isLane: lane > 0 },
      { ...common, tap, forwarding, routes, pairs, preciseMs: this.#preciseMs, loops },
    );
    this.#dispatcher = dispatcher;
    const onAnswer: AnswerSink = (buffer, frameBytes, source, destination) =>
      dispatcher.handleAnswer(buffer, frameBytes, source, destination, this.#nowMs);
    forwarding.onAnswer = onAnswer;
    peerSealer.onAnswer = onAnswer;
    forwarding.onSealedTooBig = (source, destination, mtu) => {
      if (!this.#tooBigReports.tryTake(this.#nowMs)) return;
      this.#events.push({ type: 'pair-too-big', source, destination, mtu });
    };
    this.#outbound = new Outbound(options, { macs, forwarding, counters, loops });
    this.#inbound = new Inbound({ routes, dispatcher, secretbox, counters });
    datagrams.onSendFailure = (failure) => this.#handleSendFailure(failure);
  }

  setForwarding(tables: ForwardingTables): void {
    this.#endRuns();
    this.#routes.setTables(tables);
    this.#shortIds = tables.shortIds ?? this.#shortIds;
    this.#kernelAddresses?.setShortIds(this.#shortIds);
  }

  /** See `Overlay.setPairKey`. */
  setPairKey(peer: PeerName, key: PairKey, nowMs: number): void {
    // Such a key is the same for all data planes, so only one may seal with it.
    if (this.#lane > 0) return;
    this.#nowMs = nowMs;
    this.#pairs.install(peer, key, nowMs);
    this.flush(nowMs);
  }

  setPairMtu(peer: PeerName, mtu: number): void {
    this.#pairs.setMtu(peer, mtu);
  }

  /** See `Overlay.setBranches`. */
  setBranches(source: PeerName, branches: ReadonlyMap<PeerName, PeerName>): void {
    this.#groups.setBranches(source, branches);
  }

  /** Prepares a connection. If its addresses or cipher cannot be used, a `failed` event follows. */
  prepare(peering: OverlayPeering): void {
    if (this.#links.has(peering.connId)) return;
    const { connId } = peering;
    try {
      const family = familyOf(parseIp(peering.remoteIp));
      if (!this.#datagrams.families.includes(family)) {
        throw new WeaveError('no-udp-socket', `the router has no UDP socket for IPv${family}`);
      }
      const traffic = this.#counters.trafficOf(peering.remotePeer);
      const others = (peering.others ?? []).map((other) => SocketAddress.of(other));
      const usable = others.filter((other) => this.#datagrams.families.includes(other.family));
      const modules = { traffic, others: usable, lane: this.#lane, ...this.#ciphers };
      this.#links.set(connId, new Link(peering, modules));
    } catch (error) {
      const code = error instanceof WeaveError ? error.code : 'cipher-failed';
      this.#events.push({ type: 'failed', connId, code, reason: errorText(error) });
    }
  }

  /** Heartbeats may start, and datagrams from the peer are accepted from now on. */
  confirm(connId: number, nowMs: number): void {
    const link = this.#links.get(connId);
    if (link === undefined || link.active || link.path.state !== 'prepared') return;
    this.#endRuns();
    this.#routes.addLink(link);
    link.confirm(nowMs);
    this.#touch(link);
    this.flush(nowMs);
  }

  /** The neighbour will seal with this key soon. @param key of the session; not kept */
  renewKey(connId: number, epoch: number, key: Uint8Array): void {
    const link = this.#links.get(connId);
    if (link === undefined) return;
    link.addKey(epoch, key);
    this.#events.push({ type: 'key-ready', connId, epoch });
  }

  /** The neighbour can open what is sealed with the key that was given last. */
  useNewKey(connId: number): void {
    const link = this.#links.get(connId);
    if (link === undefined) return;
    link.useNewKey();
    this.#counters.keyChanges++;
  }

  handleControl(connId: number, subTag: number, data: Uint8Array, nowMs: number): void {
    const link = this.#links.get(connId);
    if (link === undefined) return;
    this.#nowMs = nowMs;
    if (subTag === ControlTag.mtuVerified && data.length >= 2) {
      link.meter.handleVerified(readU16(data, 0), this.#preciseMs());
    }
    link.path.handleControl(subTag, data, nowMs);
    this.#touch(link);
    this.flush(nowMs);
  }

  /** Finds out at once whether large packets still reach the neighbour. */
  testPath(connId: number, nowMs: number): void {
    const link = this.#links.get(connId);
    if (link === undefined) return;
    link.path.handleDoubt(nowMs);
    this.#touch(link);
    this.flush(nowMs);
  }

  /** The connection ended; its keys are wiped. Unknown ids are ignored. */
  stop(connId: number): void {
    const link = this.#links.get(connId);
    if (link === undefined) return;
    this.#links.delete(connId);
    this.#dirty.delete(link);
    this.#losingLinks.delete(link);
    this.#datagrams.setSingle?.(connId, false);
    this.#detach(link);
    link.close();
    this.#timeout = undefined;
  }

  /**
   * The peer left the topology. Its traffic counters are deleted too, unless it is still a
   * neighbour.
   */
  forgetPeer(peer: PeerName): void {
    this.#endRuns();
    this.#kernelAddresses?.peerForgotten(peer, this.#nowMs);
    this.#macs.forgetPeer(peer);
    this.#active.forget(peer);
    this.#pairs.forget(peer);
    for (const link of this.#links.values()) if (link.remotePeer === peer) return;
    this.#counters.forgetPeer(peer);
  }

  /**
   * Takes a frame captured on the bridge. @returns 0 if it goes to at least one neighbour. Drops
   * have been counted.
   */
  handleFrame(buffer: Uint8Array, offset: number, frameBytes: number, nowMs: number): DropReason {
    this.#nowMs = nowMs;
    return this.#outbound.handleFrame(buffer, offset, frameBytes, nowMs);
  }

  /** The kernel forwards some frames by itself, and is told the addresses learnt here. */
  useKernel(addresses: KernelAddresses): void {
    this.#kernelAddresses = addresses;
    addresses.setShortIds(this.#shortIds);
    this.#macs.addObserver(addresses);
    this.#timeout = undefined;
  }

  /** Lanes work with a copy of the addresses that are learnt here. */
  shareMacs(copy: MacObserver): void {
    this.#macs.addObserver(copy);
  }

  /** A lane has heard an address. */
  hear({ mac, peer, isNews }: HeardMac, nowMs: number): void {
    if (!isNews && this.#macs.lookup(mac) !== peer) return;
    if (peer === this.#localPeer) this.#macs.learnLocal(mac, nowMs);
    else if (this.#routes.isKnown(peer)) this.#macs.learnRemote(mac, peer, nowMs);
  }

  /** A frame that came out of VXLAN and was left to us. @param vni names source and destination. */
  handleFromKernel(
    vni: number,
    buffer: Uint8Array,
    offset: number,
    frameBytes: number,
    nowMs: number,
  ): void {
    this.#nowMs = nowMs;
    const source = this.#routes.peerOf(vniSource(vni));
    const destination = this.#routes.peerOf(vniDestination(vni));
    if (source === -1 || destination === -1) {
      this.#counters.drop(DropReason.unknownPeer);
      return;
    }
    const dispatcher = this.#dispatcher;
    dispatcher.endRun();
    this.#counters.drop(
      dispatcher.handleForwarded(buffer, offset, frameBytes, source, destination, nowMs),
    );
  }

  /**
   * @returns how many frames' worth of work it was; 0 if its segments are to be handed in as
   *   frames, and nothing has been done.
   */
  handleLargeFrame(frame: LargeFrame, nowMs: number): number {
    this.#nowMs = nowMs;
    return this.#outbound.handleLarge(frame, nowMs);
  }

  /**
   * Several datagrams that arrived together, of one length but the last: opens at once those that
   * it can. Each has to be handed in afterwards. @returns `opened` of each, valid until the next
   * call.
   */
  openGroup(buffer: Uint8Array, offset: number, bytes: number, segmentBytes: number): Uint8Array {
    const results = this.#opened.fill(Opened.notTried);
    if (segmentBytes < MIN_GROUPED_BYTES) return results;
    const link = this.#routes.senderLink(buffer, offset);
    link?.receiveKeys?.openGroup(buffer, offset, bytes, segmentBytes, results);
    return results;
  }

  /**
   * @param buffer changed in place. @param opened as `openGroup` said.
   */
  handleDatagram(
    buffer: Uint8Array,
    offset: number,
    bytes: number,
    from: SocketAddress,
    nowMs: number,
    opened: number = Opened.notTried,
  ): void {
    this.#nowMs = nowMs;
    const datagram = this.#datagram;
    datagram.opened = opened as Opened;
    datagram.buffer = buffer;
    datagram.offset = offset;
    datagram.bytes = bytes;
    datagram.from = from;
    datagram.nowMs = nowMs;
    const link = this.#inbound.handleDatagram(datagram);
    if (link !== null) this.#touch(link);
  }

  /** The end of a batch: hands everything to the kernel. */
  flush(nowMs: number): void {
    this.#nowMs = nowMs;
    this.#planWatch(nowMs);
    this.#sealer.sealAll();
    this.#datagrams.flush();
    for (let round = 0; round < MAX_FLUSH_ROUNDS && this.#dirty.size > 0; round++) {
      this.#drain();
      this.#datagrams.flush();
    }
  }

  handleTimeout(nowMs: number): void {
    this.#nowMs = nowMs;
    this.#timeout = undefined;
    this.#macs.handleTimeout(nowMs);
    this.#pairs.handleTimeout(nowMs);
    this.#kernelAddresses?.handleTimeout(nowMs);
    this.#askEverybody(nowMs);
    if (this.#watch !== null && nowMs >= this.#watch.atMs) this.#watchLinks(nowMs);
    const intervalMs = this.#probeIntervalMs;
    const links = [...this.#links.values()];
    // Each probe wakes this thread twice, so those of all links go together.
    const isProbing = links.some(({ meter }) => meter.isDue(nowMs));
    const probesUntilMs = isProbing ? nowMs + intervalMs / 2 : nowMs;
    for (const link of links) {
      const { meter } = link;
      const isDue = (link.nextTimeout()?.atMs ?? Number.POSITIVE_INFINITY) <= nowMs;
      if (!isDue && !meter.isDue(probesUntilMs)) continue;
      if (link.active && link.sendKeys?.isWornOut === true)
        this.#fail(link, 'key-worn-out', WORN_OUT);
      link.path.handleTimeout(nowMs);
      // Only what has happened since the last probe counts. Frames in the kernel aren't seen here.
      const isSeen = this.#kernelAddresses === null;
      const isIdle = isSeen && meter.isDue(probesUntilMs) && !link.takeActivity();
      const waitMs = isIdle ? IDLE_PROBE_INTERVAL_MS : intervalMs;
      meter.handleTimeout(nowMs, waitMs, this.#preciseMs(), probesUntilMs);
      this.#dirty.add(link);
    }
    this.flush(nowMs);
  }

  nextTimeout(): Timeout | null {
    if (this.#dirty.size > 0) return { atMs: this.#nowMs, reason: 'flush' };
    const arpAtMs = this.#arp?.nextTimeoutMs() ?? Number.POSITIVE_INFINITY;
    const arp =
      arpAtMs === Number.POSITIVE_INFINITY ? null : { atMs: arpAtMs, reason: 'no answer' };
    const tables = earliest(this.#macs.nextTimeout(), this.#pairs.nextTimeout());
    const others = earliest(this.#watch, earliest(arp, tables));
    if (this.#timeout !== undefined) return earliest(this.#timeout, others);
    let next = this.#kernelAddresses?.nextTimeout() ?? null;
    for (const link of this.#links.values()) next = earliest(next, link.nextTimeout());
    this.#timeout = next;
    return earliest(next, others);
  }

  /** Frames of workloads that have come this way so far. */
  get framesMoved(): number {
    const { framesCaptured, framesInjected, framesRelayed } = this.#counters;
    return framesCaptured + framesInjected + framesRelayed;
  }

  /** Copies of broadcasts made so far: the caller ends a batch that has caused too many. */
  get broadcastCopies(): number {
    return this.#counters.broadcastCopies;
  }

  /**
   * Sends a probe to a neighbour; `pollPong` has the answer, should one come.
   * @param frameBytes of the probe and its answer, which are not fragmented.
   * @returns false if the peer is no neighbour.
   */
  ping(peer: PeerName, frameBytes: number, token: number, nowMs: number): boolean {
    this.#nowMs = nowMs;
    const link = [...this.#links.values()].find(
      ({ remotePeer, active }) => active && remotePeer === peer,
    );
    if (link === undefined) return false;
    link.meter.ping(token, frameBytes, this.#preciseMs());
    this.#touch(link);
    this.flush(nowMs);
    return true;
  }

  pollPong(): Pong | null {
    return this.#pongs.shift() ?? null;
  }

  /**
   * A neighbour that gets none, or not all, of the datagrams that the kernel gets as one message.
   * Each of its connections is told of once.
   */
  pollGroupLoser(): PeerName | null {
    return this.#groupLosers.shift() ?? null;
  }

  /** What workloads here say about groups to which they listen. */
  pollGroupMessage(): GroupMessage | null {
    return this.#groups.heard.poll();
  }

  /** Asks workloads here to which groups they listen. */
  askGroups(question: GroupQuestion): void {
    const query = buildQuery(question, this.#askerMac);
    if (!this.#tap.write(query, 0, query.length, false)) this.#counters.drop(DropReason.tapRefused);
  }

  /** @param macs addresses of the groups that another host needs; null: it needs everything */
  setGroups(host: PeerName, macs: readonly Mac[] | null): void {
    this.#groups.setNeeds(host, macs);
  }

  /** @param isWanted whether workloads here get the reports of all others; yes unless said */
  hearReports(isWanted: boolean): void {
    this.#groups.hearsReports = isWanted;
  }

  /** Each datagram to a neighbour is a message of its own until its connection ends. */
  sendSingly(peer: PeerName): void {
    for (const { connId, remotePeer } of this.#links.values()) {
      if (remotePeer === peer) this.#datagrams.setSingle?.(connId, true);
    }
  }

  pollEvent(): OverlayEvent | null {
    return this.#events.shift() ?? null;
  }

  status(nowMs: number): DataPlaneStatus {
    const { framesCaptured, framesInjected, datagramsSealed, datagramsOpened } = this.#counters;
    return {
      macs: this.#macs.status(nowMs),
      traffic: this.#counters.trafficStatus(),
      links: this.#linkStatus(),
      drops: this.#counters.dropStatus(),
      framesCaptured,
      framesInjected,
      datagramsSealed,
      datagramsOpened,
      keyChanges: this.#counters.keyChanges,
      macMoves: this.#macs.moves,
      contestedMacs: this.#macs.contested(nowMs),
      macsNotLearnt: this.#macs.notLearnt,
      ownersAsked: this.#arp?.asked ?? 0,
      mssClamped: this.#counters.mssClamped,
      streams: this.#groups.traffic.status(nowMs),
    };
  }

  /** A relay may have gone since, so that they need not be sealed. */
  #sendWaiting(peer: PeerName): void {
    const nowMs = this.#nowMs;
    this.#forwarding.greet(peer, nowMs);
    const target = new SendTarget();
    target.source = this.#localPeer;
    for (const bytes of this.#pairs.takeWaiting(peer)) {
      const frame = parseFrame(new Frame(), bytes, 0, bytes.length);
      frame.mayBeOpen = true;
      this.#forwarding.forward(target, frame, nowMs);
    }
  }

  /** Questions for addresses that their owners have not answered. */
  #askEverybody(nowMs: number): void {
    const wasHeard = (mac: number): boolean => this.#macs.takeSeen(mac, nowMs);
    for (;;) {
      const bytes = this.#arp?.takeUnanswered(wasHeard, nowMs) ?? null;
      if (bytes === null) return;
      const frame = parseFrame(new Frame(), bytes, 0, bytes.length);
      this.#forwarding.broadcast(frame, this.#localPeer, null, nowMs);
    }
  }

  /** Twice without frames, and nothing wakes us up until the next one. */
  #planWatch(nowMs: number): void {
    if (this.#watch !== null || this.framesMoved === this.#watchedFrames) return;
    this.#watch = { atMs: nowMs + WATCH_MS, reason: 'watch for silence' };
  }

  #watchLinks(nowMs: number): void {
    this.#watch = null;
    this.#planWatch(nowMs);
    this.#watchedFrames = this.framesMoved;
    for (const link of this.#links.values()) {
      link.path.watch(nowMs);
      if (link.isActive) link.meter.hasten(nowMs + this.#probeIntervalMs);
      this.#dirty.add(link);
    }
  }

  #linkStatus(): LinkStatus[] {
    return [...this.#links.values()].flatMap(({ remotePeer, meter }) => {
      const roundTrip = meter.status();
      return roundTrip === null ? [] : [{ peer: remotePeer, ...roundTrip }];
    });
  }

  get #probeIntervalMs(): number {
    const sharedMs = Math.min(this.#links.size * PROBE_SHARE_MS, MAX_PROBE_INTERVAL_MS);
    return Math.max(PROBE_INTERVAL_MS, sharedMs);
  }

  /** Runs of frames rely on what is known about peers and links. */
  #endRuns(): void {
    this.#dispatcher.endRun();
    this.#outbound.endRun();
  }

  #touch(link: Link): void {
    this.#dirty.add(link);
    this.#timeout = undefined;
  }

  /** From which workloads are asked. The bridge itself has our peer name as its address. */
  get #askerMac(): Mac {
    return ((this.#localPeer + ASKER_OFFSET) % 2 ** 48) as Mac;
  }

  /** The port calls this while it sends, so nothing may be sent from here. */
  #handleSendFailure(failure: SendFailure): void {
    this.#counters.drop(sendFailureReason(failure.errno));
    const link = this.#links.get(failure.connId);
    if (failure.errno !== EMSGSIZE || link === undefined) return;
    link.path.handleTooBig(failure.pathMtuBytes, this.#nowMs);
    this.#touch(link);
  }

  #drain(): void {
    const links = [...this.#dirty];
    this.#dirty.clear();
    for (const link of links) {
      let action = link.path.pollAction();
      while (action !== null) {
        this.#perform(link, action);
        action = link.path.pollAction();
      }
      this.#drainMeter(link);
    }
  }

  #drainMeter(link: Link): void {
    const { meter } = link;
    for (let frame = meter.pollFrame(); frame !== null; frame = meter.pollFrame()) {
      const { frameBytes, mark, number, count } = frame;
      if (link.active && link.path.way !== null) {
        this.#sealer.sendSpecial(link, true, frameBytes, mark, number, count);
      }
    }
    if (meter.losesGroups && !this.#losingLinks.has(link)) {
      this.#losingLinks.add(link);
      this.#groupLosers.push(link.remotePeer);
    }
    for (let pong = meter.pollPong(); pong !== null; pong = meter.pollPong()) {
      this.#pongs.push(pong);
    }
  }

  #perform(link: Link, action: LinkAction): void {
    const { connId, path } = link;
    switch (action.type) {
      case 'send-contact': {
        const { frameBytes, way } = action;
        this.#sealer.sendSpecial(link, true, frameBytes, path.uidHigh, path.uidLow, 1, way);
        return;
      }
      case 'test-way':
        link.meter.probe(this.#preciseMs());
        return;
      case 'test-fragments':
        this.#sealer.sendSpecial(link, false, action.frameBytes, FRAGMENTS_MARK, 0);
        return;
      case 'send-test':
        this.#sealer.sendSpecial(link, action.df, action.frameBytes, 0, 0);
        return;
      case 'control':
        this.#events.push({ type: 'control', connId, subTag: action.subTag, data: action.data });
        return;
      case 'established':
        link.meter.start(this.#nowMs);
        this.#events.push({ type: 'established', connId });
        return;
      case 'seen':
        this.#events.push({ ...action, connId });
        return;
      case 'held':
        this.#events.push({ type: 'held', connId, reason: action.reason });
        return;
      case 'attributes':
        this.#log.debug('path MTU', {
          peer: formatPeerName(link.remotePeer),
          connId,
          mtu: action.attributes['mtu'],
        });
        this.#events.push({ ...action, connId });
        return;
      case 'failed':
        this.#fail(link, action.code, action.reason);
    }
  }

  #fail(link: Link, code: string, reason: string): void {
    this.#detach(link);
    this.#events.push({ type: 'failed', connId: link.connId, code, reason });
  }

  #detach(link: Link): void {
    this.#endRuns();
    link.active = false;
    this.#sealer.discard(link);
    this.#routes.removeLink(link);
  }
}
