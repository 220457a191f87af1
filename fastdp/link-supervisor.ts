/**
 * Owns the data plane's links. It creates and removes them, runs their timers, and performs the
 * actions that their state machines queue. Workload frames do not pass through this module.
 */
import { ByteWriter } from '../lib/core/bytes.ts';
import type { AeadCiphers } from '../lib/core/crypto/datagram-ciphers.ts';
import { errorText, WeaveError } from '../lib/core/errors.ts';
import { type Endpoint, ipFamily, parseIp } from '../lib/core/ip.ts';
import type { Logger } from '../lib/core/log.ts';
import { formatPeerName, type PeerName } from '../lib/core/peer-name.ts';
import type { LinkStatus } from '../lib/core/protocol-status.ts';
import { SocketAddress } from '../lib/core/socket-address.ts';
import type {
  LinkTraffic,
  TransportConnectionParams,
  TransportEvent,
} from '../mesh/transport/overlay-transport.ts';
import type { DataPlaneCounters } from './counters.ts';
import type { DatagramPort } from './datagram-and-tap-ports.ts';
import type { ForwardingTable } from './forwarding-table.ts';
import { ECN_PROBE_TOKEN } from './link/ecn-validator.ts';
import { GsoFallback } from './link/gso-fallback.ts';
import { Link } from './link/link.ts';
import type { LinkAction } from './link/link-lifecycle.ts';
import { LinkQualityMonitor } from './link/quality-monitor.ts';
import {
  LinkControlMessageType,
  PEER_LIVENESS_CHECK_INTERVAL_MS,
} from './link/reachability-monitor.ts';
import {
  IDLE_PROBE_INTERVAL_MS,
  MAX_PROBE_INTERVAL_MS,
  type Pong,
  PROBE_INTERVAL_MS,
  PROBE_INTERVAL_PER_LINK_MS,
} from './link/rtt-prober.ts';
import type { OutboundDatagramBuilder } from './outbound/datagram-builder.ts';
import { FRAGMENTATION_PROBE_MARKER, readU16 } from './packet/datagram-layout.ts';

const KEY_EXHAUSTED_REASON =
  'the encryption key reached its usage limit and the peer did not complete a rekey';

export interface LinkSupervisorDeps {
  readonly ciphers: AeadCiphers;
  readonly pathSecret: string | undefined;
  readonly counters: DataPlaneCounters;
  readonly datagramPort: DatagramPort;
  readonly routes: ForwardingTable;
  readonly datagramBuilder: OutboundDatagramBuilder;
  readonly log: Logger;
  readonly preciseMs: () => number;
  readonly onEvent: (event: TransportEvent) => void;
  /** Called before a link is added to the forwarding table or removed from it. */
  readonly onLinksChange: () => void;
}

export class LinkSupervisor {
  readonly #lane: number;
  readonly #deps: LinkSupervisorDeps;
  readonly #qualityMonitor: LinkQualityMonitor;
  readonly #gsoFallback: GsoFallback;
  /** The UDP link of each peer connection, keyed by connection ID. */
  readonly #links = new Map<number, Link>();
  /** Links whose state machines may have queued actions for `performActions`. */
  readonly #linksWithActions = new Set<Link>();
  /** Ping replies waiting to be returned by `pollPong`. */
  readonly #pongs: Pong[] = [];
  /**
   * The time of the next check for neighbours that have stopped responding. It is Infinity while
   * there is no traffic.
   */
  #silenceCheckAtMs = Infinity;
  /**
   * The total frame count (`framesMoved`) at the time of the last check for unresponsive
   * neighbours.
   */
  #framesAtLastCheck = 0;
  /** The earliest timeout of any link, or null if it must be recomputed. */
  #earliestLinkTimeoutMs: number | null = null;

