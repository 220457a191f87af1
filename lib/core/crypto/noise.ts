/**
 * Implements handshakes from the Noise Protocol Framework (revision 34), with the `hfs` extension
 * that adds ML-KEM. All keys between v3 peers are derived from these handshakes. There are two
 * patterns:
 *
 *   XX   for hosts that share a PSK but do not know each other's static keys
 *   KK   for hosts that already know each other's static keys
 *
 * Sources: noiseprotocol.org/noise.html; github.com/noiseprotocol/noise_hfs_spec.
 */
import { createCipheriv, createDecipheriv, createHash, createHmac } from 'node:crypto';
import { concatBytes, encodeUtf8, wipeBytes } from '../bytes.ts';
import { DecodeError } from '../errors.ts';
import type { Random } from '../random.ts';
import {
  generateKemKeyPair,
  KEM_CIPHERTEXT_BYTES,
  KEM_PUBLIC_KEY_BYTES,
  type KemKeyPair,
  kemDecapsulate,
  kemEncapsulate,
} from './ml-kem.ts';
import { X25519KeyPair } from './nacl.ts';

export interface NoisePattern {
  readonly name: string;
  /** Whether both sides know each other's static public keys before the handshake starts. */
  readonly hasPreknownStaticKeys: boolean;
  /**
   * The steps of each handshake message, written as space-separated Noise tokens. The tokens `e`
   * and `s` send the ephemeral and the static public key. The tokens `e1` and `ekem1` send the
   * ML-KEM public key and ciphertext. The token `psk` and Diffie-Hellman tokens such as `es` mix a
   * secret into the chaining key.
   */
  readonly messages: readonly string[];
}

export const NOISE_XX_PATTERN: NoisePattern = {
  name: 'XXhfs+psk0_25519+MLKEM768',
  hasPreknownStaticKeys: false,
  messages: ['psk e e1', 'e ee ekem1 s es', 's se'],
};
export const NOISE_KK_PATTERN: NoisePattern = {
  name: 'KKhfs_25519+MLKEM768',
  hasPreknownStaticKeys: true,
  messages: ['e es e1 ss', 'e ee ekem1 se'],
};

/** Labels for key derivation. Keys with different labels are independent. */
export const KeyDerivationLabel = {
  /**
   * Labels for deriving the pre-shared key of a Noise handshake. The first label is used when hosts
   * authenticate with the network password. The second is used when a new host authenticates with a
   * join token.
   */
  session: 'weave-net 3 session psk',
  join: 'weave-net 3 join',
  /** Label for the tag with which a running host names its network in a join request. */
  joinNetworkTag: 'weave-net 3 join network tag',
  /** Label for the keys that encrypt datagrams and end-to-end relayed frames. */
  data: 'weave-net 3 data',
} as const;
type KeyDerivationLabel = (typeof KeyDerivationLabel)[keyof typeof KeyDerivationLabel];

const SUITE = 'ChaChaPoly_SHA256';
const CIPHER = 'chacha20-poly1305';
const HASH_BYTES = 32;
const KEY_BYTES = 32;
const TAG = { authTagLength: 16 } as const;
const EMPTY: Uint8Array = new Uint8Array(0);
/** Size of the first message of the XX handshake, excluding its payload. */
export const NOISE_XX_FIRST_MESSAGE_BYTES =
  KEY_BYTES + KEM_PUBLIC_KEY_BYTES + 2 * TAG.authTagLength;

export interface NoiseOptions {
  readonly isInitiator: boolean;
  /**
   * The Noise prologue. It is never sent, but the handshake fails unless both sides use the same
   * bytes.
   */
  readonly prologue: Uint8Array;
  /** The local static key. */
  readonly localStatic?: X25519KeyPair;
  /** The remote static public key, for patterns in which it is known in advance. */
  readonly remoteStatic?: Uint8Array;
  /** The 32-byte pre-shared keys, in the order of the `psk` tokens. */
  readonly psks?: readonly Uint8Array[];
  readonly random: Random;
}

/**
 * The state of a Noise handshake. Processing a message replaces the byte arrays in this object, but
 * never modifies their contents. A shallow copy is therefore enough to restore the state after an
 * invalid message.
 */
