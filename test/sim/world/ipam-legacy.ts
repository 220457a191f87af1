/** Converts IPAM messages to the subset that Weave Net 2 sends and understands. */
import assert from 'node:assert/strict';
import { decodeIpamState, encodeIpamState } from '../../../ipam/peers/message-codec.ts';

const RING_UPDATE = 1;
const HANDSHAKE = 3;

/**
 * Strips the v3 fields from a message sent to or from a legacy peer.
 * @param isUnicast Whether the payload is a unicast, which starts with a message type byte.
 */
export function toLegacyIpamMessage(payload: Uint8Array, isUnicast: boolean): Uint8Array {
  if (!isUnicast) return encodeIpamState({ ...decodeIpamState(payload), v3: null });
  assert.notEqual(payload[0], HANDSHAKE, 'a handshake would hang a legacy peer');
  if (payload[0] !== RING_UPDATE) return payload;
  const plain = encodeIpamState({ ...decodeIpamState(payload.subarray(1)), v3: null });
  return Uint8Array.of(RING_UPDATE, ...plain);
}
