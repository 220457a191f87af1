/**
 * Opens reliable streams to members over the UDP data port, and authenticates their datagrams. It
 * is to a hole-punched session what the TCP socket layer is to any other.
 *
 *   either host  ── hello ──▶    its ID for that address
 *                ◀─ welcome ──   both IDs; the host with the higher name also answers a welcome
 *   lower name   ── data ───▶    opens the stream at both ends
 *
 * An ID is a cookie: a MAC of the peer's address. A host therefore stores nothing for a hello, and
 * sends data only to an address that has echoed the ID. No reply is larger than its request.
 * Source: spec/protocol.md 10.3.
 */
import { createHmac, hkdfSync, timingSafeEqual } from 'node:crypto';
import {
  ByteReader,
  ByteWriter,
  concatBytes,
  encodeUtf8,
  equalBytes,
  wipeBytes,
} from '../../lib/core/bytes.ts';
import { extractX25519PublicKey } from '../../lib/core/crypto/host-key.ts';
import { DecodeError, WeaveError } from '../../lib/core/errors.ts';
import { type Endpoint, formatEndpoint } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import type { MemberKeyring } from '../members/keyring.ts';
import { MAX_SEGMENT_DATA_BYTES, ReliableStream, type Segment } from './reliable-stream.ts';

/** The kinds of datagram. The wire format has the index in this list. */
const KINDS = ['hello', 'welcome', 'data', 'ack', 'end', 'reset'] as const;
const HEADER_BYTES = 31;
const MAC_BYTES = 16;
const ALIAS_BYTES = 6;
const KEY_BYTES = 32;
const KEY_INFO = encodeUtf8('weave-net 3 stream');
/** Per-peer rate limit on new streams, each of which costs a handshake. */
const OPEN_RATE = { capacity: 5, refillMs: 2_000 };
const NO_SEGMENT = { number: 0, ack: 0, data: new Uint8Array(0) };

interface StreamIds {
  readonly localId: number;
  readonly remoteId: number;
}

type Message = Omit<Segment, 'kind'> & { readonly kind: (typeof KINDS)[number] } & StreamIds;

/** The secrets of one direction. The alias tells the receiver which peer has sent a datagram. */
interface DirectionKeys {
  readonly alias: number;
  readonly macKey: Uint8Array;
}

interface OpenStream extends StreamIds {
  readonly connId: number;
  readonly reliable: ReliableStream;
  remote: Endpoint;
}

interface StreamPeer {
  readonly name: PeerName;
  readonly hostKey: Uint8Array;
  readonly outbound: DirectionKeys;
  readonly inbound: DirectionKeys;
  readonly openLimiter: TokenBucket;
  /** The key for this host's IDs. Each stream replaces it, so a replay cannot open another. */
  cookieKey: Uint8Array;
  stream: OpenStream | null;
}

export type StreamEvent = { readonly peer: PeerName; readonly connId: number } & (
  | { readonly type: 'opened'; readonly remote: Endpoint; readonly isInitiator: boolean }
  | { readonly type: 'data'; readonly bytes: Uint8Array }
  | { readonly type: 'writable' }
  /**
   * `error` is null after a clean close. `reset` is the datagram with which this host has aborted
   * the stream. It may be delivered by another route, because the path may be dead.
   */
  | { readonly type: 'closed'; readonly error: Error | null; readonly reset: Uint8Array | null }
);

export interface StreamPortDeps {
  readonly keys: Pick<MemberKeyring, 'hostKey' | 'keyOf'>;
  readonly random: Random;
  readonly send: (to: Endpoint, datagram: Uint8Array) => void;
  /** Tells the data plane which datagrams to pass to `handleDatagram`. */
  readonly setAliases: (aliases: readonly number[]) => void;
  /** Returns whether a new stream with the peer is welcome. */
  readonly accepts: (peer: PeerName) => boolean;
  readonly onEvent: (event: StreamEvent, nowMs: number) => void;
  readonly countEvent: (event: string) => void;
}

