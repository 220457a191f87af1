/**
 * State machine for one connection's kernel fast path. The path is used while heartbeats arrive in
 * both directions.
 *
 *   prepared ──confirm──▶ probing ◀────"silent", or no heartbeats────┐
 *                            └──"heard" and a heartbeat received──▶ in use
 *
 * The heartbeats also measure the path MTU (vxlan-mtu-prober.ts).
 * Source: spec/weave-net-2/wire-protocol.md 11.2.
 *
 * Weave Net 3 peers send heartbeats only while there is traffic, so an idle path has no overhead.
 * The state machine detects two kinds of failure:
 * - Frames are sent but nothing is received. This host probes the peer with minimum-size
 *   heartbeats. If there is no reply, both ends probe their user-space (sleeve) links, and the
 *   VXLAN path is taken out of use.
 * - Frames arrive but heartbeats do not. The path MTU may have dropped, so the sleeve link measures
 *   it again. It is also possible that the remote router has stalled while its kernel keeps
 *   forwarding. To rule that out, this host contacts the remote router over TCP, and stops using
 *   the path only if the router responds.
 */

import type { Ip } from '../../lib/core/ip.ts';
import {
  COUNTER_POLL_INTERVAL_MS,
  FastPathLivenessMonitor,
  MAX_ROUND_TRIP_MS,
} from './fast-path-liveness-monitor.ts';
import { FastPathControlMessageType, LIVENESS_PROBE_FRAME_BYTES } from './heartbeat-frame.ts';
import { VxlanMtuProber } from './vxlan-mtu-prober.ts';

const FIRST_WAITS_MS = [50, 100, 200];
const PROBE_MS = 500;
/**
 * After this many unacknowledged heartbeats, the interval between heartbeats increases to
 * BACKOFF_MS. By then, a firewall is probably blocking the VXLAN port.
 */
const TRIES_BEFORE_BACKOFF = 60;
const BACKOFF_MS = 30_000;
/** Heartbeat interval while frames are flowing. */
const HEARTBEAT_MS = 500;
/**
 * Maximum expected time between heartbeats from a peer that is sending traffic. After this time,
 * the next heartbeat is overdue. The value allows for each host to be up to one counter polling
 * interval late.
 */
const DUE_MS = HEARTBEAT_MS + 2 * COUNTER_POLL_INTERVAL_MS;
/** Interval between requests for an overdue heartbeat. */
const OVERDUE_RETRY_MS = 300;
const V3_SILENT_MS = 5_000;
/**
 * Number of times that each liveness probe or reply is sent. The duplicates keep a path up even
 * with 33% packet loss.
 */
const COPIES = 3;
/** Heartbeat timeout for legacy peers, matching the timeout in Weave Net 2. */
const LEGACY_SILENT_MS = 60_000;
/**
 * Interval between heartbeats and path MTU checks for a legacy peer. Legacy peers do not report
 * missed heartbeats.
 */
const LEGACY_HEARTBEAT_MS = 10_000;
/**
 * After the peer confirms over TCP that it is running, its heartbeat must arrive within this time.
 * Otherwise the path is taken out of use.
 */
const ALIVE_GRACE_MS = 500;

export type VxlanTunnelState = 'prepared' | 'probing' | 'in-use';

export type VxlanTunnelAction =
  | { readonly type: 'send-heartbeat'; readonly frameBytes: number }
  | { readonly type: 'control'; readonly subTag: number; readonly data: Uint8Array }
  /**
   * Requests a reachability and path MTU check on the user-space (sleeve) link to the same peer.
   */
  | { readonly type: 'report-suspect' }
  /** Accepts frames from this address, including relayed frames if `relays` is true. */
  | { readonly type: 'admit'; readonly remoteIp: Ip; readonly relays: boolean }
  /** Starts sending frames of up to `maxFrameBytes` to this address. */
  | { readonly type: 'use'; readonly remoteIp: Ip; readonly maxFrameBytes: number }
  /** Stops sending frames over the path. */
  | { readonly type: 'leave'; readonly reason: string };

export interface VxlanTunnelStateMachineOptions {
  /** Remote address of the TCP connection. */
  readonly remoteIp: Ip;
  /** Largest frame that fits the underlay MTU, including the Ethernet header. */
  readonly maxFrameBytes: number;
}

