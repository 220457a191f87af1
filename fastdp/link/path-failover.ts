/**
 * Finds a way to a neighbour that works in both directions, and notices when it no longer does. All
 * addresses of the neighbour are candidates, in both families.
 *
 *   question  ──▶  on each way, until one works
 *   answer    ◀──  to where the question came from: this way works in both directions
 *   heartbeat ──▶  it is in use, and the other end takes it, too
 *
 * While frames flow, a neighbour that is silent for a moment is asked, and given up within a second
 * or so; then all ways are tried again, while frames take a relay. Without frames there is a
 * question from time to time, which also keeps the ports of translating routers open. Its answer
 * may take seconds: a link that is given up costs every host of the network new routes.
 */
import type { Timeout } from '../../core/clock.js';
import { type Endpoint, ipBytes, ipFromBytes } from '../../core/ip.js';
import type { SocketAddress, Way } from '../../core/socket-address.js';
import {
  type Contact,
  type ContactAction,
  ContactFrame,
  type ContactOptions,
  ControlTag,
  explainSilence,
  WATCH_MS,
} from './contact-interface.js';

/**
 * Pauses between the first questions. The first one often arrives before the other end has accepted
 * the connection, and is dropped.
 */
const FIRST_WAITS_MS = [40, 80, 160];
const ROUND_MS = 500;
/** To a neighbour that has not answered for long. */
const MAX_ROUND_MS = 5_000;
const MAX_OPTIONAL_ROUND_MS = 30_000;
const ROUNDS_BEFORE_REST = 60;
/** Rounds in which only the address of the TCP connection is tried. */
const ROUNDS_ALONE = 3;
/**
 * If the first question in silence has no answer, so many follow at a time: on a path that loses
 * half of them, one of thirty still gets through.
 */
const QUESTIONS = 3;
const REPEAT_MS = 50;
/** So long the questions may remain without an answer, or twice as long as answers take. */
const SILENT_MS = 750;
/**
 * Frames at fewer looks in a row are no stream, and their end is not worth a question. Optional
 * links ask after any frame: their flows should take the other path before TCP backs off.
 */
const STREAM_LOOKS = 3;
const MAX_PATIENCE_MS = 5_000;
/** While no frames depend on the answer: a radio has to wake up, or a machine is being moved. */
const IDLE_PATIENCE_MS = 10_000;
const IDLE_REPEAT_MS = 1_000;
/**
 * Most translating routers forget a port from which nothing has left for 30 s. The leading end asks
 * if it has heard or sent nothing between two looks, and the other one answers.
 */
const QUIET_MS = 25_000;
const FOLLOWER_QUIET_MS = 40_000;
/** A way that fails again within this time has to prove itself for longer each time. */
const UNSTEADY_MS = 60_000;
const MAX_PROOFS = 32;
/** For so long this end keeps its way, though the other one has chosen another. */
const KEEP_MS = 3_000;
/** Between two questions to a port from which only frames come. */
const PORT_MS = 1_000;
const SAME_PORT_MS = 10_000;

export class PathFailover implements Contact {
  readonly #options: ContactOptions;
  readonly #candidates: readonly SocketAddress[];
  #way: Way | null = null;
  #works = false;
  /** When the next question is due; null: not started. */
  #askAtMs: number | null = null;
  /** Since the search began. */
  #rounds = 0;
  /** Rounds that were answered, one after the other, and how many it takes. */
  #proofs = 0;
  #proofsNeeded = 1;
  #isProved = false;
  /** The neighbour doesn't hear us: with the next answer, it is told where we are. */
  #isWanted = false;
  #wantedMs = Number.NEGATIVE_INFINITY;
  #worksSinceMs = Number.NEGATIVE_INFINITY;
  /** When the neighbour was first asked in vain; null: it is heard. */
  #silentSinceMs: number | null = null;
  /** How often, since then. */
  #asked = 0;
  /** The first of these questions has neither been answered nor reported to the neighbour. */
  #isOpen = false;
  /** When an idle link was first asked in vain; null: it is heard. */
  #idleSinceMs: number | null = null;
  #framesSent = 0;
  #framesReceived = 0;
  /** Looks in a row at which frames had left. */
  #busyLooks = 0;
  /** Silence at the next look is suspicious, even if no more frames leave. */
  #expectsMore = false;
  #received = 0;
  #sent = 0;
  #keepUntilMs = 0;
  /** Where the neighbour's questions come from, as it was told. */
  #told: SocketAddress | null = null;
  /** The neighbour gets ours. */
  #isSeen = false;
  #otherPort = 0;
  #askPortAtMs = 0;
  /** Drained after every input, so BOUNDED by what one input yields. */
  readonly #actions: ContactAction[] = [];

