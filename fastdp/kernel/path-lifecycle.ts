/**
 * One connection's path through the kernel: it is used while each end hears the other.
 *
 *   prepared ──confirm──▶ probing ◀───"silent", no heartbeats───┐
 *                            └──"heard", and we hear them──▶ in use
 *
 * Heartbeats are as long as the longest frame that is to pass, with the don't-fragment bit. While
 * nobody answers, shorter ones are tried, too. Source: docs/reference/wire-protocol.md 11.2.
 *
 * Between routers of ours, heartbeats follow the frames: an idle path costs nothing. While frames
 * flow, two things are watched:
 *
 *   frames leave, nothing comes   Short heartbeats ask the other end. If it doesn't answer, sleeve
 *                                 tests its link at both ends, and the path is left.
 *   frames come, no heartbeat     The path may have become narrower: sleeve finds out what passes
 *                                 (`setLongest`). Or the other router stands still while its kernel
 *                                 goes on. So the path is left only if it answers over TCP.
 */
import { earliest, type Timeout } from '../../core/clock.js';
import type { Ip } from '../../core/ip.js';
import { AnswerWatch, LOOK_MS, MAX_ROUND_TRIP_MS } from './answer-watch.js';
import { HeartbeatTag, SHORT_HEARTBEAT } from './heartbeat-frame.js';

const FIRST_WAITS_MS = [50, 100, 200];
const PROBE_MS = 500;
/** A port that has been closed for so many tries will mostly stay so. */
const TRIES_BEFORE_REST = 60;
const REST_MS = 30_000;
/** While frames flow. */
const HEARTBEAT_MS = 500;
/** A heartbeat is due with the next frame then, whenever the two ends look. */
const DUE_MS = HEARTBEAT_MS + 2 * LOOK_MS;
/** From then on until the other end is asked, again and again, and until it counts as silent. */
const ASK_MS = 300;
const OURS_SILENT_MS = 5_000;
/** Of questions and answers, so that a path that loses a third of them stays. */
const COPIES = 3;
/** The original sends a heartbeat every ten seconds, and gives up after 60. */
const ORIGINAL_SILENT_MS = 60_000;
/** So often an original gets one, and the way there is tested: it doesn't tell what it misses. */
const ORIGINAL_HEARTBEAT_MS = 10_000;
/** For the heartbeat that the other end sends together with `alive`. */
const LAST_CHANCE_MS = 500;
/** Heartbeats without an answer before shorter ones are tried. */
const TRIES_PER_SIZE = 3;
/** Ethernet header and the MTU of most overlays; and the least that IPv6 asks for. */
const SHORTER_FRAMES = [1376 + 14, 1280 + 14];
/** How often a path that takes only shorter frames is tried with full ones. */
const RETRY_FULL_MS = 5 * 60_000;

export type PathState = 'prepared' | 'probing' | 'in-use';

export type PathAction =
  | { readonly type: 'send-heartbeat'; readonly frameBytes: number }
  | { readonly type: 'control'; readonly subTag: number; readonly data: Uint8Array }
  /** It is to be found out what passes. */
  | { readonly type: 'doubt' }
  /** The other end is heard from this address: its frames may come in, and those it relays. */
  | { readonly type: 'admit'; readonly remoteIp: Ip; readonly relays: boolean }
  /** Frames of up to this length go there from now on. */
  | { readonly type: 'use'; readonly remoteIp: Ip; readonly maxFrameBytes: number }
  /** No frame goes there from now on. */
  | { readonly type: 'leave'; readonly reason: string };

export interface PathOptions {
  /** The other end of the TCP connection. */
  readonly remoteIp: Ip;
  /** What fits the underlay, Ethernet header included. */
  readonly maxFrameBytes: number;
}