export class StreamPort {
  readonly #localPeer: PeerName;
  readonly #deps: StreamPortDeps;
  /** The peers that the caller has added. It must limit their number. */
  readonly #peers = new Map<PeerName, StreamPeer>();
  readonly #peersByAlias = new Map<number, StreamPeer>();
  readonly #peersByConnId = new Map<number, StreamPeer>();
  /** Connection IDs are negative, so that they cannot clash with those of TCP sockets. */
  #nextConnId = -1;
  #nowMs = 0;

  constructor(localPeer: PeerName, deps: StreamPortDeps) {
    this.#localPeer = localPeer;
    this.#deps = deps;
  }

  /** Starts accepting a member's datagrams. Returns false if it has no usable host key. */
  addPeer(name: PeerName, nowMs: number): boolean {
    const known = this.#peers.get(name);
    if (known !== undefined && this.#hasCurrentKey(known)) return true;
    this.removePeer(name, nowMs);
    const hostKey = this.#deps.keys.keyOf(name);
    const secret = hostKey && this.#agreeWith(hostKey);
    if (hostKey === null || secret === null) return false;
    const peer: StreamPeer = {
      name,
      hostKey,
      outbound: deriveKeys(secret, this.#localPeer, name),
      inbound: deriveKeys(secret, name, this.#localPeer),
      openLimiter: new TokenBucket(OPEN_RATE, nowMs),
      cookieKey: this.#deps.random.bytes(KEY_BYTES),
      stream: null,
    };
    wipeBytes(secret);
    this.#peers.set(name, peer);
    this.#peersByAlias.set(peer.inbound.alias, peer);
    this.#deps.setAliases([...this.#peersByAlias.keys()]);
    return true;
  }

  /** Aborts any stream to the peer, and ignores its datagrams from now on. */
  removePeer(name: PeerName, nowMs: number): void {
    this.#nowMs = nowMs;
    const peer = this.#peers.get(name);
    if (peer === undefined) return;
    this.#abort(peer, 'ECONNABORTED');
    this.#peers.delete(name);
    this.#peersByAlias.delete(peer.inbound.alias);
    this.#deps.setAliases([...this.#peersByAlias.keys()]);
  }

  /** Returns the connection ID of the stream to a peer, or undefined if none is open. */
  connIdOf(name: PeerName): number | undefined {
    return this.#peers.get(name)?.stream?.connId;
  }

  sendHello(name: PeerName, to: Endpoint): void {
    const peer = this.#peers.get(name);
    if (peer === undefined) return;
    const ids = { localId: cookieFor(peer, to), remoteId: 0 };
    this.#send(peer, to, { ...NO_SEGMENT, ...ids, kind: 'hello' });
  }

  /** Queues bytes. Returns false if the caller should wait for a `writable` event. */
  write(connId: number, bytes: Uint8Array, nowMs: number): boolean {
    this.#streamOf(connId, nowMs)?.reliable.write(bytes, nowMs);
    return this.#streamOf(connId, nowMs)?.reliable.isBlocked !== true;
  }

  /** Closes a stream. A graceful close delivers the queued data first. */
  close(connId: number, isGraceful: boolean, nowMs: number): void {
    const stream = this.#streamOf(connId, nowMs);
    if (isGraceful) stream?.reliable.end(nowMs);
    else if (stream !== null) this.#abort(this.#peersByConnId.get(connId), 'ECONNABORTED');
  }

  probe(connId: number, nowMs: number): void {
    this.#streamOf(connId, nowMs)?.reliable.probe(nowMs);
  }

  /** Moves a stream to an address that the session's data link has validated. */
  setRemote(connId: number, remote: Endpoint): void {
    const stream = this.#peersByConnId.get(connId)?.stream;
    if (stream != null) stream.remote = remote;
  }

  /**
   * Handles an untrusted datagram, which is counted and dropped unless it is authentic.
   * @param from The source address, or null for a reset that came by another route.
   */
  handleDatagram(datagram: Uint8Array, from: Endpoint | null, nowMs: number): void {
    this.#nowMs = nowMs;
    const isLongEnough = datagram.length >= HEADER_BYTES + MAC_BYTES;
    const peer = isLongEnough ? this.#peersByAlias.get(new ByteReader(datagram).u48be()) : null;
    const message = peer ? decodeMessage(peer.inbound, datagram) : null;
    if (!peer || message === null) {
      this.#deps.countEvent('direct-datagrams-refused');
      return;
    }
    const { stream } = peer;
    const isForStream = stream?.localId === message.localId && stream.remoteId === message.remoteId;
    if (message.kind === 'reset') {
      if (isForStream) this.#finish(peer, 'ECONNRESET', null);
    } else if (from === null) this.#deps.countEvent('direct-datagrams-refused');
    else if (message.kind === 'hello' || message.kind === 'welcome')
      this.#handleGreeting(peer, message, from);
    else if (isForStream || (this.#localPeer > peer.name && this.#tryOpen(peer, message, from)))
      this.#handleSegment(peer, { ...message, kind: message.kind });
    else this.#send(peer, from, { ...message, ...NO_SEGMENT, kind: 'reset' });
  }

  nextTimeoutMs(): number {
    let next = Infinity;
    for (const { stream } of this.#peersByConnId.values())
      next = Math.min(next, stream?.reliable.nextTimeoutMs() ?? Infinity);
    return next;
  }

  handleTimeout(nowMs: number): void {
    this.#nowMs = nowMs;
    for (const { stream } of [...this.#peersByConnId.values()])
      stream?.reliable.handleTimeout(nowMs);
  }

  #handleGreeting(peer: StreamPeer, message: Message, from: Endpoint): void {
    if (peer.stream !== null) {
      // If the peer has lost the stream, it answers the probe with a reset.
      if (message.kind === 'hello') peer.stream.reliable.probe(this.#nowMs);
    } else if (message.kind === 'welcome' && this.#localPeer < peer.name) {
      this.#tryOpen(peer, message, from);
    } else if (this.#isWelcome(peer)) {
      const localId = cookieFor(peer, from);
      this.#send(peer, from, { ...message, ...NO_SEGMENT, localId, kind: 'welcome' });
    }
  }

  #handleSegment(peer: StreamPeer, segment: Segment): void {
    const stream = peer.stream as OpenStream;
    const wasBlocked = stream.reliable.isBlocked;
    stream.reliable.handleSegment(segment, this.#nowMs);
    if (wasBlocked && !stream.reliable.isBlocked)
      this.#deps.onEvent({ type: 'writable', peer: peer.name, connId: stream.connId }, this.#nowMs);
  }

  /** Opens a stream if the message echoes this host's ID for its source address. */
  #tryOpen(peer: StreamPeer, { localId, remoteId }: StreamIds, remote: Endpoint): boolean {
    if (peer.stream !== null || localId !== cookieFor(peer, remote)) return false;
    if (!this.#isWelcome(peer) || !peer.openLimiter.tryTake(this.#nowMs)) return false;
    const connId = this.#nextConnId--;
    const common = { peer: peer.name, connId };
    const reliable = new ReliableStream({
      send: (segment) => void this.#send(peer, stream.remote, { ...segment, localId, remoteId }),
      onData: (bytes) => this.#deps.onEvent({ ...common, type: 'data', bytes }, this.#nowMs),
      onClosed: (code) =>
        code === null ? this.#finish(peer, null, null) : this.#abort(peer, code),
    });
    const stream: OpenStream = { connId, reliable, localId, remoteId, remote };
    peer.stream = stream;
    peer.cookieKey = this.#deps.random.bytes(KEY_BYTES);
    this.#peersByConnId.set(connId, peer);
    const isInitiator = this.#localPeer < peer.name;
    this.#deps.onEvent({ ...common, type: 'opened', remote, isInitiator }, this.#nowMs);
    return true;
  }

  #abort(peer: StreamPeer | undefined, code: string): void {
    if (peer?.stream == null) return;
    const { remote, localId, remoteId } = peer.stream;
    const reset = this.#send(peer, remote, { ...NO_SEGMENT, localId, remoteId, kind: 'reset' });
    this.#finish(peer, code, reset);
  }

  #finish(peer: StreamPeer, code: string | null, reset: Uint8Array | null): void {
    if (peer.stream === null) return;
    const { connId } = peer.stream;
    peer.stream = null;
    this.#peersByConnId.delete(connId);
    const error = code === null ? null : new WeaveError(code, 'the direct path has failed');
    this.#deps.onEvent({ type: 'closed', peer: peer.name, connId, error, reset }, this.#nowMs);
  }

  #streamOf(connId: number, nowMs: number): OpenStream | null {
    this.#nowMs = nowMs;
    return this.#peersByConnId.get(connId)?.stream ?? null;
  }

  #isWelcome(peer: StreamPeer): boolean {
    return this.#hasCurrentKey(peer) && this.#deps.accepts(peer.name);
  }

  #hasCurrentKey({ name, hostKey }: StreamPeer): boolean {
    const current = this.#deps.keys.keyOf(name);
    return current !== null && equalBytes(current, hostKey);
  }

  /** Returns the secret that two host keys share, or null if the peer's key is invalid. */
  #agreeWith(hostKey: Uint8Array): Uint8Array | null {
    try {
      return this.#deps.keys.hostKey.agreementKeyPair.agreeWith(extractX25519PublicKey(hostKey));
    } catch (error) {
      if (!(error instanceof DecodeError)) throw error;
      return null;
    }
  }

  #send(peer: StreamPeer, to: Endpoint, message: Message): Uint8Array {
    const datagram = encodeMessage(peer.outbound, message);
    this.#deps.send(to, datagram);
    return datagram;
  }
}

function deriveKeys(secret: Uint8Array, sender: PeerName, receiver: PeerName): DirectionKeys {
  const info = new ByteWriter().bytes(KEY_INFO).u48be(sender).u48be(receiver).finish();
  const bytes = hkdfSync('sha256', secret, new Uint8Array(0), info, ALIAS_BYTES + KEY_BYTES);
  const reader = new ByteReader(new Uint8Array(bytes));
  return { alias: reader.u48be(), macKey: reader.rest() };
}

const cookieFor = ({ cookieKey }: StreamPeer, address: Endpoint): number =>
  createHmac('sha256', cookieKey).update(formatEndpoint(address)).digest().readUIntBE(0, 6);

const macOf = (key: Uint8Array, content: Uint8Array): Uint8Array =>
  createHmac('sha256', key).update(content).digest().subarray(0, MAC_BYTES);

function encodeMessage({ alias, macKey }: DirectionKeys, message: Message): Uint8Array {
  const writer = new ByteWriter().u48be(alias).u8(KINDS.indexOf(message.kind));
  writer.u48be(message.localId).u48be(message.remoteId).u48be(message.number).u48be(message.ack);
  const content = writer.bytes(message.data).finish();
  return concatBytes(content, macOf(macKey, content));
}

/** Returns null if the datagram is forged or too long, or if its kind is unknown. */
function decodeMessage({ macKey }: DirectionKeys, datagram: Uint8Array): Message | null {
  const content = datagram.subarray(0, -MAC_BYTES);
  if (content.length > HEADER_BYTES + MAX_SEGMENT_DATA_BYTES) return null;
  if (!timingSafeEqual(datagram.subarray(-MAC_BYTES), macOf(macKey, content))) return null;
  const reader = new ByteReader(content.subarray(ALIAS_BYTES));
  const kind = KINDS[reader.u8()];
  const ids = { remoteId: reader.u48be(), localId: reader.u48be() };
  const segment = { number: reader.u48be(), ack: reader.u48be(), data: reader.rest() };
  return kind === undefined ? null : { kind, ...ids, ...segment };
}
