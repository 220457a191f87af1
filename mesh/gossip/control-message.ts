/**
 * Encodes and decodes control messages, which carry everything in a session after the handshake.
 *
 *   tag u8 ‖ payload
 *
 * Gossip payloads are gob streams, and transport control payloads have a fixed layout. These
 * functions handle the payload only. `Connection.send(tag, payload)` adds the tag.
 * Source: spec/weave-net-2/wire-protocol.md 3.8, 5.2, 9.4.
 */
import { concatBytes } from '../../lib/core/bytes.ts';
import { GobDecoder, GobEncoder, gob } from '../../lib/core/gob/index.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';

export const CONTROL_TAG = {
  heartbeat: 0,
  gossip: 4,
  gossipUnicast: 5,
  gossipBroadcast: 6,
  overlayControl: 7,
  /** Carries the membership exchange (see members/). Only protocol 3 uses this tag. */
  members: 8,
  /**
   * Tells a connecting peer that another host already uses its peer name (see
   * peer/peer-name-conflict-resolver.ts). Weave Net 2 peers do not use this tag.
   */
  nameTaken: 9,
  /**
   * Carries the rekeying messages of an encrypted session (see peer/session-rekeyer.ts). Only
   * protocol 3 uses this tag.
   */
  rekey: 10,
  /** Carries one datagram of a link that has no UDP path (see tcp-fallback-queues.ts). */
  datagram: 11,
  /**
   * Tells a neighbour whether to remember the sender for redialling (see neighbour-selection.ts).
   * It is never sent to Weave Net 2 peers.
   */
  forget: 12,
  /** Tells a neighbour to send all of its datagrams over this session (see forced-tcp.ts). */
  forceTcp: 13,
} as const;

/** A decoded gossip message. On the wire, the tag determines its kind. */
export type GossipMessage = {
  readonly channel: string;
  /**
   * The peer that the message is from. For a broadcast or unicast, this is the peer that created
   * the message. For plain gossip, it is the neighbour that sent the message.
   */
  readonly source: PeerName;
  readonly payload: Uint8Array;
} & (
  | { readonly kind: 'gossip' | 'broadcast' }
  | { readonly kind: 'unicast'; readonly destination: PeerName }
);

export const GOSSIP_TAGS = {
  gossip: CONTROL_TAG.gossip,
  unicast: CONTROL_TAG.gossipUnicast,
  broadcast: CONTROL_TAG.gossipBroadcast,
} as const;

export interface TransportControlMessage {
  /**
   * Selects the data transport (such as fastdp or sleeve) that the message is for. The value is an
   * index into the list of transports that both peers support.
   */
  readonly forwarderIndex: number;
  readonly subTag: number;
  readonly data: Uint8Array;
}

/** Encodes a gossip payload. `destination` must be set for unicasts only. */
export function encodeGossip({
  channel,
  source,
  destination,
  payload,
}: Omit<GossipMessage, 'kind'> & { readonly destination?: PeerName }): Uint8Array {
  const encoder = new GobEncoder().encode(gob.string, channel).encode(gob.uint48, source);
  if (destination !== undefined) encoder.encode(gob.uint48, destination);
  return encoder.encode(gob.bytes, payload).finish();
}

/**
 * Decodes the payload of a gossip, unicast or broadcast control message. The payload in the result
 * shares memory with `bytes`.
 * @throws {DecodeError} If the message is malformed or a peer name exceeds 48 bits.
 */
export function decodeGossip(tag: number, bytes: Uint8Array): GossipMessage {
  const decoder = new GobDecoder(bytes);
  const head = {
    channel: decoder.next(gob.string),
    source: decoder.next(gob.uint48) as PeerName,
  };
  if (tag === CONTROL_TAG.gossipUnicast) {
    const destination = decoder.next(gob.uint48) as PeerName;
    return { kind: 'unicast', ...head, destination, payload: decoder.next(gob.bytes) };
  }
  const kind = tag === CONTROL_TAG.gossip ? 'gossip' : 'broadcast';
  return { kind, ...head, payload: decoder.next(gob.bytes) };
}

/** A control message's tag and payload, ready to be passed to `Connection.send`. */
export interface TaggedControlMessage {
  readonly tag: number;
  readonly payload: Uint8Array;
}

/**
 * Encodes a control message for a data transport such as sleeve. Take care: an out-of-range
 * transport index crashes Weave Net 2 routers.
 */
export function encodeOverlayControl(message: TransportControlMessage): Uint8Array {
  return concatBytes(Uint8Array.of(message.forwarderIndex, message.subTag), message.data);
}

/** Decodes a control message for a data transport. Returns null if the message is too short. */
export function decodeOverlayControl(payload: Uint8Array): TransportControlMessage | null {
  const [forwarderIndex, subTag] = payload;
  if (forwarderIndex === undefined || subTag === undefined) return null;
  return { forwarderIndex, subTag, data: payload.subarray(2) };
}
