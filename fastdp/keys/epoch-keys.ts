/**
 * The keys of one direction and epoch of a connection that is sealed with an AEAD cipher. Pure
 * computation over HKDF-SHA256 (RFC 5869).
 *
 *   key ‖ salt = HKDF(session key of the epoch, salt = connection UID u64be,
 *                     info = "weave-net data CIPHER 1 key" ‖ sender (6) ‖ receiver (6), 32 + 4)
 *
 * In a lane the text ends with "key of lane N", as each lane counts its nonces from zero.
 */
import { hkdfSync } from 'node:crypto';
import { ByteWriter, utf8 } from '../../core/bytes.js';
import type { AeadCiphers, AeadFactory } from '../../core/crypto/datagram-ciphers.js';
import type { PeerName } from '../../core/peer-name.js';
import type { DataCipher } from '../../mesh/overlay.js';
import { writeU16, writeU48 } from '../packet/datagram-layout.js';

const KEY_BYTES = 32;
const SALT_BYTES = 4;
/** Additional data that the AEAD authenticates, without the length at its end. */
export const GCM_CONTEXT_BYTES = 11;
/** "WN" and the version of the layout. */
const CONTEXT_END = [0x57, 0x4e, 1];

/** @throws if this machine has no library for it. */
export function factoryOf(ciphers: AeadCiphers, cipher: DataCipher): AeadFactory {
  const factory = cipher === 'aegis-256' ? ciphers.aegis : ciphers.aead;
  if (factory == null) throw new Error(`this host has no library for ${cipher}`);
  return factory;
}

/** One direction of a connection. */
export interface Direction {
  readonly cipher: DataCipher;
  /** 0: the first data plane. */
  readonly lane: number;
  readonly connectionUid: bigint;
  readonly sender: PeerName;
  readonly receiver: PeerName;
}

/** The owner wipes key and salt. */
export interface EpochKeys {
  readonly epoch: number;
  readonly key: Uint8Array;
  /** First four bytes of every nonce. */
  readonly salt: Uint8Array;
  /** sender (6) ‖ epoch u16be ‖ "WN" ‖ 1 */
  readonly context: Uint8Array;
}

/** @param sessionKey of the epoch, see mesh/peer/rekeying.ts. Secret, not kept. */
export function deriveEpochKeys(
  { cipher, lane, connectionUid, sender, receiver }: Direction,
  epoch: number,
  sessionKey: Uint8Array,
): EpochKeys {
  const uid = new ByteWriter(8).u64be(connectionUid).finish();
  const context = new Uint8Array(GCM_CONTEXT_BYTES);
  writeU48(context, 0, sender);
  writeU16(context, 6, epoch & 0xffff);
  context.set(CONTEXT_END, 8);
  const label = `weave-net data ${cipher} 1 key${lane === 0 ? '' : ` of lane ${lane}`}`;
  return { epoch, context, ...expandKey(sessionKey, uid, label, sender, receiver) };
}

/** Key and salt for what one peer seals for another one: HKDF with `label` and both names. */
export function expandKey(
  secret: Uint8Array,
  hkdfSalt: Uint8Array,
  label: string,
  sender: PeerName,
  receiver: PeerName,
): { readonly key: Uint8Array; readonly salt: Uint8Array } {
  const info = new ByteWriter(48).bytes(utf8(label)).u48be(sender).u48be(receiver).finish();
  const bytes = new Uint8Array(hkdfSync('sha256', secret, hkdfSalt, info, KEY_BYTES + SALT_BYTES));
  return { key: bytes.subarray(0, KEY_BYTES), salt: bytes.subarray(KEY_BYTES) };
}
