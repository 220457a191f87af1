/**
 * Direct links between hosts that no TCP connection joins, as each is behind a router that
 * translates addresses, or a firewall. Both send to each other at the same moment, so that each
 * router has seen a datagram leave before one comes in:
 *
 *   a key for the pair ─> waiting ─ "go", half a round trip ─> trying ─ both hear each other ─> open
 *                            ▲                                    │ 3 s                          │
 *                            └───────── the next key ─────────────┴── silence: asks for one ─────┘
 *
 * A link is an overlay connection without a session. What others send over TCP goes by unicast
 * gossip, on a channel of its own; `epoch` is that of the key with which the link began:
 *
 *   0 ‖ epoch u8                                                  go
 *   1 ‖ epoch u8 ‖ number u32be ‖ tag u8 ‖ message ‖ MAC 16       of the overlay
 *   2 ‖ epoch u8 ‖ number u32be ‖ newer epoch u8 ‖ MAC 16         opens with that key from now on
 *   3 ‖ epoch u8 ‖ number u32be ‖ 0 ‖ MAC 16                      the link ends
 *
 * The link is not in the topology: nothing changes for others, and broadcasts keep their way.
 */
import { createHmac, hkdfSync, timingSafeEqual } from 'node:crypto';
import { ByteReader, ByteWriter, concatBytes, utf8, wipe } from '../../core/bytes.js';
import { earliest, type Timeout } from '../../core/clock.js';
import { DecodeError } from '../../core/errors.js';
import { type Endpoint, familyOf, type Ip } from '../../core/ip.js';
import type { PeerName } from '../../core/peer-name.js';
import { TokenBucket } from '../../core/rate-limit.js';
import { type AnyChannel, type GossipSender, NO_SENDER } from '../gossip-channel.js';
import { OLD_STYLE_OVERLAY } from '../overlay.js';
import type { OverlaySwitch, OverlaySwitchAction } from '../overlay-switch.js';
import { type Candidate, changesPorts, usable } from './candidates.js';
import type { Paired } from './pair-key-exchange.js';

const DIRECT_CHANNEL = 'direct';
const KIND = { go: 0, control: 1, ready: 2, end: 3 } as const;
const MAC_BYTES = 16;
const HEAD_BYTES = 7;
const SECRETS_INFO = utf8('weave-net 3 direct link');
const SECRET_BYTES = { session: 32, uid: 8, mac: 32 } as const;
/** The other end has not said "go" by then, or it was lost. */
const GO_MS = 1_500;
/** Of the attempts that ever succeed, nearly all do in the first second. */
const TRY_MS = 3_000;
/** The first retry: by then, Linux has forgotten datagrams that came too early. */
const RETRY_MS = 35_000;
/** After so many attempts from the same addresses, the next comes an hour later. */
const MAX_FAILURES = 3;
const REST_MS = 3600_000;
/** Age of a key when the next one is asked for. */
const RENEW_MS = 3 * 60_000;
/** Without frames for so long, a link ends, and nothing keeps the port open. */
const UNUSED_MS = 5 * 60_000;
/** Between two questions for a key. */
const ASK_MS = 1_000;
const MAX_PAIRS = 200;
/**
 * Attempts of one pair, and of all: each sends some dozen datagrams, perhaps to a third party. One
 * that has reached the peer, and nobody else, doesn't count. Enough for all others of a full mesh
 * at once (`--eager`): with fewer, the two ends of most pairs wouldn't choose each other, and try
 * in vain.
 */
const ATTEMPTS = { capacity: 3, refillMs: 30_000 };
const ALL_ATTEMPTS = { capacity: 50, refillMs: 200 };
/** Neighbours may say that they see us elsewhere as often as they like. */
const MOVES = { capacity: 10, refillMs: 10_000 };

interface Link {
  readonly peer: PeerName;
  readonly connId: number;
  readonly epoch: number;
  readonly macKey: Uint8Array;
  /** The attempt went to a single address. */
  readonly isPrecise: boolean;
  state: 'waiting' | 'trying' | 'open';
  /** When it begins, has failed, or needs a new key. */
  dueAtMs: number;
  /** Of the last message about it, in each direction. */
  sent: number;
  received: number;
  /** Of the key that we open with, too, while the other end may not; null: both seal with it. */
  newEpoch: number | null;
}

