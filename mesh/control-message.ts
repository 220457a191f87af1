/**
 * Control messages: the contents of all frames of a session after the handshake.
 *
 *   tag u8 ‖ payload
 *
 * Gossip payloads are gob streams; payloads of overlay control have a fixed layout. The functions
 * here encode and decode payloads without the tag, which `Connection.send(tag, payload)` adds.
 * Source: docs/reference/wire-protocol.md 3.8, 5.2, 9.4.
 */
import { concatBytes } from '../core/bytes.js';
import { GobDecoder, GobEncoder, gob } from '../core/gob/index.js';
import type { PeerName } from '../core/peer-name.js';

export const TAG = {
  heartbeat: 0,
  sleeveEstablished: 1,
  sleeveFragmentationReceived: 2,
  sleevePmtuVerified: 3,
  gossip: 4,
  gossipUnicast: 5,
  gossipBroadcast: 6,
  overlayControl: 7,
  /** Ours, in sessions of protocol 3: who belongs to the network, see members/. */
  members: 8,
  /** Ours: another host has the peer name of the caller, see peer/duplicate-peer-name.ts. */
  nameTaken: 9,
  /** Ours, in encrypted sessions of protocol 3: see peer/rekeying.ts. */
  freshKeys: 10,
} as const;

/** Its tag tells the kind. */
export type GossipMessage = {
  readonly channel: string;
  /** Gossip: the neighbour that sent it on this connection. Others: their original author. */
  readonly source: PeerName;
  readonly payload: Uint8Array;
} & (
  | { readonly kind: 'gossip' | 'broadcast' }
  | { readonly kind: 'unicast'; readonly destination: PeerName }
);

export const GOSSIP_TAGS = {
  gossip: TAG.gossip,
  unicast: TAG.gossipUnicast,
  broadcast: TAG.gossipBroadcast,
} as const;

export interface OverlayControlMessage {
  /** Index in the list of common overlays; 0 with old-style control messages. */
  readonly forwarderIndex: number;
  readonly subTag: number;
  readonly data: Uint8Array;
}

/** @param destination only of unicasts */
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
 * For tags 4 to 6. The payload is a view of the input.
 * @throws {DecodeError} also if a peer name has more than 48 bits
 */
export function decodeGossip(tag: number, bytes: Uint8Array): GossipMessage {
  const decoder = new GobDecoder(bytes);
  const head = {
    channel: decoder.next(gob.string),
    source: decoder.next(gob.uint48) as PeerName,
  };
  if (tag === TAG.gossipUnicast) {
    const destination = decoder.next(gob.uint48) as PeerName;
    return { kind: 'unicast', ...head, destination, payload: decoder.next(gob.bytes) };
  }
  const kind = tag === TAG.gossip ? 'gossip' : 'broadcast';
  return { kind, ...head, payload: decoder.next(gob.bytes) };
}

/** The arguments of `Connection.send`. */
export interface TaggedPayload {
  readonly tag: number;
  readonly payload: Uint8Array;
}

/**
 * @param oldStyle the peer sent no `Overlays` feature: the sub-tag (1 to 3) replaces the tag. A
 *   wrong value here crashes original routers, and so does an index outside of the list.
 */
export function encodeOverlayControl(
  message: OverlayControlMessage,
  oldStyle: boolean,
): TaggedPayload {
  if (oldStyle) return { tag: message.subTag, payload: message.data };
  const head = Uint8Array.of(message.forwarderIndex, message.subTag);
  return { tag: TAG.overlayControl, payload: concatBytes(head, message.data) };
}

/**
 * Decodes tags 1, 2, 3 and 7. If overlays were negotiated, the tag is ignored, as in the original.
 * @returns null for messages to ignore: fewer than two bytes, or tag 7 from an old-style peer
 */
export function decodeOverlayControl(
  tag: number,
  payload: Uint8Array,
  oldStyle: boolean,
): OverlayControlMessage | null {
  if (oldStyle) {
    return tag === TAG.overlayControl ? null : { forwarderIndex: 0, subTag: tag, data: payload };
  }
  const [forwarderIndex, subTag] = payload;
  if (forwarderIndex === undefined || subTag === undefined) return null;
  return { forwarderIndex, subTag, data: payload.subarray(2) };
}

/** True for messages to the connection's overlay. */
export function isOverlayTag(tag: number): boolean {
  return (
    tag === TAG.overlayControl || (tag >= TAG.sleeveEstablished && tag <= TAG.sleevePmtuVerified)
  );
}