/** The state of the heartbeats from the peer, with the timers that can run in each state. */
type InboundHeartbeatState =
  | {
      readonly name: 'missing';
      /** The time at which the path is taken out of use unless a heartbeat arrives first. */
      leaveAtMs: number | null;
    }
  | {
      readonly name: 'arriving';
      readonly lastReceivedMs: number;
      /** Size of the last heartbeat. A later heartbeat is acknowledged only if it is larger. */
      readonly lastBytes: number;
      /** The time of the next request for an overdue heartbeat. */
      requestAtMs: number | null;
      /** Deadline for the next heartbeat, after which the peer is considered silent. */
      silentAtMs: number | null;
    };

export class VxlanTunnelStateMachine {
  readonly #mtuProber: VxlanMtuProber;
  readonly #livenessMonitor = new FastPathLivenessMonitor();
  #state: VxlanTunnelState = 'prepared';
  #inboundHeartbeats: InboundHeartbeatState = { name: 'missing', leaveAtMs: null };
  #remoteIp: Ip;
  #isV3Peer = false;
  /** The time of the next outgoing heartbeat. This timer runs in both `probing` and `in-use`. */
  #heartbeatAtMs: number | null = null;
  /** Number of heartbeats sent in the `probing` state since probing last restarted. */
  #heartbeatAttempts = 0;
  #lastHeartbeatSentMs = Number.NEGATIVE_INFINITY;
  #lastProbeMs = Number.NEGATIVE_INFINITY;
  #echoSentMs = 0;
  /** The time until which the peer's heartbeats are ignored, so that neither end uses the path. */
  #suspendedUntilMs = Number.NEGATIVE_INFINITY;
  /** Whether frames were sent since the previous poll. */
  #isSending = false;
  /**
   * Actions waiting to be returned by `pollAction`. The caller empties the queue after every event.
   */
  readonly #actions: VxlanTunnelAction[] = [];

  constructor({ remoteIp, maxFrameBytes }: VxlanTunnelStateMachineOptions) {
    this.#remoteIp = remoteIp;
    this.#mtuProber = new VxlanMtuProber(maxFrameBytes);
  }

  get state(): VxlanTunnelState {
    return this.#state;
  }

  get remoteIp(): Ip {
    return this.#remoteIp;
  }