interface Pair {
  link: Link | null;
  /** Frames were last seen. */
  activeMs: number;
  failures: number;
  /** Until then only candidates that have changed lead to another attempt. */
  restUntilMs: number;
  /** Candidates of both ends at the last attempt, as text. */
  ours: string;
  theirs: string;
  /** To ask for the next key; null: only when frames need one. */
  askAtMs: number | null;
  /** What is in the way; null: nothing. */
  fault: DirectFault | null;
  readonly attempts: TokenBucket;
}

/** Whose router uses a new port for each destination; `silent`: no datagram arrived. */
export type DirectFault = 'ports-here' | 'ports-there' | 'ports-both' | 'silent';

export interface DirectLinkStatus {
  readonly peer: PeerName;
  readonly isOpen: boolean;
  readonly fault: DirectFault | null;
}

export interface DirectLinksModules {
  readonly overlays: Pick<
    OverlaySwitch,
    'prepare' | 'confirm' | 'stop' | 'handleControl' | 'renewKey' | 'useNewKey'
  >;
  /** Asks the peer for a new key; see `Pairing.want`. */
  readonly want: (peer: PeerName, nowMs: number) => void;
  /** Where others may reach this host now. */
  readonly candidates: () => readonly Candidate[];
  /** An ordinary connection is better. */
  readonly hasSession: (peer: PeerName) => boolean;
  /** An address of the overlay, which must not carry itself. */
  readonly isOwn: (ip: Ip) => boolean;
  /** Other peers are open now. */
  readonly onChange: () => void;
  readonly count: (event: string) => void;
}

export class DirectLinks implements AnyChannel {
  readonly name = DIRECT_CHANNEL;
  /** Set once, before the first call. */
  sender: GossipSender = NO_SENDER;
  readonly #self: PeerName;
  readonly #modules: DirectLinksModules;
  /** BOUNDED by MAX_PAIRS; the longest unused first. */
  readonly #pairs = new Map<PeerName, Pair>();
  /** By connection. BOUNDED likewise. */
  readonly #links = new Map<number, Link>();
  readonly #attempts = new TokenBucket(ALL_ATTEMPTS, 0);
  readonly #moves = new TokenBucket(MOVES, 0);
  /** Sessions count upwards from 1. */
  #nextId = -1;

  constructor(self: PeerName, modules: DirectLinksModules) {
    this.#self = self;
    this.#modules = modules;
  }

  /** Peers to which frames go without a relay. */
  get open(): ReadonlySet<PeerName> {
    const links = [...this.#links.values()];
    return new Set(links.filter(({ state }) => state === 'open').map(({ peer }) => peer));
  }

  status(): readonly DirectLinkStatus[] {
    return [...this.#pairs].map(([peer, { link, fault, failures }]) => {
      return { peer, isOpen: link?.state === 'open', fault: failures === 0 ? null : fault };
    });
  }

  /** Workloads exchange frames with others at the peer. */
  noteActive(peer: PeerName, nowMs: number): void {
    const pair = this.#pairs.get(peer);
    if (pair === undefined) return;
    pair.activeMs = nowMs;
    this.#pairs.delete(peer);
    this.#pairs.set(peer, pair);
  }

