/** Encodes and decodes the record that advertises a host as an exit node. See docs/protocol.md. */
import { DecodeError } from '../../../lib/core/errors.js';
import { type Ip, ipBytes, ipFromBytes } from '../../../lib/core/ip.js';

const MAX_ADDRESSES = 32;

/**
 * Encodes an exit node's IPv4 addresses. An empty list means that the host is no longer an exit
 * node.
 */
export function encodeExitRecord(addresses: readonly Ip[]): Uint8Array {
  const listed = addresses.slice(0, MAX_ADDRESSES);
  return Uint8Array.of(listed.length, ...listed.flatMap((address) => [...ipBytes(address)]));
}

/**
 * Decodes an exit node's IPv4 addresses. Trailing bytes are ignored.
 * @throws {DecodeError} If the content is truncated or lists too many addresses.
 */
export function decodeExitRecord(content: Uint8Array): Ip[] {
  const count = content[0] ?? 0;
  if (count > MAX_ADDRESSES || content.length < 1 + 4 * count) {
    throw new DecodeError('exit-node-invalid', 'received a malformed exit node advertisement');
  }
  return Array.from({ length: count }, (_, at) =>
    ipFromBytes(content.subarray(1 + 4 * at, 5 + 4 * at)),
  );
}