export class PathLifecycle {
  #fullBytes: number;
  #remoteIp: Ip;
  #state: PathState = 'prepared';
  #heartbeatAtMs: number | null = null;
  #retryFullAtMs: number | null = null;
  #askAtMs: number | null = null;
  /** When the other end counts as silent, unless a heartbeat arrives before. */
  #silentAtMs: number | null = null;
  readonly #answers = new AnswerWatch();
  #echoSentMs = 0;
  /** Frames have left since the look before. */
  #isSending = false;
  /** Of the last long heartbeat in each direction, and the last question. */
  #sentMs = Number.NEGATIVE_INFINITY;
  #heardMs = Number.NEGATIVE_INFINITY;
  #askedMs = Number.NEGATIVE_INFINITY;
  #sent = 0;
  /** 0: none yet. */
  #shortestSent = 0;
  /** The longest frame that the other end has told of; 0 while it does not hear us. */
  #heardBytes = 0;
  /** Heartbeats of the other end arrive. */
  #isHeard = false;
  /** When the path is left unless a heartbeat arrives before. */
  #leaveAtMs: number | null = null;
  /** The longest heartbeat received, as told to the other end. */
  #toldBytes = 0;
  #isOurs = false;
  /** Drained after every input, so BOUNDED by what one input yields. */
  readonly #actions: PathAction[] = [];

  constructor({ remoteIp, maxFrameBytes }: PathOptions) {
    this.#remoteIp = remoteIp;
    this.#fullBytes = maxFrameBytes;
  }