  handlePaired(paired: Paired, nowMs: number): void {
    const { peer, epoch, ours, theirs, roundTripMs } = paired;
    if (this.#modules.hasSession(peer)) return;
    const pair = this.#pairWith(peer, nowMs);
    pair.askAtMs = null;
    if (pair.link?.state === 'open') {
      this.#renewKey(pair.link, paired, nowMs);
      return;
    }
    if (JSON.stringify(this.#modules.candidates()) !== JSON.stringify(ours)) {
      // We have moved since we asked.
      pair.askAtMs = nowMs;
      return;
    }
    const tried = { ours: JSON.stringify(ours), theirs: JSON.stringify(theirs) };
    const isNew = pair.ours !== tried.ours || pair.theirs !== tried.theirs;
    if (isNew) Object.assign(pair, tried, { failures: 0 });
    else if (nowMs < pair.restUntilMs) return;
    const endpoints = inCommonFamilies(usable(theirs, ours, this.#modules.isOwn), ours);
    if (endpoints.length === 0) return;
    if (!pair.attempts.tryTake(nowMs) || !this.#attempts.tryTake(nowMs)) {
      pair.askAtMs = nowMs + RETRY_MS;
      return;
    }
    this.#end(pair);
    pair.fault = faultOf(ours, theirs);
    pair.link = this.#prepare(paired, endpoints, nowMs);
    if (roundTripMs !== null) this.sender.unicast(peer, Uint8Array.of(KIND.go, epoch));
  }

  /** If others may reach this host elsewhere than at the last attempt, the next comes at once. */
  handleSeen(nowMs: number): void {
    const ours = JSON.stringify(this.#modules.candidates());
    const moved = [...this.#pairs.values()].filter(
      (pair) => pair.link?.state !== 'open' && pair.ours !== ours,
    );
    if (moved.length === 0 || !this.#moves.tryTake(nowMs)) return;
    for (const pair of moved) pair.askAtMs = nowMs;
  }

  /** It has a connection, is no member any more, or has left. */
  forget(peer: PeerName): void {
    const pair = this.#pairs.get(peer);
    if (pair === undefined) return;
    this.#pairs.delete(peer);
    const wasOpen = pair.link?.state === 'open';
    this.#giveUp(pair);
    if (wasOpen) this.#modules.onChange();
  }

  /** @param isWelcome whether the link to the peer may stay */
  review(isWelcome: (peer: PeerName) => boolean): void {
    for (const peer of [...this.#pairs.keys()]) if (!isWelcome(peer)) this.forget(peer);
  }

  onGossipUnicast(payload: Uint8Array, source: PeerName, nowMs: number): void {
    const reader = new ByteReader(payload);
    const kind = reader.u8();
    const epoch = reader.u8();
    const link = this.#pairs.get(source)?.link ?? null;
    if (kind > KIND.end) throw new DecodeError('direct-message', `message of kind ${kind}`);
    if (link?.epoch !== epoch) return;
    if (kind === KIND.go) {
      if (link.state === 'waiting') this.#begin(link, nowMs);
      return;
    }
    const number = reader.u32be();
    const tag = reader.u8();
    const message = this.#verified(link, payload, number);
    if (message === null) this.#modules.count('direct-control-refused');
    else if (kind === KIND.ready) this.#handleReady(link, tag);
    else if (kind === KIND.end) this.#handleEnd(link, nowMs);
    else this.#modules.overlays.handleControl(link.connId, tag, message, nowMs);
  }

  /** @returns whether the action was about one of these links. */
  handleOverlay(action: OverlaySwitchAction, nowMs: number): boolean {
    if (!('connId' in action) || action.connId >= 0) return false;
    const link = this.#links.get(action.connId);
    if (link === undefined) return true;
    if (action.type === 'send') this.#send(link, KIND.control, action.tag, action.payload);
    else if (action.type === 'established') this.#open(link, nowMs);
    else if (action.type === 'held' || action.type === 'exhausted') this.#fail(link, nowMs);
    return true;
  }

  nextTimeout(): Timeout | null {
    let next: Timeout | null = null;
    for (const { link, askAtMs, activeMs } of this.#pairs.values()) {
      const atMs = Math.min(
        ...[link?.dueAtMs ?? Infinity, askAtMs ?? Infinity, activeMs + UNUSED_MS],
      );
      next = earliest(next, { atMs, reason: 'direct links' });
    }
    return next;
  }

  handleTimeout(nowMs: number): void {
    for (const [peer, pair] of [...this.#pairs]) {
      const { link } = pair;
      if (nowMs - pair.activeMs >= UNUSED_MS) {
        this.forget(peer);
        continue;
      }
      if (link !== null && nowMs >= link.dueAtMs) {
        if (link.state === 'waiting') this.#begin(link, nowMs);
        else if (link.state === 'trying') this.#fail(link, nowMs);
        else {
          link.dueAtMs = nowMs + RENEW_MS;
          pair.askAtMs = nowMs;
        }
      }
      if (pair.askAtMs !== null && nowMs >= pair.askAtMs) {
        pair.askAtMs = nowMs + ASK_MS;
        this.#modules.want(peer, nowMs);
      }
    }
  }

  #prepare(paired: Paired, endpoints: readonly Endpoint[], nowMs: number): Link {
    const { peer, epoch, cipher, roundTripMs } = paired;
    const { sessionKey, connectionUid, macKey } = secretsOf(paired.linkKey);
    const connId = this.#nextId--;
    const [first, ...others] = endpoints as readonly [Endpoint, ...Endpoint[]];
    this.#modules.overlays.prepare(
      {
        connId,
        localPeer: this.#self,
        remotePeer: peer,
        outbound: this.#self < peer,
        connectionUid,
        cipher,
        sessionKey,
        localIp: '',
        remoteIp: first.ip,
        remotePort: first.port,
        others,
        isDirect: true,
      },
      [OLD_STYLE_OVERLAY],
    );
    wipe(sessionKey);
    const dueAtMs = nowMs + (roundTripMs === null ? GO_MS : roundTripMs / 2);
    const link: Link = {
      peer,
      connId,
      epoch,
      macKey,
      state: 'waiting',
      dueAtMs,
      isPrecise: others.every(({ ip }) => ip === first.ip),
      sent: 0,
      received: 0,
      newEpoch: null,
    };
    this.#links.set(connId, link);
    return link;
  }

  #begin(link: Link, nowMs: number): void {
    link.state = 'trying';
    link.dueAtMs = nowMs + TRY_MS;
    this.#modules.count('direct-attempts');
    this.#modules.overlays.confirm(link.connId);
  }

  #open(link: Link, nowMs: number): void {
    const pair = this.#pairs.get(link.peer);
    if (pair === undefined || link.state === 'open') return;
    link.state = 'open';
    link.dueAtMs = nowMs + RENEW_MS;
    pair.failures = 0;
    // It went to no third party. A peer could name one beside itself, and ask again and again.
    if (link.isPrecise) for (const bucket of [pair.attempts, this.#attempts]) bucket.giveBack();
    this.#modules.count('direct-links-opened');
    this.#modules.onChange();
  }

  #fail(link: Link, nowMs: number): void {
    const pair = this.#pairs.get(link.peer);
    if (pair === undefined) return;
    const wasOpen = link.state === 'open';
    this.#giveUp(pair);
    if (wasOpen) {
      // The router in between may have restarted, and given us another port.
      pair.askAtMs = nowMs;
      pair.restUntilMs = 0;
      this.#modules.count('direct-links-lost');
      this.#modules.onChange();
      return;
    }
    pair.failures += 1;
    this.#modules.count('direct-attempts-failed');
    if (pair.failures === 1) pair.askAtMs = nowMs + RETRY_MS;
    if (pair.failures >= MAX_FAILURES) pair.restUntilMs = nowMs + REST_MS;
  }

  /** Else the other end would send frames into the link until it notices the silence. */
  #giveUp(pair: Pair): void {
    if (pair.link !== null) this.#send(pair.link, KIND.end, 0, new Uint8Array(0));
    this.#end(pair);
  }

  #end(pair: Pair): void {
    const { link } = pair;
    if (link === null) return;
    pair.link = null;
    this.#links.delete(link.connId);
    this.#modules.overlays.stop(link.connId);
    wipe(link.macKey);
  }

  /** Both ends have the key, but only the other one can say that it opens with it. */
  #renewKey(link: Link, { linkKey, epoch }: Paired, nowMs: number): void {
    const { sessionKey, macKey } = secretsOf(linkKey);
    link.dueAtMs = nowMs + RENEW_MS;
    link.newEpoch = epoch;
    this.#modules.overlays.renewKey(link.connId, keyNumber(link, epoch), sessionKey);
    wipe(sessionKey);
    wipe(macKey);
    this.#send(link, KIND.ready, epoch, new Uint8Array(0));
  }

  /** The other end has given up. */
  #handleEnd(link: Link, nowMs: number): void {
    this.#fail(link, nowMs);
    // It asks for the next key itself if it wants another link.
    const pair = this.#pairs.get(link.peer);
    if (link.state === 'open' && pair !== undefined) pair.askAtMs = null;
  }

  #handleReady(link: Link, epoch: number): void {
    if (link.newEpoch === epoch) {
      link.newEpoch = null;
      this.#modules.overlays.useNewKey(link.connId);
    }
  }

  #send(link: Link, kind: number, tag: number, message: Uint8Array): void {
    link.sent += 1;
    const head = new ByteWriter(HEAD_BYTES).u8(kind).u8(link.epoch).u32be(link.sent).u8(tag);
    const content = concatBytes(head.finish(), message);
    const mac = macOf(link.macKey, this.#self, content);
    this.sender.unicast(link.peer, concatBytes(content, mac));
  }

  /** @returns what follows the tag; null: it is forged, or older than another one. */
  #verified(link: Link, payload: Uint8Array, number: number): Uint8Array | null {
    const end = payload.length - MAC_BYTES;
    if (end < HEAD_BYTES || number <= link.received) return null;
    const expected = macOf(link.macKey, link.peer, payload.subarray(0, end));
    if (!timingSafeEqual(payload.subarray(end), expected)) return null;
    link.received = number;
    return payload.slice(HEAD_BYTES, end);
  }

