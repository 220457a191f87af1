/**
 * The multicast datagram with which a router announces itself on the local network. Fields are
 * given as offset, length and content:
 *
 *   0  4  "WvLA"       4  1  version 1     5  1  zero      6  2  TCP port
 *   8  6  peer name   14  8  Unix time in milliseconds     22 32  HMAC-SHA256 of bytes 0 to 21
 *
 * The HMAC key is derived from the network's pre-shared key (PSK), which does not change when the
 * password is rotated. Guessing the password from a captured announcement requires the same
 * expensive key derivation as a handshake (see `network-password.ts`).
 *
 * The content is not secret. A forged or replayed announcement only makes the router dial an
 * address where the handshake then fails. Routers without a password use a well-known key, so the
 * HMAC is only a checksum.
 */
import { createHmac, timingSafeEqual } from 'node:crypto';
import { ByteReader, ByteWriter, concatBytes } from '../../lib/core/bytes.ts';
import { WeaveError } from '../../lib/core/errors.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';

export const LAN_ANNOUNCEMENT_BYTES = 54;
const MAC_BYTES = 32;
const MAGIC = 0x57764c41;
const VERSION = 1;
const KEY_BYTES = 32;
const SALT = 'weave-net lan announcement';

export interface LanAnnouncement {
  readonly name: PeerName;
  /** TCP port on which the router accepts connections. */
  readonly port: number;
  /** The sender's wall clock time, in milliseconds since the Unix epoch. */
  readonly atMs: number;
}

/**
 * Derives the secret 32-byte HMAC key for announcements from the network's pre-shared key. If the
 * network has no password, `psk` is null and the key is all zeros.
 */
export function deriveLanAnnouncementKey(psk: Uint8Array | null): Uint8Array {
  if (psk === null || psk.length === 0) return new Uint8Array(KEY_BYTES);
  return new Uint8Array(createHmac('sha256', psk).update(SALT).digest());
}

export function encodeLanAnnouncement(announcement: LanAnnouncement, key: Uint8Array): Uint8Array {
  const { name, port, atMs } = announcement;
  const writer = new ByteWriter(LAN_ANNOUNCEMENT_BYTES);
  const content = writer.u32be(MAGIC).u8(VERSION).u8(0).u16be(port).u48be(name).u64be(BigInt(atMs));
  const bytes = content.finish();
  return concatBytes(bytes, macOf(bytes, key));
}

/**
 * Decodes and authenticates an announcement.
 * @throws {WeaveError} With code `announcement-malformed`, or `announcement-password` if the
 *   sender's password differs or only one side has a password.
 */
export function decodeLanAnnouncement(bytes: Uint8Array, key: Uint8Array): LanAnnouncement {
  const malformed = (what: string): WeaveError => new WeaveError('announcement-malformed', what);
  if (bytes.length !== LAN_ANNOUNCEMENT_BYTES) {
    throw malformed(
      `the LAN discovery announcement is ${bytes.length} bytes long, expected ${LAN_ANNOUNCEMENT_BYTES}`,
    );
  }
  const reader = new ByteReader(bytes);
  if (reader.u32be() !== MAGIC)
    throw malformed('the LAN discovery announcement has the wrong magic number');
  const version = reader.u8();
  if (version !== VERSION)
    throw malformed(`the LAN discovery announcement has unknown version ${version}`);
  reader.u8();
  const port = reader.u16be();
  const name = reader.u48be() as PeerName;
  const atMs = Number(reader.u64be());
  const mac = macOf(bytes.subarray(0, LAN_ANNOUNCEMENT_BYTES - MAC_BYTES), key);
  if (!timingSafeEqual(mac, bytes.subarray(LAN_ANNOUNCEMENT_BYTES - MAC_BYTES))) {
    throw new WeaveError(
      'announcement-password',
      'the sender of the LAN discovery announcement has a different network password',
    );
  }
  if (port === 0) throw malformed('the LAN discovery announcement specifies the invalid port 0');
  return { name, port, atMs };
}

const macOf = (content: Uint8Array, key: Uint8Array): Uint8Array =>
  createHmac('sha256', key).update(content).digest();