  constructor(options: ContactOptions) {
    const { remote, others = [] } = options;
    this.#options = options;
    const known = remote.port === 0 ? [] : [remote];
    this.#candidates = [...known, ...others.filter((other) => !other.equals(remote))];
    if (remote.port !== 0) this.#way = this.#wayTo(remote);
  }

  get way(): Way | null {
    return this.#way;
  }

  get works(): boolean {
    return this.#works;
  }

  get fault(): string {
    return explainSilence(this.#options.remote, this.#way, this.#told !== null, this.#isSeen);
  }

  start(nowMs: number): void {
    this.#ask(nowMs);
  }

  handleFrame(frameBytes: number, from: SocketAddress, nowMs: number): void {
    if (frameBytes === ContactFrame.answer) {
      this.#isOpen = false;
      this.#handleAnswer(from, nowMs);
      return;
    }
    this.#tellSeen(from);
    if (frameBytes === ContactFrame.question) {
      this.#send(ContactFrame.answer, from);
      if (this.#way !== null) return;
      this.#way = this.#wayTo(from);
      this.#ask(nowMs);
      return;
    }
    // The neighbour has had an answer of ours.
    const isKept = this.#options.isLeader === true && nowMs < this.#keepUntilMs;
    if (!this.#works || !isKept) this.#use(from, nowMs);
  }

  /** The neighbour may have got another port where addresses are translated. */
  handleOtherPort(from: SocketAddress, nowMs: number): void {
    if (!this.#works || nowMs < this.#askPortAtMs) return;
    // Translation may use several ports for good; then there is nothing to find out.
    this.#askPortAtMs = nowMs + (from.port === this.#otherPort ? SAME_PORT_MS : PORT_MS);
    this.#otherPort = from.port;
    this.#send(ContactFrame.question, from);
  }

  handleControl(subTag: number, data: Uint8Array, nowMs: number): void {
    if (subTag === ControlTag.wanted && this.#way !== null && nowMs >= this.#wantedMs + REPEAT_MS) {
      this.#wantedMs = nowMs;
      this.#isWanted = true;
      for (let i = 0; i < QUESTIONS; i++) this.#send(ContactFrame.question, this.#way.remote);
      // The neighbour hears these questions, so only this end can notice a one-way fault.
      this.doubt(nowMs);
    }
    if (subTag !== ControlTag.seen || (data.length !== 6 && data.length !== 18)) return;
    this.#isSeen = true;
    const port = ((data.at(-2) as number) << 8) | (data.at(-1) as number);
    const endpoint = { ip: ipFromBytes(data.subarray(0, -2)), port };
    this.#actions.push({ type: 'seen', endpoint });
  }

  watch(nowMs: number): void {
    const { framesSent, framesReceived } = this.#options.traffic;
    const isSending = framesSent !== this.#framesSent;
    const isReceiving = framesReceived !== this.#framesReceived;
    this.#framesSent = framesSent;
    this.#framesReceived = framesReceived;
    this.#busyLooks = isSending ? this.#busyLooks + 1 : 0;
    const isStream = this.#busyLooks >= STREAM_LOOKS || this.#options.isOptional === true;
    const expectedMore = this.#expectsMore;
    // A stream may consist of answers, so both ends notice its end at the same time. And a probe of
    // the neighbour is no answer to our frames.
    this.#expectsMore = isSending && (isStream || !isReceiving);
    if (!this.#works || this.#hears(nowMs) || this.#silentSinceMs !== null) return;
    if (isSending || expectedMore) this.#doubt(nowMs);
  }

  doubt(nowMs: number): void {
    this.#hears(nowMs);
    if (this.#works && this.#silentSinceMs === null) this.#doubt(nowMs);
  }

  nextTimeout(): Timeout | null {
    return this.#askAtMs === null ? null : { atMs: this.#askAtMs, reason: 'question' };
  }

  handleTimeout(nowMs: number): void {
    if (this.#askAtMs === null || nowMs < this.#askAtMs) return;
    const { datagramsSent } = this.#options.traffic;
    const isMute = datagramsSent === this.#sent;
    this.#sent = datagramsSent;
    if (!this.#works) this.#ask(nowMs);
    else if (!this.#hears(nowMs)) this.#askAgain(nowMs);
    else if (isMute) {
      this.#send(ContactFrame.question, (this.#way as Way).remote);
      this.#askAtMs = nowMs + this.#quietMs;
    }
  }

  pollAction(): ContactAction | null {
    return this.#actions.shift() ?? null;
  }

  get #quietMs(): number {
    return this.#options.isLeader === true ? QUIET_MS : FOLLOWER_QUIET_MS;
  }

  /** Whether any datagram has arrived since the last call. */
  #hears(nowMs: number): boolean {
    const { datagramsReceived } = this.#options.traffic;
    if (datagramsReceived === this.#received) return false;
    this.#received = datagramsReceived;
    // Other datagrams don't show that ours arrive.
    if (this.#isOpen) this.#reportSilence();
    // A question has just left. Otherwise it may be a while since anything has.
    const isAsked = this.#silentSinceMs !== null || this.#idleSinceMs !== null;
    const isSure = isAsked || this.#options.isLeader !== true;
    this.#silentSinceMs = null;
    this.#idleSinceMs = null;
    this.#askAtMs = nowMs + (isSure ? this.#quietMs : this.#quietMs / 2);
    return true;
  }

  #askAgain(nowMs: number): void {
    this.#idleSinceMs ??= nowMs;
    const isPatient = nowMs < this.#idleSinceMs + IDLE_PATIENCE_MS;
    if (this.#silentSinceMs !== null || !isPatient) {
      this.#doubt(nowMs);
      return;
    }
    this.#send(ContactFrame.question, (this.#way as Way).remote);
    this.#askAtMs = nowMs + IDLE_REPEAT_MS;
  }

  /** The neighbour is silent, though it should have said something. */
  #doubt(nowMs: number): void {
    const answerMs = this.#options.roundTripMs?.() ?? MAX_PATIENCE_MS;
    const patienceMs = Math.min(Math.max(SILENT_MS, 2 * answerMs), MAX_PATIENCE_MS);
    if (this.#silentSinceMs === null) this.#asked = 0;
    this.#silentSinceMs ??= nowMs;
    if (nowMs >= this.#silentSinceMs + patienceMs) {
      this.#giveUp(nowMs);
      return;
    }
    const isFirst = this.#asked === 0;
    this.#askAtMs = nowMs + (isFirst ? Math.max(WATCH_MS, patienceMs / 2) : REPEAT_MS);
    const { remote } = this.#way as Way;
    for (let i = 0; i < (isFirst ? 1 : QUESTIONS); i++) this.#send(ContactFrame.question, remote);
    this.#asked += 1;
    if (isFirst) this.#isOpen = true;
    else if (this.#asked === 2) this.#reportSilence();
  }

  #reportSilence(): void {
    this.#isOpen = false;
    const data = new Uint8Array(0);
    this.#actions.push({ type: 'control', subTag: ControlTag.wanted, data });
  }

  #giveUp(nowMs: number): void {
    const isUnsteady = nowMs < this.#worksSinceMs + UNSTEADY_MS;
    this.#proofsNeeded = isUnsteady ? Math.min(2 * this.#proofsNeeded, MAX_PROOFS) : 1;
    this.#works = false;
    this.#silentSinceMs = null;
    this.#idleSinceMs = null;
    this.#told = null;
    this.#isSeen = false;
    this.#rounds = ROUNDS_ALONE;
    this.#proofs = 0;
    this.#ask(nowMs);
  }

  #ask(nowMs: number): void {
    if (!this.#isProved) this.#proofs = 0;
    this.#isProved = false;
    const isAlone = this.#options.isDirect !== true && this.#rounds < ROUNDS_ALONE;
    const remotes = new Set(this.#way === null ? [] : [this.#way.remote]);
    if (!isAlone) for (const candidate of this.#candidates) remotes.add(candidate);
    for (const remote of remotes) this.#send(ContactFrame.question, remote);
    const restMs = this.#options.isOptional === true ? MAX_OPTIONAL_ROUND_MS : MAX_ROUND_MS;
    const roundMs = this.#rounds < ROUNDS_BEFORE_REST ? ROUND_MS : restMs;
    this.#askAtMs = nowMs + (FIRST_WAITS_MS[this.#rounds] ?? roundMs);
    this.#rounds += 1;
  }

  #handleAnswer(from: SocketAddress, nowMs: number): void {
    if (this.#works) {
      // Of the port from which frames come.
      const isPort = from.port === this.#otherPort && this.#way?.remote.hasSameIp(from) === true;
      const hasMoved = isPort && this.#way?.remote.port !== from.port;
      if (hasMoved) this.#tellSeen(from);
      if (hasMoved || this.#isWanted) this.#choose(from, nowMs);
      return;
    }
    if (this.#isProved) return;
    this.#isProved = true;
    this.#proofs += 1;
    if (this.#proofs >= this.#proofsNeeded) this.#choose(from, nowMs);
  }

  #choose(from: SocketAddress, nowMs: number): void {
    this.#isWanted = false;
    this.#use(from, nowMs);
    this.#keepUntilMs = nowMs + KEEP_MS;
    // The question about this port has an answer, and the next port may come at any time.
    this.#askPortAtMs = Math.min(this.#askPortAtMs, nowMs + PORT_MS);
    this.#send(ContactFrame.heartbeat, from);
  }

  #use(remote: SocketAddress, nowMs: number): void {
    if (this.#way?.remote.equals(remote) !== true) this.#way = this.#wayTo(remote);
    if (this.#works) return;
    this.#works = true;
    this.#worksSinceMs = nowMs;
    this.#askAtMs = nowMs + this.#quietMs;
  }

  #tellSeen(from: SocketAddress): void {
    if (this.#told?.equals(from) === true) return;
    // Both ends try all ways at first; later only that in use counts.
    if (this.#told !== null && !this.#works) return;
    this.#told = from;
    this.#actions.push({ type: 'control', subTag: ControlTag.seen, data: seenData(from) });
  }

  #send(frameBytes: ContactFrame, remote: SocketAddress): void {
    this.#actions.push({ type: 'send-contact', frameBytes, way: this.#wayTo(remote) });
  }

  #wayTo(remote: SocketAddress): Way {
    if (this.#way?.remote.equals(remote) === true) return this.#way;
    const { source } = this.#options;
    return { remote, source: source?.family === remote.family ? source : null };
  }
}

const seenData = ({ ip, port }: Endpoint): Uint8Array =>
  Uint8Array.of(...ipBytes(ip), port >>> 8, port & 0xff);