  #pairWith(peer: PeerName, nowMs: number): Pair {
    const known = this.#pairs.get(peer);
    if (known !== undefined) return known;
    const pair: Pair = {
      link: null,
      activeMs: nowMs,
      failures: 0,
      restUntilMs: 0,
      ours: '',
      theirs: '',
      askAtMs: null,
      fault: null,
      attempts: new TokenBucket(ATTEMPTS, nowMs),
    };
    this.#pairs.set(peer, pair);
    const [oldest] = this.#pairs.keys();
    if (this.#pairs.size > MAX_PAIRS && oldest !== undefined) this.forget(oldest);
    return pair;
  }
}

function secretsOf(key: Uint8Array) {
  const { session, uid, mac } = SECRET_BYTES;
  const none = new Uint8Array(0);
  const bytes = new Uint8Array(hkdfSync('sha512', key, none, SECRETS_INFO, session + uid + mac));
  const reader = new ByteReader(bytes);
  const sessionKey = reader.bytes(session).slice();
  const connectionUid = reader.u64be();
  const macKey = reader.rest().slice();
  wipe(bytes);
  return { sessionKey, connectionUid, macKey };
}

/** Of the link's keys, which count from 1. */
const keyNumber = (link: Link, epoch: number): number => 1 + ((epoch - link.epoch) & 0xff);

/** Each end's messages differ, so none can be sent back to it. */
const macOf = (key: Uint8Array, source: PeerName, content: Uint8Array): Uint8Array =>
  createHmac('sha256', key)
    .update(new ByteWriter(6).u48be(source).finish())
    .update(content)
    .digest()
    .subarray(0, MAC_BYTES);

/** IPv6 first, where hardly anybody translates addresses. */
function inCommonFamilies(theirs: readonly Endpoint[], ours: readonly Endpoint[]): Endpoint[] {
  const own = new Set(ours.map(({ ip }) => familyOf(ip)));
  const common = theirs.filter(({ ip }) => own.has(familyOf(ip)));
  return common.sort((a, b) => familyOf(b.ip) - familyOf(a.ip));
}

function faultOf(ours: readonly Candidate[], theirs: readonly Candidate[]): DirectFault {
  const [here, there] = [changesPorts(ours), changesPorts(theirs)];
  if (here && there) return 'ports-both';
  return here ? 'ports-here' : there ? 'ports-there' : 'silent';
}