  get state(): PathState {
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

  /** The longest frame that passes is another one than was thought. */
  setLongest(frameBytes: number, nowMs: number): void {
    if (frameBytes === this.#fullBytes) return;
    this.#fullBytes = frameBytes;
    if (this.#state === 'prepared') return;
    // The original acknowledges one heartbeat only, so it would never say that longer ones arrive.
    const isBelieved = !this.#isOurs && this.#state === 'in-use';
    if (this.#heardBytes > frameBytes || isBelieved) {
      this.#heardBytes = frameBytes;
      if (this.#state === 'in-use') this.#state = 'probing';
      // The other end has missed one already.
      this.#heartbeatAtMs = nowMs;
      this.#tryUse(nowMs);
    } else if (this.#state === 'in-use') {
      this.#retryFullAtMs = this.#heardBytes < frameBytes ? nowMs : null;
    }
  }

  /** To be called at each look at the kernel's counters, before `handleHeartbeat`. */
  handleFrames(haveLeft: boolean, haveCome: boolean, nowMs: number): void {
    this.#isSending = haveLeft;
    if (this.#state !== 'in-use' || !this.#isOurs) return;
    const isFirst = !this.#answers.isAsking;
    this.#answers.handleFrames(haveLeft, haveCome, nowMs);
    if (this.#leaveIfDead(nowMs)) return;
    // The kernel notes only the last heartbeat, so one kind goes at a time. Long ones ask, too.
    if (haveLeft && nowMs >= this.#sentMs + HEARTBEAT_MS) {
      this.#heartbeatAtMs = nowMs;
      this.#askedMs = nowMs;
    } else if (this.#answers.isAsking && nowMs >= this.#askedMs + LOOK_MS / 2) {
      this.#askedMs = nowMs;
      this.#sendShort(SHORT_HEARTBEAT.question, isFirst ? 1 : COPIES);
    }
    if (haveCome) this.#expectHeartbeat(nowMs);
  }

  /** The other end is sending frames. */
  #expectHeartbeat(nowMs: number): void {
    if (!this.#isHeard || nowMs < this.#heardMs + DUE_MS) return;
    this.#askAtMs ??= nowMs + ASK_MS;
    this.#silentAtMs ??= nowMs + OURS_SILENT_MS - DUE_MS;
  }

  /** A valid heartbeat arrived since the last call. @param frameBytes its length. */
  handleHeartbeat(remoteIp: Ip, frameBytes: number, isOurs: boolean, nowMs: number): void {
    if (this.#state === 'prepared') return;
    this.#isOurs = isOurs;
    if (isOurs && this.#handleShort(frameBytes, nowMs)) return;
    if (!this.#isHeard || remoteIp !== this.#remoteIp) {
      // Routers of ours relay by sleeve.
      this.#actions.push({ type: 'admit', remoteIp, relays: !isOurs });
    }
    const hasMoved = remoteIp !== this.#remoteIp;
    this.#remoteIp = remoteIp;
    if (!this.#isHeard && this.#sent > TRIES_BEFORE_REST) this.#startOver(nowMs);
    // The other end may wait for one.
    if (!this.#isHeard) this.#heartbeatAtMs ??= nowMs;
    if (frameBytes > this.#toldBytes) {
      const data = Uint8Array.of(frameBytes >> 8, frameBytes & 0xff);
      this.#actions.push({ type: 'control', subTag: HeartbeatTag.heard, data });
    }
    // Should they become longer again, the other end wants to hear of it.
    this.#toldBytes = frameBytes;
    this.#isHeard = true;
    this.#heardMs = nowMs;
    this.#silentAtMs = isOurs ? null : nowMs + ORIGINAL_SILENT_MS;
    this.#askAtMs = null;
    this.#leaveAtMs = null;
    if (hasMoved && this.#state === 'in-use') this.#state = 'probing';
    this.#tryUse(nowMs);
  }

  /** Either direction may have failed: both ends have to hear each other again. */
  giveUp(reason: string, nowMs: number): void {
    if (this.#state !== 'in-use' || !this.#isOurs) return;
    this.#tellSilent();
    this.#startOver(nowMs);
    this.#leave(reason);
  }

  /** Any content. */
  handleControl(subTag: number, data: Uint8Array, nowMs: number): void {
    if (this.#state === 'prepared') return;
    if (subTag === HeartbeatTag.silent) {
      this.#startOver(nowMs);
      this.#forgetHeard();
      this.#tell(HeartbeatTag.alive);
      this.#leave('the other end has no answer');
    }
    if (subTag === HeartbeatTag.overdue) {
      this.#heartbeatAtMs = nowMs;
      this.#actions.push({ type: 'doubt' });
    }
    // No heartbeat here: the kernel over there would note it in place of our answers.
    if (subTag === HeartbeatTag.unanswered) this.#actions.push({ type: 'doubt' });
    if (subTag === HeartbeatTag.alive && !this.#isHeard) {
      this.#leaveAtMs = nowMs + LAST_CHANCE_MS;
    }
    if (subTag === HeartbeatTag.echo) this.#tell(HeartbeatTag.echoed);
    if (subTag === HeartbeatTag.echoed) {
      this.#answers.roundTripMs = Math.min(nowMs - this.#echoSentMs, MAX_ROUND_TRIP_MS);
    }
    if (subTag !== HeartbeatTag.heard) return;
    // The original does not say which: the shortest so far passes if any did.
    const told = data.length >= 2 ? ((data[0] as number) << 8) | (data[1] as number) : null;
    const bytes = Math.min(told ?? this.#shortestSent, this.#fullBytes);
    if (bytes === 0 || bytes <= this.#heardBytes) return;
    this.#heardBytes = bytes;
    if (this.#state === 'in-use') this.#state = 'probing';
    this.#tryUse(nowMs);
  }

  nextTimeout(): Timeout | null {
    if (this.#state === 'prepared') return null;
    let next = timeoutAt(this.#heartbeatAtMs, 'kernel-heartbeat');
    next = earliest(next, timeoutAt(this.#retryFullAtMs, 'kernel-path-retry'));
    next = earliest(next, timeoutAt(this.#leaveAtMs, 'kernel-path-left'));
    next = earliest(next, timeoutAt(this.#askAtMs, 'kernel-heartbeat-overdue'));
    next = earliest(next, timeoutAt(this.#answers.deadlineMs, 'kernel-frames-unanswered'));
    return earliest(next, timeoutAt(this.#silentAtMs, 'kernel-path-silence'));
  }

  /** Heartbeats received until now must have been handed in before. */
  handleTimeout(nowMs: number): void {
    if (this.#state === 'prepared') return;
    if (this.#answers.handleTimeout(nowMs)) {
      this.#actions.push({ type: 'doubt' });
      // Its answers may have become too long for the way back, which only that end can test.
      this.#tell(HeartbeatTag.unanswered);
    }
    this.#leaveIfDead(nowMs);
    if (nowMs >= (this.#silentAtMs ?? Infinity)) {
      this.#tellSilent();
      if (!this.#isOurs) this.#leaveSilent(nowMs);
    }
    if (nowMs >= (this.#askAtMs ?? Infinity)) {
      this.#askAtMs = nowMs + ASK_MS;
      this.#tell(HeartbeatTag.overdue);
    }
    if (this.#leaveAtMs !== null && nowMs >= this.#leaveAtMs) this.#leaveSilent(nowMs);
    if (this.#retryFullAtMs !== null && nowMs >= this.#retryFullAtMs) {
      this.#retryFullAtMs = nowMs + RETRY_FULL_MS;
      this.#actions.push({ type: 'send-heartbeat', frameBytes: this.#fullBytes });
    }
    if (this.#heartbeatAtMs !== null && nowMs >= this.#heartbeatAtMs) this.#sendHeartbeat(nowMs);
  }

  pollAction(): PathAction | null {
    return this.#actions.shift() ?? null;
  }

  #leaveIfDead(nowMs: number): boolean {
    const { isDead } = this.#answers;
    if (isDead) this.giveUp('no answer to our frames', nowMs);
    return isDead;
  }

  /** Frames are answer enough. @returns whether it says nothing else. */
  #handleShort(frameBytes: number, nowMs: number): boolean {
    if (frameBytes === SHORT_HEARTBEAT.question) this.#expectHeartbeat(nowMs);
    if (frameBytes === SHORT_HEARTBEAT.answer) this.#answers.handleAnswer();
    else if (this.#state === 'in-use' && !this.#isSending) {
      this.#sendShort(SHORT_HEARTBEAT.answer, COPIES);
    }
    return frameBytes <= SHORT_HEARTBEAT.question;
  }

  #sendShort(frameBytes: number, copies: number): void {
    for (let i = 0; i < copies; i++) this.#actions.push({ type: 'send-heartbeat', frameBytes });
  }

  #tell(subTag: number): void {
    this.#actions.push({ type: 'control', subTag, data: new Uint8Array(0) });
  }

  #tellSilent(): void {
    this.#forgetHeard();
    this.#tell(HeartbeatTag.silent);
  }

  #forgetHeard(): void {
    this.#isHeard = false;
    this.#toldBytes = 0;
    this.#askAtMs = null;
    this.#silentAtMs = null;
  }

  /** From the longest heartbeats on, until the other end says that it hears one. */
  #startOver(nowMs: number): void {
    this.#heardBytes = 0;
    this.#sent = 0;
    this.#shortestSent = 0;
    this.#retryFullAtMs = null;
    this.#heartbeatAtMs = nowMs;
  }

  #sendHeartbeat(nowMs: number): void {
    const sizes = [this.#fullBytes, ...SHORTER_FRAMES.filter((bytes) => bytes < this.#fullBytes)];
    const step = Math.floor(this.#sent / TRIES_PER_SIZE) % sizes.length;
    // One that arrives says that the path still takes frames of this length.
    const frameBytes = this.#heardBytes > 0 ? this.#heardBytes : (sizes[step] as number);
    this.#shortestSent = Math.min(this.#shortestSent || frameBytes, frameBytes);
    this.#actions.push({ type: 'send-heartbeat', frameBytes });
    this.#sentMs = nowMs;
    if (this.#state !== 'in-use') {
      const probeMs = this.#sent < TRIES_BEFORE_REST ? PROBE_MS : REST_MS;
      this.#heartbeatAtMs = nowMs + (FIRST_WAITS_MS[this.#sent] ?? probeMs);
      this.#sent += 1;
    } else if (this.#isOurs) this.#heartbeatAtMs = null;
    else {
      this.#heartbeatAtMs = nowMs + ORIGINAL_HEARTBEAT_MS;
      this.#actions.push({ type: 'doubt' });
    }
  }

  #tryUse(nowMs: number): void {
    if (this.#state !== 'probing' || this.#heardBytes === 0 || !this.#isHeard) return;
    this.#state = 'in-use';
    this.#retryFullAtMs = this.#heardBytes < this.#fullBytes ? nowMs + RETRY_FULL_MS : null;
    this.#echoSentMs = nowMs;
    if (this.#isOurs) this.#tell(HeartbeatTag.echo);
    const { remoteIp } = this;
    this.#actions.push({ type: 'use', remoteIp, maxFrameBytes: this.#heardBytes });
  }

  #leaveSilent(nowMs: number): void {
    this.#leaveAtMs = null;
    this.#heartbeatAtMs ??= nowMs;
    this.#leave(
      `no heartbeat for ${(this.#isOurs ? OURS_SILENT_MS : ORIGINAL_SILENT_MS) / 1000} s`,
    );
  }

  #leave(reason: string): void {
    this.#answers.handleAnswer();
    if (this.#state !== 'in-use') return;
    this.#state = 'probing';
    this.#actions.push({ type: 'leave', reason });
  }
}

function timeoutAt(atMs: number | null, reason: string): Timeout | null {
  return atMs === null ? null : { atMs, reason };
}
