/**
 * Encodes and decodes control messages, which carry everything in a session after the handshake.
 *
 *   tag u8 ‖ payload
 *
 * Gossip payloads are gob streams, and transport control payloads have a fixed layout. These
 * functions handle the payload only. `Connection.send(tag, payload)` adds the tag.
 * Source: docs/reference/wire-protocol.md 3.8, 5.2, 9.4.
 */
import { concatBytes } from '../core/bytes.js';
import { GobDecoder, GobEncoder, gob } from '../core/gob/index.js';
import type { PeerName } from '../core/peer-name.js';

export const CONTROL_TAG = {
  heartbeat: 0,
  sleeveEstablished: 1,
  sleeveFragmentationReceived: 2,
  sleevePmtuVerified: 3,
  gossip: 4,
  gossipUnicast: 5,
  gossipBroadcast: 6,
  overlayControl: 7,
  /** Carries the membership exchange (see members/). Only protocol 3 uses this tag. */
  members: 8,
  /**
   * Reports that another host already uses the initiator's peer name (see
   * peer/duplicate-peer-name.ts). Only v3 peers use this tag.
   */
  nameTaken: 9,
  /**
   * Carries the rekeying messages of an encrypted session (see peer/rekeying.ts). Only protocol 3
   * uses this tag.
   */
  freshKeys: 10,
} as const;

/** A decoded gossip message. On the wire, the tag determines its kind. */
export type GossipMessage = {
  readonly channel: string;
  /**
   * The sending neighbour for plain gossip, or the originating peer for broadcasts and unicasts.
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

export interface OverlayControlMessage {
  /**
   * Index into the list of transports that both peers support. It is always 0 if the peer did not
   * announce any transports.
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
 * Decodes a message with tag 4, 5 or 6. The returned payload is a view of the input.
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

/** The arguments of `Connection.send`. */
export interface TaggedControlMessage {
  readonly tag: number;
  readonly payload: Uint8Array;
}

/**
 * Encodes a control message for a transport such as sleeve. A wrong `oldStyle` value or an
 * out-of-range index crashes Weave Net 2 routers.
 * @param oldStyle Whether the peer omitted the `Overlays` feature. The sub-tag (1 to 3) then
 *   replaces the tag.
 */
export function encodeOverlayControl(
  message: OverlayControlMessage,
  oldStyle: boolean,
): TaggedControlMessage {
  if (oldStyle) return { tag: message.subTag, payload: message.data };
  const head = Uint8Array.of(message.forwarderIndex, message.subTag);
  return { tag: CONTROL_TAG.overlayControl, payload: concatBytes(head, message.data) };
}

/**
 * Decodes a transport control message (tag 1, 2, 3 or 7). If the peer announced its transports, the
 * tag is ignored, as in Weave Net 2. Returns null if the message is shorter than two bytes, or if
 * it has tag 7 although the peer announced no transports.
 */
export function decodeOverlayControl(
  tag: number,
  payload: Uint8Array,
  oldStyle: boolean,
): OverlayControlMessage | null {
  if (oldStyle) {
    return tag === CONTROL_TAG.overlayControl
      ? null
      : { forwarderIndex: 0, subTag: tag, data: payload };
  }
  const [forwarderIndex, subTag] = payload;
  if (forwarderIndex === undefined || subTag === undefined) return null;
  return { forwarderIndex, subTag, data: payload.subarray(2) };
}

/**
 * Returns true if messages with this tag are addressed to one of the connection's overlay
 * transports.
 */
export function isOverlayControlTag(tag: number): boolean {
  return (
    tag === CONTROL_TAG.overlayControl ||
    (tag >= CONTROL_TAG.sleeveEstablished && tag <= CONTROL_TAG.sleevePmtuVerified)
  );
}
