/**
 * Carries a join between the member that a new host has reached and the admin that issued its
 * token, which may be behind NAT. The bytes are passed on unchanged, and the exchange is encrypted
 * and authenticated from end to end. Source: spec/protocol.md 12.1.
 */
import { JOIN_GREETING, JoinRejectionCode } from '../../lib/api/join/exchange.ts';
import { ByteReader, concatBytes, decodeUtf8, encodeUtf8 } from '../../lib/core/bytes.ts';
import { formatEndpoint, parseEndpoint } from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';
import type { GossipSender } from '../../mesh/gossip/gossip-channel.ts';
import type { JoinClientConnection, JoinClientHandler } from '../../mesh/io/mesh-runner.ts';
import type { Mesh } from '../../mesh/mesh.ts';

/** The forwarder sends `open` and `request`, and the issuer sends `reply` and `close`. */
const Kind = { open: 0, request: 1, reply: 2, close: 3 } as const;
const STREAM_ID_BYTES = 8;
/** The limits on the bytes of one join. Each direction normally carries about 2 KB. */
const MAX_REQUEST_BYTES = 4096;
const MAX_REPLY_BYTES = 65_536;
/** A smaller chunk counts as this many bytes, which limits the messages that a client can cause. */
const MIN_CHUNK_BYTES = 256;
/** How long to wait for the issuer's first reply. The client gives up after 10 s. */
const REPLY_TIMEOUT_MS = 8_000;

type AcceptJoin = (connection: JoinClientConnection, forwarder: PeerName) => JoinClientHandler;

export class JoinForwarder {
  readonly #sender: GossipSender;
  readonly #accept: AcceptJoin;
  readonly #random: Random;
  /**
   * The joins that this host forwards, and those that are forwarded to it, by `streamKey`. Both are
   * BOUNDED by the rate limits and the timeout of `JoinListener`.
   */
  readonly #outbound = new Map<string, { client: JoinClientConnection; replyBytes: number }>();
  readonly #inbound = new Map<string, JoinClientHandler>();

  constructor(mesh: Pick<Mesh, 'registerChannel'>, accept: AcceptJoin, random: Random) {
    this.#accept = accept;
    this.#random = random;
    this.#sender = mesh.registerChannel({
      name: 'join',
      onGossipUnicast: (payload, source) => this.#handleMessage(payload, source),
    });
  }

  /** Connects a client to the issuer of its token. */
  forward(client: JoinClientConnection, issuer: PeerName): JoinClientHandler {
    const id = this.#random.bytes(STREAM_ID_BYTES);
    const stream = { client, replyBytes: 0 };
    this.#outbound.set(streamKey(issuer, id), stream);
    const isSent = this.#send(issuer, Kind.open, id, encodeUtf8(client.remoteAddr));
    const rejectIfUnanswered = (): void => {
      if (stream.replyBytes > 0) return;
      client.write(Uint8Array.of(...JOIN_GREETING, JoinRejectionCode.issuerOffline));
      client.close();
    };
    const timer = setTimeout(rejectIfUnanswered, isSent ? REPLY_TIMEOUT_MS : 0);
    let requestBytes = 0;
    return {
      handleBytes: (chunk) => {
        requestBytes += Math.max(chunk.length, MIN_CHUNK_BYTES);
        if (requestBytes > MAX_REQUEST_BYTES) client.close();
        else this.#send(issuer, Kind.request, id, chunk);
      },
      handleClosed: () => {
        clearTimeout(timer);
        this.#outbound.delete(streamKey(issuer, id));
      },
    };
  }

  /** @throws {DecodeError} If the message is truncated. */
  #handleMessage(payload: Uint8Array, source: PeerName): void {
    const reader = new ByteReader(payload);
    const kind = reader.u8();
    const id = Uint8Array.from(reader.bytes(STREAM_ID_BYTES));
    const body = reader.rest();
    const key = streamKey(source, id);
    const stream = this.#outbound.get(key);
    if (stream !== undefined) {
      stream.replyBytes += body.length;
      if (kind !== Kind.reply || stream.replyBytes > MAX_REPLY_BYTES) stream.client.close();
      else stream.client.write(Uint8Array.from(body));
    } else if (body.length <= MAX_REQUEST_BYTES) {
      if (kind === Kind.open) this.#open(source, id, decodeUtf8(body));
      if (kind === Kind.request) this.#inbound.get(key)?.handleBytes(body);
    }
  }

  #open(forwarder: PeerName, id: Uint8Array, clientAddress: string): void {
    const key = streamKey(forwarder, id);
    const endpoint = parseEndpoint(clientAddress);
    if (endpoint === null || this.#inbound.has(key)) return;
    const connection: JoinClientConnection = {
      remoteAddr: formatEndpoint(endpoint),
      write: (bytes) => bytes.length > 0 && this.#send(forwarder, Kind.reply, id, bytes),
      close: () => {
        this.#send(forwarder, Kind.close, id);
        this.#inbound.get(key)?.handleClosed();
        this.#inbound.delete(key);
      },
    };
    this.#inbound.set(key, this.#accept(connection, forwarder));
  }

  #send(peer: PeerName, kind: number, ...parts: Uint8Array[]): boolean {
    return this.#sender.unicast(peer, concatBytes(Uint8Array.of(kind), ...parts));
  }
}

const streamKey = (peer: PeerName, id: Uint8Array): string => `${peer} ${id.toHex()}`;