  confirm(nowMs: number): void {
    if (this.#state !== 'prepared') return;
    this.#state = 'probing';
    this.#heartbeatAtMs = nowMs;
  }

  /** Updates the maximum frame size after a path MTU change. */
  setMaxFrameBytes(frameBytes: number, nowMs: number): void {
    if (frameBytes === this.#mtuProber.maxFrameBytes) return;
    // Weave Net 2 acknowledges only the first heartbeat, so it will never confirm a new frame size.
    // For such a peer, use the new size without confirmation.
    const needsAck = this.#isV3Peer || this.#state !== 'in-use';
    if (this.#mtuProber.setMaxFrameBytes(frameBytes, needsAck)) {
      // Send a heartbeat now, because the previous heartbeat was probably too large to arrive.
      this.#heartbeatAtMs = nowMs;
      this.#tryUsePath(nowMs);
    } else if (this.#state === 'in-use') {
      this.#mtuProber.scheduleRetry(nowMs);
    }
  }

  /**
   * Updates the liveness state. Call this after each poll of the kernel's counters, before
   * `handleHeartbeat`.
   */
  handleFrames(hasSent: boolean, hasReceived: boolean, nowMs: number): void {
    this.#isSending = hasSent;
    if (this.#state !== 'in-use' || !this.#isV3Peer) return;
    const isFirst = !this.#livenessMonitor.isProbing;
    this.#livenessMonitor.handleFrames(hasSent, hasReceived, nowMs);
    if (this.#stopUsingIfDead(nowMs)) return;
    // Send either a full-size heartbeat or a short liveness probe, but not both. The peer's eBPF
    // program records only the latest heartbeat, so the second would overwrite the first. A
    // full-size heartbeat also serves as a probe.
    if (hasSent && nowMs >= this.#lastHeartbeatSentMs + HEARTBEAT_MS) {
      this.#heartbeatAtMs = nowMs;
      this.#lastProbeMs = nowMs;
    } else if (
      this.#livenessMonitor.isProbing &&
      nowMs >= this.#lastProbeMs + COUNTER_POLL_INTERVAL_MS / 2
    ) {
      this.#lastProbeMs = nowMs;
      this.#sendLivenessProbe(LIVENESS_PROBE_FRAME_BYTES.question, isFirst ? 1 : COPIES);
    }
    if (hasReceived) this.#checkHeartbeatOverdue(nowMs);
  }

  /**
   * Checks whether the peer's heartbeat is overdue. If so, schedules a request for a heartbeat and
   * sets the deadline for receiving it. Call this when traffic arrives from the peer.
   */
  #checkHeartbeatOverdue(nowMs: number): void {
    const inbound = this.#inboundHeartbeats;
    if (inbound.name === 'missing' || nowMs < inbound.lastReceivedMs + DUE_MS) return;
    inbound.requestAtMs ??= nowMs + OVERDUE_RETRY_MS;
    inbound.silentAtMs ??= nowMs + V3_SILENT_MS - DUE_MS;
  }

  /** Handles a valid heartbeat of `frameBytes` bytes from the peer. */
  handleHeartbeat(remoteIp: Ip, frameBytes: number, isV3Peer: boolean, nowMs: number): void {
    if (this.#state === 'prepared' || nowMs < this.#suspendedUntilMs) return;
    this.#isV3Peer = isV3Peer;
    if (isV3Peer && this.#handleLivenessProbe(frameBytes, nowMs)) return;
    const previous = this.#inboundHeartbeats;
    const hasMoved = remoteIp !== this.#remoteIp;
    if (previous.name === 'missing' || hasMoved) {
      // Accept relayed VXLAN frames only from Weave Net 2 peers. Weave Net 3 peers relay frames in
      // user space instead.
      this.#actions.push({ type: 'admit', remoteIp, relays: !isV3Peer });
    }
    this.#remoteIp = remoteIp;
    if (previous.name === 'missing') {
      // Keep an acknowledged size, because the peer would not acknowledge it again.
      if (this.#heartbeatAttempts > TRIES_BEFORE_BACKOFF && this.#mtuProber.ackedFrameBytes === 0) {
        this.#restartProbing(nowMs);
      }
      // Send a heartbeat in return, because the peer may be waiting for it.
      this.#heartbeatAtMs ??= nowMs;
    }
    if (previous.name === 'missing' || frameBytes > previous.lastBytes) {
      const data = Uint8Array.of(frameBytes >> 8, frameBytes & 0xff);
      this.#actions.push({ type: 'control', subTag: FastPathControlMessageType.heard, data });
    }
    // Store the size even if it has decreased. Only a heartbeat that is larger than the stored size
    // is acknowledged, so keeping the old size would prevent the peer from raising its MTU again.
    this.#inboundHeartbeats = {
      name: 'arriving',
      lastReceivedMs: nowMs,
      lastBytes: frameBytes,
      requestAtMs: null,
      silentAtMs: isV3Peer ? null : nowMs + LEGACY_SILENT_MS,
    };
    if (hasMoved || this.#state === 'probing') this.#tryUsePath(nowMs);
  }

  /**
   * Stops using the VXLAN path and restarts probing in both directions. Does nothing if the
   * neighbour runs Weave Net 2.
   */
  giveUp(reason: string, nowMs: number): void {
    if (this.#state !== 'in-use' || !this.#isV3Peer) return;
    this.#reportSilence();
    this.#restartProbing(nowMs);
    this.#stopUsingPath(reason);
  }

  /** Stops using the path for a while, even though its heartbeats arrive. */
  suspend(durationMs: number, nowMs: number): void {
    this.#suspendedUntilMs = nowMs + durationMs;
    this.giveUp('heartbeats arrive, but other frames do not', nowMs);
    this.#heartbeatAtMs = this.#suspendedUntilMs;
  }

  /** Handles a control message from the peer. The payload is untrusted. */
  handleControl(subTag: number, data: Uint8Array, nowMs: number): void {
    if (this.#state === 'prepared') return;
    switch (subTag) {
      case FastPathControlMessageType.heard:
        if (this.#mtuProber.handleAck(data)) this.#tryUsePath(nowMs);
        return;
      case FastPathControlMessageType.silent:
        this.#restartProbing(nowMs);
        this.#forgetHeartbeats();
        this.#sendControl(FastPathControlMessageType.alive);
        this.#stopUsingPath('the peer is not receiving heartbeats from this host');
        return;
      case FastPathControlMessageType.overdue:
        this.#heartbeatAtMs = nowMs;
        this.#actions.push({ type: 'report-suspect' });
        return;
      case FastPathControlMessageType.unanswered:
        // Recheck the path, but do not send a heartbeat. The peer's eBPF map keeps only the latest
        // heartbeat, so a new one could overwrite the probe reply that the peer is waiting for.
        this.#actions.push({ type: 'report-suspect' });
        return;
      case FastPathControlMessageType.alive:
        // A peer that sends `alive` has discarded the heartbeats that it had received, and needs a
        // new one. If TCP delayed the message, this host may already consider the path working
        // again, and would not otherwise send a heartbeat while the path is idle.
        if (this.#inboundHeartbeats.name === 'arriving') this.#heartbeatAtMs ??= nowMs;
        else this.#inboundHeartbeats.leaveAtMs ??= nowMs + ALIVE_GRACE_MS;
        return;
      case FastPathControlMessageType.echo:
        this.#sendControl(FastPathControlMessageType.echoed);
        return;
      case FastPathControlMessageType.echoed:
        this.#livenessMonitor.roundTripMs = Math.min(nowMs - this.#echoSentMs, MAX_ROUND_TRIP_MS);
    }
  }

  nextTimeoutMs(): number {
    if (this.#state === 'prepared') return Infinity;
    return Math.min(
      this.#heartbeatAtMs ?? Infinity,
      this.#mtuProber.retryMaxSizeAtMs ?? Infinity,
      nextInboundTimeoutMs(this.#inboundHeartbeats),
      this.#livenessMonitor.deadlineMs ?? Infinity,
    );
  }

  /** Runs the expired timers. Pass all received heartbeats to `handleHeartbeat` first. */
  handleTimeout(nowMs: number): void {
    if (this.#state === 'prepared') return;
    if (this.#livenessMonitor.handleTimeout(nowMs)) {
      this.#actions.push({ type: 'report-suspect' });
      // Ask the peer to recheck the path MTU. Its replies may be lost because the MTU towards this
      // host has dropped, and only the peer can test that direction.
      this.#sendControl(FastPathControlMessageType.unanswered);
    }
    this.#stopUsingIfDead(nowMs);
    this.#handleInboundTimeout(nowMs);
    if (this.#mtuProber.takeRetry(nowMs)) {
      this.#actions.push({ type: 'send-heartbeat', frameBytes: this.#mtuProber.maxFrameBytes });
    }
    if (this.#heartbeatAtMs !== null && nowMs >= this.#heartbeatAtMs) this.#sendHeartbeat(nowMs);
  }

  pollAction(): VxlanTunnelAction | null {
    return this.#actions.shift() ?? null;
  }

  #handleInboundTimeout(nowMs: number): void {
    const inbound = this.#inboundHeartbeats;
    if (inbound.name === 'missing') {
      if (nowMs < (inbound.leaveAtMs ?? Infinity)) return;
      inbound.leaveAtMs = null;
      this.#stopUsingSilentPath(nowMs);
    } else if (nowMs >= (inbound.silentAtMs ?? Infinity)) {
      this.#reportSilence();
      if (!this.#isV3Peer) this.#stopUsingSilentPath(nowMs);
    } else if (nowMs >= (inbound.requestAtMs ?? Infinity)) {
      inbound.requestAtMs = nowMs + OVERDUE_RETRY_MS;
      this.#sendControl(FastPathControlMessageType.overdue);
    }
  }

  #stopUsingIfDead(nowMs: number): boolean {
    const { isDead } = this.#livenessMonitor;
    if (isDead) this.giveUp('no reply from the peer', nowMs);
    return isDead;
  }

  /**
   * Handles liveness probes and their replies, which are sent as very short heartbeats. Returns
   * true if the frame was a probe or reply, or false if it was a full-size heartbeat.
   *
   * This host does not reply to probes while it is sending data frames, because those frames
   * already show that the path works.
   */
  #handleLivenessProbe(frameBytes: number, nowMs: number): boolean {
    if (frameBytes === LIVENESS_PROBE_FRAME_BYTES.question) this.#checkHeartbeatOverdue(nowMs);
    if (frameBytes === LIVENESS_PROBE_FRAME_BYTES.answer) this.#livenessMonitor.handleReply();
    else if (this.#state === 'in-use' && !this.#isSending) {
      this.#sendLivenessProbe(LIVENESS_PROBE_FRAME_BYTES.answer, COPIES);
    }
    return frameBytes <= LIVENESS_PROBE_FRAME_BYTES.question;
  }

  #sendLivenessProbe(frameBytes: number, copies: number): void {
    for (let i = 0; i < copies; i++) this.#actions.push({ type: 'send-heartbeat', frameBytes });
  }

  #sendControl(subTag: number): void {
    this.#actions.push({ type: 'control', subTag, data: new Uint8Array(0) });
  }

  #reportSilence(): void {
    this.#forgetHeartbeats();
    this.#sendControl(FastPathControlMessageType.silent);
  }

  #forgetHeartbeats(): void {
    if (this.#inboundHeartbeats.name === 'arriving')
      this.#inboundHeartbeats = { name: 'missing', leaveAtMs: null };
  }

  /** Restarts probing with full-size heartbeats. */
  #restartProbing(nowMs: number): void {
    this.#mtuProber.restart();
    this.#heartbeatAttempts = 0;
    this.#heartbeatAtMs = nowMs;
  }

  #sendHeartbeat(nowMs: number): void {
    const frameBytes = this.#mtuProber.chooseHeartbeatBytes(this.#heartbeatAttempts);
    this.#actions.push({ type: 'send-heartbeat', frameBytes });
    this.#lastHeartbeatSentMs = nowMs;
    if (this.#state !== 'in-use') {
      const probeMs = this.#heartbeatAttempts < TRIES_BEFORE_BACKOFF ? PROBE_MS : BACKOFF_MS;
      this.#heartbeatAtMs = nowMs + (FIRST_WAITS_MS[this.#heartbeatAttempts] ?? probeMs);
      this.#heartbeatAttempts += 1;
      // A peer that already uses an idle path sends one heartbeat per request, which may be lost.
      if (this.#isV3Peer && this.#mtuProber.ackedFrameBytes > 0) {
        this.#sendControl(FastPathControlMessageType.alive);
      }
    } else if (this.#isV3Peer) this.#heartbeatAtMs = null;
    else {
      this.#heartbeatAtMs = nowMs + LEGACY_HEARTBEAT_MS;
      this.#actions.push({ type: 'report-suspect' });
    }
  }

  /** Starts using the path if it works, or updates the address and size of a path in use. */
  #tryUsePath(nowMs: number): void {
    if (this.#mtuProber.ackedFrameBytes === 0) return;
    if (this.#state === 'probing' && this.#inboundHeartbeats.name === 'missing') return;
    this.#state = 'in-use';
    this.#mtuProber.resetBackoff(nowMs);
    this.#echoSentMs = nowMs;
    if (this.#isV3Peer) this.#sendControl(FastPathControlMessageType.echo);
    const { remoteIp } = this;
    this.#actions.push({ type: 'use', remoteIp, maxFrameBytes: this.#mtuProber.ackedFrameBytes });
  }

  #stopUsingSilentPath(nowMs: number): void {
    this.#heartbeatAtMs ??= nowMs;
    const seconds = (this.#isV3Peer ? V3_SILENT_MS : LEGACY_SILENT_MS) / 1000;
    this.#stopUsingPath(`no heartbeat for ${seconds} s`);
  }

  #stopUsingPath(reason: string): void {
    this.#livenessMonitor.handleReply();
    if (this.#state !== 'in-use') return;
    this.#state = 'probing';
    this.#actions.push({ type: 'leave', reason });
  }
}

function nextInboundTimeoutMs(inbound: InboundHeartbeatState): number {
  if (inbound.name === 'missing') return inbound.leaveAtMs ?? Infinity;
  return Math.min(inbound.requestAtMs ?? Infinity, inbound.silentAtMs ?? Infinity);
}
