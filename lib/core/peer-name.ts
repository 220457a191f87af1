/**
 * Peer names are the 48-bit identifiers of routers, written like MAC addresses. They are stored as
 * plain numbers, so they are cheap to use as map keys and easy to sort.
 */
import { DecodeError } from './errors.ts';
import { truncateForErrorMessage } from './untrusted-text.ts';

declare const peerNameBrand: unique symbol;
/** A peer name as an integer from 0 to 2^48−1. The value 0 means "unknown". */
export type PeerName = number & { readonly [peerNameBrand]: true };

export const UNKNOWN_PEER = 0 as PeerName;
const LIMIT = 2 ** 48;

/**
 * Converts a number to a peer name.
 * @throws {DecodeError} `peer-name-invalid` unless the value is an unsigned 48-bit integer.
 */
export function peerNameFromNumber(value: number): PeerName {
  if (!Number.isInteger(value) || value < 0 || value >= LIMIT) {
    throw new DecodeError('peer-name-invalid', `${value} is not a 48-bit peer name`);
  }
  return value as PeerName;
}

/**
 * Converts six big-endian bytes to a peer name.
 * @throws {DecodeError} `peer-name-invalid` if the length is not 6.
 */
export function peerNameFromBytes(bytes: Uint8Array): PeerName {
  if (bytes.length !== 6) {
    throw new DecodeError(
      'peer-name-invalid',
      `invalid peer name: expected 6 bytes, got ${bytes.length}`,
    );
  }
  let value = 0;
  for (const byte of bytes) value = value * 256 + byte;
  return value as PeerName;
}

export function peerNameToBytes(name: PeerName): Uint8Array {
  const out = new Uint8Array(6);
  let rest: number = name;
  for (let i = 5; i >= 0; i--) {
    out[i] = rest % 256;
    rest = Math.floor(rest / 256);
  }
  return out;
}

/** Formats a peer name as six groups of two lower-case hex digits. */
export function formatPeerName(name: PeerName): string {
  // Reports format thousands of names, and `toString(16)` is slow for numbers of more than 32 bits.
  return `${formatThreeBytes(name / 0x100_0000)}:${formatThreeBytes(name)}`;
}

const HEX_BYTES = Array.from({ length: 256 }, (_, byte) => byte.toString(16).padStart(2, '0'));

function formatThreeBytes(bits: number): string {
  return `${HEX_BYTES[(bits >> 16) & 255]}:${HEX_BYTES[(bits >> 8) & 255]}:${HEX_BYTES[bits & 255]}`;
}

const GROUP = /^ *[0-9a-fA-F]{1,2}$/;

/**
 * Parses a peer name: six groups of one or two hex digits, or up to four groups with `::` standing
 * for the missing zeros.
 * Source: spec/weave-net-2/wire-protocol.md 4.1, test/vectors/data/names.json.
 * @throws {DecodeError} `peer-name-invalid` if the string is malformed.
 */
export function parsePeerName(text: string): PeerName {
  const invalid = (): DecodeError =>
    new DecodeError(
      'peer-name-invalid',
      `invalid peer name "${truncateForErrorMessage(text)}", expected six hex groups like 82:00:00:00:00:01`,
    );
  if (text.length > 64) throw invalid();
  const halves = text.split('::');
  if (halves.length > 2) throw invalid();
  const groupsOf = (part: string): string[] => (part === '' ? [] : part.split(':'));
  const head = groupsOf(halves[0] as string);
  const tail = halves.length === 2 ? groupsOf(halves[1] as string) : [];
  const count = head.length + tail.length;
  if (halves.length === 1 ? count !== 6 : count < 1 || count > 4) throw invalid();
  const groups = [...head, ...new Array<string>(6 - count).fill('0'), ...tail];
  let value = 0;
  for (const group of groups) {
    if (!GROUP.test(group)) throw invalid();
    value = value * 256 + Number.parseInt(group.trim(), 16);
  }
  return value as PeerName;
}

/** Returns a copy of a status record in which the peer name is text, as the API sends it. */
export const withFormattedPeer = <T extends { readonly peer: PeerName }>({ peer, ...rest }: T) => ({
  peer: formatPeerName(peer),
  ...rest,
});

/** Converts six bytes to a peer name that is also a valid MAC address for the bridge. */
export function toLocallyAdministeredPeerName(bytes: Uint8Array): PeerName {
  const name = new Uint8Array(bytes);
  // Set the locally administered bit and clear the multicast bit. Source: IEEE 802-2014 8.
  name[0] = ((name[0] as number) & 0xfe) | 0x02;
  return peerNameFromBytes(name);
}