  constructor(lane: number, deps: LinkSupervisorDeps) {
    this.#lane = lane;
    this.#deps = deps;
    this.#gsoFallback = new GsoFallback(deps.datagramPort);
    this.#qualityMonitor = new LinkQualityMonitor(lane > 0, {
      onEvent: deps.onEvent,
      ping: (link, token, frameBytes) => {
        link.rttProber.ping(token, frameBytes, deps.preciseMs());
        this.markDirty(link);
      },
    });
  }

  get hasPendingActions(): boolean {
    return this.#linksWithActions.size > 0;
  }

  get(connId: number): Link | undefined {
    return this.#links.get(connId);
  }

  linksTo(peer: PeerName): Link[] {
    return [...this.#links.values()].filter((link) => link.remotePeer === peer);
  }

  prepare(peering: TransportConnectionParams): void {
    if (this.#links.has(peering.connId)) return;
    const { connId } = peering;
    try {
      const family = ipFamily(parseIp(peering.remoteIp));
      if (!this.#deps.datagramPort.families.includes(family)) {
        throw new WeaveError('no-udp-socket', `the router has no UDP socket for IPv${family}`);
      }
      const traffic = this.#deps.counters.trafficOf(peering.remotePeer);
      const usable = this.#toUsableAddresses(peering.alternativeEndpoints);
      const { ciphers, pathSecret } = this.#deps;
      const deps = { traffic, otherAddresses: usable, lane: this.#lane, pathSecret, ...ciphers };
      this.#links.set(connId, new Link(peering, deps));
    } catch (error) {
      const code = error instanceof WeaveError ? error.code : 'cipher-failed';
      this.#deps.onEvent({ type: 'failed', connId, code, reason: errorText(error) });
    }
  }

  confirm(connId: number, nowMs: number): void {
    const link = this.#links.get(connId);
    if (link === undefined || link.isActive || link.lifecycle.state !== 'prepared') return;
    this.#deps.onLinksChange();
    this.#deps.routes.addLink(link);
    link.confirm(nowMs);
    this.markDirty(link);
  }

  handleControl(connId: number, subTag: number, data: Uint8Array, nowMs: number): void {
    const link = this.#links.get(connId);
    if (link === undefined) return;
    if (subTag === LinkControlMessageType.mtuVerified && data.length >= 2) {
      link.rttProber.handleMtuProbeAck(readU16(data, 0), this.#deps.preciseMs());
    }
    if (subTag === LinkControlMessageType.pieces) link.pieces?.handleDecision(data[0] === 1);
    link.lifecycle.handleControl(subTag, data, nowMs);
    this.markDirty(link);
  }

  forceTcp(connId: number, nowMs: number): void {
    const link = this.#links.get(connId);
    if (link === undefined) return;
    link.lifecycle.forceTcp(nowMs);
    this.markDirty(link);
  }

  suspendUdp(connId: number, durationMs: number, nowMs: number): void {
    const link = this.#links.get(connId);
    if (link === undefined) return;
    link.lifecycle.suspendUdp(durationMs, nowMs);
    this.markDirty(link);
  }

  setEndpoints(connId: number, endpoints: readonly Endpoint[], nowMs: number): void {
    const link = this.#links.get(connId);
    if (link === undefined) return;
    link.lifecycle.setOtherAddresses(this.#toUsableAddresses(endpoints), nowMs);
    this.markDirty(link);
  }

  #toUsableAddresses(endpoints: readonly Endpoint[] = []): SocketAddress[] {
    return endpoints
      .map((endpoint) => SocketAddress.of(endpoint))
      .filter(({ family }) => this.#deps.datagramPort.families.includes(family));
  }

  testPath(connId: number, nowMs: number, isTcpLost?: boolean): void {
    const link = this.#links.get(connId);
    if (link === undefined) return;
    link.lifecycle.probeNow(nowMs, isTcpLost);
    this.markDirty(link);
  }

  noteTraffic(connId: number, traffic: LinkTraffic, nowMs: number): void {
    const link = this.#links.get(connId);
    if (link !== undefined) this.#qualityMonitor.noteTraffic(link, traffic, nowMs);
  }

  handleTooBig(connId: number, pathMtuBytes: number, nowMs: number): void {
    const link = this.#links.get(connId);
    if (link === undefined) return;
    link.lifecycle.handleTooBig(pathMtuBytes, nowMs);
    this.markDirty(link);
  }

  /** Queues a probe to a neighbour. Returns false if the peer has no active link. */
  ping(peer: PeerName, frameBytes: number, token: number): boolean {
    const link = this.linksTo(peer).find(({ isActive }) => isActive);
    if (link === undefined) return false;
    link.rttProber.ping(token, frameBytes, this.#deps.preciseMs());
    this.markDirty(link);
    return true;
  }

  pollPong(): Pong | null {
    return this.#pongs.shift() ?? null;
  }

  pollGsoLossPeer(): PeerName | null {
    return this.#gsoFallback.pollLossPeer();
  }

  disableUdpGso(peer: PeerName): void {
    for (const link of this.linksTo(peer)) this.#gsoFallback.disable(link);
  }

  stop(connId: number): void {
    const link = this.#links.get(connId);
    if (link === undefined) return;
    this.#links.delete(connId);
    this.#linksWithActions.delete(link);
    this.#qualityMonitor.handleClosed(link);
    this.#gsoFallback.handleClosed(link);
    this.#detach(link);
    link.close();
    this.#earliestLinkTimeoutMs = null;
  }

  /** Discards the traffic counters and link quality of a peer, unless it is still a neighbour. */
  forgetPeer(peer: PeerName): void {
    if (this.linksTo(peer).length > 0) return;
    this.#deps.counters.forgetPeer(peer);
    this.#qualityMonitor.forgetPeer(peer);
  }

  /** Records that a link has handled an event, so it may have new actions and timers. */
  markDirty(link: Link): void {
    this.#linksWithActions.add(link);
    this.#earliestLinkTimeoutMs = null;
  }

  /** Performs the queued actions of all dirty links. The caller must then flush the socket. */
  performActions(nowMs: number): void {
    const links = [...this.#linksWithActions];
    this.#linksWithActions.clear();
    for (const link of links) {
      let action = link.lifecycle.pollAction();
      while (action !== null) {
        this.#performAction(link, action, nowMs);
        action = link.lifecycle.pollAction();
      }
      this.#drainRttProber(link, nowMs);
      const allowsPieces = link.pieces?.pollDecision() ?? null;
      if (allowsPieces === null) continue;
      const data = Uint8Array.of(allowsPieces ? 1 : 0);
      const subTag = LinkControlMessageType.pieces;
      this.#deps.onEvent({ type: 'control', connId: link.connId, subTag, data });
    }
  }

  /**
   * Schedules a check for neighbours that have stopped responding. The check is scheduled only if
   * there has been traffic since the last check, so an idle host does not wake up for it.
   */
  scheduleSilenceCheck(nowMs: number): void {
    if (
      this.#silenceCheckAtMs !== Infinity ||
      this.#deps.counters.framesMoved === this.#framesAtLastCheck
    )
      return;
    this.#qualityMonitor.ensureTimerRunning(nowMs);
    this.#silenceCheckAtMs = nowMs + PEER_LIVENESS_CHECK_INTERVAL_MS;
  }

  nextTimeoutMs(): number {
    if (this.#earliestLinkTimeoutMs === null) {
      let next = Infinity;
      for (const link of this.#links.values()) next = Math.min(next, link.nextTimeoutMs());
      this.#earliestLinkTimeoutMs = next;
    }
    return Math.min(
      this.#earliestLinkTimeoutMs,
      this.#silenceCheckAtMs,
      this.#qualityMonitor.nextTimeoutMs(),
    );
  }

  /** Runs the expired timers. `seesAllTraffic` is false while the kernel fast path is in use. */
  handleTimeout(nowMs: number, seesAllTraffic: boolean): void {
    this.#earliestLinkTimeoutMs = null;
    if (nowMs >= this.#silenceCheckAtMs) this.#checkForSilentPeers(nowMs);
    this.#qualityMonitor.handleTimeout(nowMs);
    const intervalMs = this.#probeIntervalMs;
    const links = [...this.#links.values()];
    // When one link is due for an RTT probe, also probe the links that will be due soon. Sending
    // probes together reduces the number of times that this thread wakes up.
    const isProbing = links.some(({ rttProber }) => rttProber.isProbeDue(nowMs));
    const probesUntilMs = isProbing ? nowMs + intervalMs / 2 : nowMs;
    for (const link of links) {
      const { rttProber } = link;
      // Only traffic wears a key out, and a silence check follows any traffic.
      const isWornOut = link.isActive && link.sendKeys?.isExhausted === true;
      const isDue = isWornOut || link.nextTimeoutMs() <= nowMs;
      if (!isDue && !rttProber.isProbeDue(probesUntilMs)) continue;
      if (isWornOut) this.#fail(link, 'key-worn-out', KEY_EXHAUSTED_REASON);
      link.lifecycle.handleTimeout(nowMs);
      // Idle links are probed less often. A link is idle if it has carried no frames since its last
      // probe. This thread cannot see traffic on the kernel fast path, so no link counts as idle
      // while the fast path is in use.
      const isIdle = seesAllTraffic && rttProber.isProbeDue(probesUntilMs) && !link.takeActivity();
      const waitMs = isIdle ? IDLE_PROBE_INTERVAL_MS : intervalMs;
      rttProber.handleTimeout(nowMs, waitMs, this.#deps.preciseMs(), probesUntilMs);
      this.markDirty(link);
    }
  }

  status(): LinkStatus[] {
    return [...this.#links.values()].flatMap(({ remotePeer, rttProber }) => {
      const roundTrip = rttProber.status();
      if (roundTrip === null) return [];
      const frameLoss = rttProber.frameLossMeter.status(this.#deps.preciseMs());
      return [{ peer: remotePeer, ...roundTrip, ...(frameLoss !== null && { frameLoss }) }];
    });
  }

  #checkForSilentPeers(nowMs: number): void {
    this.#silenceCheckAtMs = Infinity;
    this.scheduleSilenceCheck(nowMs);
    this.#framesAtLastCheck = this.#deps.counters.framesMoved;
    for (const link of this.#links.values()) {
      link.lifecycle.checkForSilence(nowMs);
      if (link.ecnValidator?.takeProbe(nowMs) === true)
        link.rttProber.ping(ECN_PROBE_TOKEN, 0, this.#deps.preciseMs());
      // A slow link may be idle only because it is avoided, so keep measuring its RTT.
      if (link.hasRecentTraffic || this.#qualityMonitor.isCostly(link)) {
        link.rttProber.probeNoLaterThan(nowMs + this.#probeIntervalMs);
      }
      this.markDirty(link);
    }
  }

  get #probeIntervalMs(): number {
    const sharedMs = Math.min(this.#links.size * PROBE_INTERVAL_PER_LINK_MS, MAX_PROBE_INTERVAL_MS);
    return Math.max(PROBE_INTERVAL_MS, sharedMs);
  }

  #drainRttProber(link: Link, nowMs: number): void {
    const { rttProber } = link;
    for (let frame = rttProber.pollFrame(); frame !== null; frame = rttProber.pollFrame()) {
      const { frameBytes, marker: mark, probeNumber, batchSize, payload, ecn } = frame;
      const { sendPath } = link.lifecycle;
      if (link.isActive && sendPath !== null) {
        this.#deps.datagramBuilder.sendControlFrame(
          link,
          true,
          frameBytes,
          mark,
          probeNumber,
          batchSize,
          sendPath,
          payload,
          ecn,
        );
      }
    }
    this.#gsoFallback.checkForLoss(link);
    for (let pong = rttProber.pollPong(); pong !== null; pong = rttProber.pollPong()) {
      if (pong.token === ECN_PROBE_TOKEN) link.ecnValidator?.handleReply();
      else if (!this.#qualityMonitor.handlePong(link, pong, nowMs)) this.#pongs.push(pong);
    }
    const roundTripMs = rttProber.takeRoundTripSampleMs();
    if (roundTripMs !== null) this.#qualityMonitor.handleRoundTrip(link, roundTripMs, nowMs);
  }

  #performAction(link: Link, action: LinkAction, nowMs: number): void {
    const { connId, lifecycle } = link;
    switch (action.type) {
      case 'send-contact': {
        const { frameBytes, way, token } = action;
        this.#deps.datagramBuilder.sendControlFrame(
          link,
          true,
          frameBytes,
          lifecycle.uidHigh,
          lifecycle.uidLow,
          1,
          way,
          token === undefined ? undefined : new ByteWriter(4).u32be(token).finish(),
        );
        return;
      }
      case 'test-way':
        link.rttProber.probe(this.#deps.preciseMs());
        return;
      case 'test-fragments':
        this.#sendUdpProbe(link, false, action.frameBytes, FRAGMENTATION_PROBE_MARKER);
        return;
      case 'send-test':
        this.#sendUdpProbe(link, action.df, action.frameBytes, 0);
        return;
      case 'control':
        this.#deps.onEvent({ type: 'control', connId, subTag: action.subTag, data: action.data });
        return;
      case 'established':
        link.rttProber.start(nowMs);
        this.#qualityMonitor.handleEstablished(link, nowMs);
        this.#deps.onEvent({ ...action, connId });
        return;
      case 'moved':
      case 'seen':
        this.#deps.onEvent({ ...action, connId });
        return;
      case 'held':
        this.#qualityMonitor.handleLinkDown(link, nowMs);
        this.#deps.onEvent({ type: 'held', connId, reason: action.reason });
        return;
      case 'attributes':
        this.#gsoFallback.handleMtuChange(link);
        this.#deps.log.debug('path MTU updated', {
          peer: formatPeerName(link.remotePeer),
          connId,
          mtu: action.attributes['mtu'],
        });
        this.#deps.onEvent({ ...action, connId });
        return;
      case 'failed':
        this.#fail(link, action.code, action.reason);
    }
  }

  /** Sends an MTU or fragmentation probe. It uses UDP even while frames travel over TCP. */
  #sendUdpProbe(link: Link, df: boolean, frameBytes: number, marker: number): void {
    const { udpPath } = link.lifecycle;
    if (udpPath !== null)
      this.#deps.datagramBuilder.sendControlFrame(link, df, frameBytes, marker, 0, 1, udpPath);
  }

  #fail(link: Link, code: string, reason: string): void {
    this.#detach(link);
    this.#deps.onEvent({ type: 'failed', connId: link.connId, code, reason });
  }

  #detach(link: Link): void {
    this.#deps.onLinksChange();
    link.isActive = false;
    this.#deps.datagramBuilder.discard(link);
    this.#deps.routes.removeLink(link);
  }
}