interface HandshakeState {
  /** The chaining key, from which all other keys are derived. */
  chainingKey: Uint8Array;
  /** The hash of the handshake transcript so far. */
  hash: Uint8Array;
  /** The current encryption key, or null if no key has been derived yet. */
  key: Uint8Array | null;
  /**
   * The number of handshake fields encrypted or decrypted with the current key. This count is used
   * as the next nonce.
   */
  nonce: number;
  /** The index of the next handshake message in the Noise pattern. */
  messageIndex: number;
  psksUsed: number;
  localEphemeral?: X25519KeyPair;
  remoteEphemeral?: Uint8Array;
  localKem?: KemKeyPair;
  remoteKemKey?: Uint8Array;
  remoteStatic?: Uint8Array | undefined;
}

/** Encrypts or decrypts the transport messages of one direction. */
export class MessageCipher {
  readonly #key: Uint8Array;
  #nonce = 0;

  constructor(key: Uint8Array) {
    this.#key = key;
  }

  /** Encrypts a message. The result is 16 bytes longer. */
  seal(message: Uint8Array): Uint8Array {
    return seal(this.#key, this.#nonce++, message, EMPTY);
  }

  /**
   * Decrypts a message. Returns null if authentication fails, after which the cipher must be
   * discarded.
   */
  open(sealed: Uint8Array): Uint8Array | null {
    return open(this.#key, this.#nonce++, sealed, EMPTY);
  }

  dispose(): void {
    wipeBytes(this.#key);
  }
}

export class NoiseHandshake {
  readonly #pattern: NoisePattern;
  readonly #options: NoiseOptions;
  #state: HandshakeState;
  /**
   * The fields of the outgoing handshake message so far. It is null while an incoming message is
   * being read.
   */
  #outgoingFields: Uint8Array[] | null = null;
  /** The unread remainder of the incoming message. */
  #unreadBytes: Uint8Array = EMPTY;

  constructor(pattern: NoisePattern, options: NoiseOptions) {
    const { isInitiator, prologue, localStatic, remoteStatic } = options;
    this.#pattern = pattern;
    this.#options = options;
    const name = encodeUtf8(`Noise_${pattern.name}_${SUITE}`);
    const isShort = name.length <= HASH_BYTES;
    const hash = isShort
      ? concatBytes(name, new Uint8Array(HASH_BYTES - name.length))
      : sha256(name);
    this.#state = { chainingKey: hash, hash, key: null, nonce: 0, messageIndex: 0, psksUsed: 0 };
    this.#state.remoteStatic = remoteStatic;
    this.#mixHash(prologue);
    if (!pattern.hasPreknownStaticKeys) return;
    const keys = [localStatic?.publicKey, remoteStatic] as Uint8Array[];
    for (const key of isInitiator ? keys : keys.reverse()) this.#mixHash(key);
  }

  get isComplete(): boolean {
    return this.#state.messageIndex === this.#pattern.messages.length;
  }

  /**
   * The peer's 32-byte static public key. Unless the key was supplied in the options, it is
   * available only after the handshake message that carries it has been read.
   */
  get remoteStaticKey(): Uint8Array {
    return this.#state.remoteStatic as Uint8Array;
  }

  /** The 32-byte handshake hash, which uniquely identifies this handshake. It is not secret. */
  get hash(): Uint8Array {
    return this.#state.hash;
  }

  write(payload: Uint8Array = EMPTY): Uint8Array {
    this.#outgoingFields = [];
    this.#processMessage(payload);
    return concatBytes(...this.#outgoingFields);
  }

  /**
   * Processes an incoming handshake message and returns its payload. On failure, the handshake
   * state is left unchanged.
   * @throws {DecodeError} `handshake-forged` or another code if the message is invalid.
   */
  read(message: Uint8Array): Uint8Array {
    const before = { ...this.#state };
    this.#outgoingFields = null;
    this.#unreadBytes = message;
    try {
      return this.#processMessage(EMPTY);
    } catch (error) {
      this.#state = before;
      throw error;
    }
  }

  /** Derives the transport ciphers for outgoing and incoming messages. */
  split(): { readonly sealer: MessageCipher; readonly opener: MessageCipher } {
    const [first, second] = this.#deriveKeys(EMPTY, 2) as [Uint8Array, Uint8Array];
    const [outgoing, incoming] = this.#options.isInitiator ? [first, second] : [second, first];
    return { sealer: new MessageCipher(outgoing), opener: new MessageCipher(incoming) };
  }

  /**
   * Derives a 32-byte key for the given purpose from the completed handshake. Both sides get the
   * same key.
   */
  export(purpose: KeyDerivationLabel): Uint8Array {
    return this.#deriveKeys(encodeUtf8(purpose), 1)[0] as Uint8Array;
  }

  /** Wipes the handshake's secrets. Keys that were already exported remain valid. */
  dispose(): void {
    const { chainingKey, key, localEphemeral, localKem } = this.#state;
    localEphemeral?.dispose();
    for (const secret of [chainingKey, key, localKem?.secretKey]) if (secret) wipeBytes(secret);
  }

  /** Writes or reads the next handshake message and returns its payload. */
  #processMessage(payload: Uint8Array): Uint8Array {
    const tokens = this.#pattern.messages[this.#state.messageIndex];
    if (tokens === undefined)
      throw new DecodeError('handshake-complete', 'the handshake is already complete');
    for (const token of tokens.split(' ')) this.#processToken(token);
    this.#state.messageIndex++;
    return this.#processField(payload, this.#unreadBytes.length - this.#overheadBytes);
  }

  #processToken(token: string): void {
    const state = this.#state;
    const { localStatic, random } = this.#options;
    const writes = this.#outgoingFields !== null;
    if (token === 'e') {
      if (writes) state.localEphemeral = new X25519KeyPair(random.bytes(KEY_BYTES));
      const key = this.#processRawField(state.localEphemeral?.publicKey, KEY_BYTES);
      if (!writes) state.remoteEphemeral = key;
      if (this.#options.psks !== undefined) this.#mixKey(key.slice());
    } else if (token === 's') {
      const key = this.#processField(localStatic?.publicKey, KEY_BYTES);
      if (!writes) state.remoteStatic = key;
    } else if (token === 'e1') {
      if (writes) state.localKem = generateKemKeyPair(random);
      const key = this.#processField(state.localKem?.publicKey, KEM_PUBLIC_KEY_BYTES);
      if (!writes) state.remoteKemKey = key;
    } else if (token === 'ekem1') {
      const made = writes ? kemEncapsulate(state.remoteKemKey as Uint8Array, random) : null;
      const ciphertext = this.#processField(made?.ciphertext, KEM_CIPHERTEXT_BYTES);
      this.#mixKey(
        made?.secret ?? kemDecapsulate(ciphertext, (state.localKem as KemKeyPair).secretKey),
      );
    } else if (token === 'psk') {
      this.#mixPsk(this.#options.psks?.[state.psksUsed++] as Uint8Array);
    } else {
      this.#mixKey(this.#diffieHellman(token));
    }
  }

  /**
   * Performs the Diffie-Hellman operation for a Noise token such as `es`. The first letter selects
   * the initiator's key and the second selects the responder's key (`e` is ephemeral, `s` is
   * static).
   */
  #diffieHellman([initiators, responders]: string): Uint8Array {
    const { localStatic, isInitiator } = this.#options;
    const { localEphemeral, remoteEphemeral, remoteStatic } = this.#state;
    const [localKind, remoteKind] = isInitiator
      ? [initiators, responders]
      : [responders, initiators];
    const localKey = (localKind === 'e' ? localEphemeral : localStatic) as X25519KeyPair;
    return localKey.agreeWith((remoteKind === 'e' ? remoteEphemeral : remoteStatic) as Uint8Array);
  }

  /**
   * Processes one field of a handshake message. When writing, it appends `outgoing` to the message.
   * When reading, it consumes a field with `bytes` bytes of plaintext. The field is encrypted if
   * the handshake has already derived a key. Returns the field's plaintext.
   */
  #processField(outgoing: Uint8Array | undefined, bytes: number): Uint8Array {
    const { key, hash } = this.#state;
    if (key === null) return this.#processRawField(outgoing, bytes);
    const number = this.#state.nonce++;
    if (this.#outgoingFields !== null) {
      const plain = outgoing as Uint8Array;
      this.#processRawField(seal(key, number, plain, hash), 0);
      return plain;
    }
    const plain = open(
      key,
      number,
      this.#processRawField(undefined, bytes + this.#overheadBytes),
      hash,
    );
    if (plain === null)
      throw new DecodeError('handshake-forged', 'handshake message failed authentication');
    return plain;
  }

  #processRawField(outgoing: Uint8Array | undefined, bytes: number): Uint8Array {
    const part = this.#outgoingFields === null ? this.#takeBytes(bytes) : (outgoing as Uint8Array);
    this.#outgoingFields?.push(part);
    this.#mixHash(part);
    return part;
  }

