/**
 * Derives the AEAD keys of a connection with HKDF-SHA256 (RFC 5869). Each direction has its own
 * key, and each rekey starts a new key generation, called an epoch. The HKDF parameters are:
 *
 *   secret  the session key of the epoch
 *   salt    the connection UID, as a big-endian 64-bit integer
 *   info    "weave-net data CIPHER 1 key", then the sender's and receiver's 6-byte peer names
 *   output  a 32-byte key, then a 4-byte nonce salt
 *
 * For lane N, the label ends with "key of lane N". Each lane needs its own key because its nonces
 * start at zero.
 */
import { hkdfSync } from 'node:crypto';
import { ByteWriter, encodeUtf8 } from '../../lib/core/bytes.ts';
import type { AeadCiphers, AeadFactory } from '../../lib/core/crypto/datagram-ciphers.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { DataCipher } from '../../mesh/transport/overlay-transport.ts';
import {
  AEAD_KEY_EPOCH_MASK,
  WIRE_PEER_NAME_BYTES,
  writeU16,
  writeU48,
} from '../packet/datagram-layout.ts';

const KEY_BYTES = 32;
const SALT_BYTES = 4;
/** Size of the AEAD's additional authenticated data, excluding the trailing length field. */
export const AEAD_ASSOCIATED_DATA_BYTES = 11;
/**
 * The last three bytes of the additional authenticated data: the ASCII letters "WN" and the format
 * version.
 */
const CONTEXT_END = [0x57, 0x4e, 1];

/**
 * Returns the implementation of an AEAD cipher. Throws if the cipher's library is not available.
 */
export function getAeadFactory(ciphers: AeadCiphers, cipher: DataCipher): AeadFactory {
  const factories: Partial<Record<DataCipher, AeadFactory | null | undefined>> = {
    'aegis-256': ciphers.aegis,
    'aes-256-gcm': ciphers.aesGcm,
    'chacha20-poly1305': ciphers.chaCha,
  };
  const factory = factories[cipher];
  if (factory == null)
    throw new Error(`no library for the ${cipher} cipher is available on this host`);
  return factory;
}

/** The parameters for deriving the encryption key of one direction of a connection. */
export interface KeyDerivationContext {
  readonly cipher: DataCipher;
  /** Index of the data plane thread that uses the key, where 0 is the primary thread. */
  readonly lane: number;
  readonly connectionUid: bigint;
  readonly sender: PeerName;
  readonly receiver: PeerName;
}

/** Key material for one epoch. The caller must wipe `key` and `nonceSalt` after use. */
export interface EpochKeys {
  readonly epoch: number;
  readonly key: Uint8Array;
  /** The first four bytes of every nonce. */
  readonly nonceSalt: Uint8Array;
  /**
   * The AEAD's additional authenticated data. It consists of the sender's 6-byte peer name, the
   * 16-bit big-endian epoch number, the ASCII letters "WN" and the version byte 1.
   */
  readonly associatedData: Uint8Array;
}

/**
 * Derives the keys for one direction from the epoch's session key (mesh/peer/session-rekeyer.ts).
 * The session key is not retained.
 */
export function deriveEpochKeys(
  { cipher, lane, connectionUid, sender, receiver }: KeyDerivationContext,
  epoch: number,
  sessionKey: Uint8Array,
): EpochKeys {
  const uid = new ByteWriter(8).u64be(connectionUid).finish();
  const associatedData = new Uint8Array(AEAD_ASSOCIATED_DATA_BYTES);
  writeU48(associatedData, 0, sender);
  writeU16(associatedData, 6, epoch & AEAD_KEY_EPOCH_MASK);
  associatedData.set(CONTEXT_END, 8);
  const label = `weave-net data ${cipher} 1 key${lane === 0 ? '' : ` of lane ${lane}`}`;
  return {
    epoch,
    associatedData,
    ...deriveKeyAndNonceSalt(sessionKey, uid, label, sender, receiver),
  };
}

/** Derives the 6-byte alias that starts the pieces of one direction, from the first session key. */
export function derivePieceAlias(
  { lane, sender, receiver }: Pick<KeyDerivationContext, 'lane' | 'sender' | 'receiver'>,
  sessionKey: Uint8Array,
): Uint8Array {
  const label = `weave-net piece alias 1 of lane ${lane}`;
  const { key } = deriveKeyAndNonceSalt(sessionKey, new Uint8Array(0), label, sender, receiver);
  return key.slice(0, WIRE_PEER_NAME_BYTES);
}

/**
 * Derives a key and nonce salt for traffic from `sender` to `receiver`. The HKDF info is `label`
 * followed by both peer names.
 */
export function deriveKeyAndNonceSalt(
  secret: Uint8Array,
  hkdfSalt: Uint8Array,
  label: string,
  sender: PeerName,
  receiver: PeerName,
): { readonly key: Uint8Array; readonly nonceSalt: Uint8Array } {
  const info = new ByteWriter(48).bytes(encodeUtf8(label)).u48be(sender).u48be(receiver).finish();
  const bytes = new Uint8Array(hkdfSync('sha256', secret, hkdfSalt, info, KEY_BYTES + SALT_BYTES));
  return { key: bytes.subarray(0, KEY_BYTES), nonceSalt: bytes.subarray(KEY_BYTES) };
}