  get #overheadBytes(): number {
    return this.#state.key === null ? 0 : TAG.authTagLength;
  }

  #takeBytes(bytes: number): Uint8Array {
    if (bytes < 0 || this.#unreadBytes.length < bytes) {
      throw new DecodeError('handshake-short', 'handshake message is too short');
    }
    // Copy the bytes with the Uint8Array constructor. Calling `slice` would not make a copy if the
    // message is a Node.js Buffer.
    const taken = new Uint8Array(this.#unreadBytes.subarray(0, bytes));
    this.#unreadBytes = this.#unreadBytes.subarray(bytes);
    return taken;
  }

  #mixHash(data: Uint8Array): void {
    this.#state.hash = sha256(this.#state.hash, data);
  }

  /** Mixes a secret into the chaining key, and then wipes the secret. */
  #mixKey(secret: Uint8Array): void {
    const [chainingKey, key] = this.#deriveKeys(secret, 2) as [Uint8Array, Uint8Array];
    wipeBytes(secret);
    Object.assign(this.#state, { chainingKey, key, nonce: 0 });
  }

  #mixPsk(psk: Uint8Array): void {
    const [chainingKey, hash, key] = this.#deriveKeys(psk, 3) as [
      Uint8Array,
      Uint8Array,
      Uint8Array,
    ];
    this.#mixHash(hash);
    Object.assign(this.#state, { chainingKey, key, nonce: 0 });
  }

  /**
   * Derives `count` keys with HKDF-SHA256 (RFC 5869), using the chaining key as salt and empty
   * info.
   */
  #deriveKeys(input: Uint8Array, count: number): Uint8Array[] {
    const key = hmac(this.#state.chainingKey, input);
    const outputs: Uint8Array[] = [];
    for (let i = 1; i <= count; i++) {
      outputs.push(hmac(key, outputs.at(-1) ?? EMPTY, Uint8Array.of(i)));
    }
    wipeBytes(key);
    return outputs;
  }
}

function seal(
  key: Uint8Array,
  number: number,
  message: Uint8Array,
  context: Uint8Array,
): Uint8Array {
  const cipher = createCipheriv(CIPHER, key, nonceOf(number), TAG);
  cipher.setAAD(context, { plaintextLength: message.length });
  return concatBytes(cipher.update(message), cipher.final(), cipher.getAuthTag());
}

/** Decrypts with ChaCha20-Poly1305. Returns null if authentication fails. */
function open(
  key: Uint8Array,
  number: number,
  sealed: Uint8Array,
  context: Uint8Array,
): Uint8Array | null {
  const end = sealed.length - TAG.authTagLength;
  if (end < 0) return null;
  const cipher = createDecipheriv(CIPHER, key, nonceOf(number), TAG);
  cipher.setAAD(context, { plaintextLength: end });
  cipher.setAuthTag(sealed.subarray(end));
  try {
    const { buffer, byteOffset, length } = cipher.update(sealed.subarray(0, end));
    cipher.final();
    return new Uint8Array(buffer, byteOffset, length);
  } catch {
    return null;
  }
}

/** Builds a 12-byte nonce: four zero bytes followed by the counter as u64le. */
function nonceOf(number: number): Uint8Array {
  const nonce = new Uint8Array(12);
  new DataView(nonce.buffer).setBigUint64(4, BigInt(number), true);
  return nonce;
}

const sha256 = (...parts: readonly Uint8Array[]): Uint8Array => {
  const hash = createHash('sha256');
  for (const part of parts) hash.update(part);
  return new Uint8Array(hash.digest());
};

const hmac = (key: Uint8Array, ...parts: readonly Uint8Array[]): Uint8Array => {
  const mac = createHmac('sha256', key);
  for (const part of parts) mac.update(part);
  return new Uint8Array(mac.digest());
};
