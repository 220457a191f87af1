/**
 * A handshake of the Noise Protocol Framework (revision 34) with its extension `hfs`, which adds
 * ML-KEM: a list of tokens, and the machine that runs it. All keys between our hosts come from it.
 *
 *   MEET     hosts that don't know each other, but the same secret (psk)
 *   RENEW    hosts that know each other's keys
 *
 * Sources: noiseprotocol.org/noise.html; github.com/noiseprotocol/noise_hfs_spec.
 */
import { createCipheriv, createDecipheriv, createHash, createHmac } from 'node:crypto';
import { concatBytes, utf8, wipe } from '../bytes.js';
import { DecodeError } from '../errors.js';
import type { Random } from '../random.js';
import { AgreementKey } from './agreement-key.js';
import {
  KEM_CIPHERTEXT_BYTES,
  KEM_PUBLIC_KEY_BYTES,
  type KemKeyPair,
  kemKeyPair,
  kemOpen,
  kemSeal,
} from './ml-kem.js';

export interface Pattern {
  readonly name: string;
  /** Both ends know each other's static keys before. */
  readonly knowsKeys: boolean;
  /**
   * The tokens of each message. Sent are `e`, a fresh key; `s`, the static one; `e1` and `ekem1`,
   * key and ciphertext of ML-KEM. Mixed in are `psk`, and what two keys give: `es`, the initiator's
   * fresh one and the responder's static one.
   */
  readonly messages: readonly string[];
}

export const MEET: Pattern = {
  name: 'XXhfs+psk0_25519+MLKEM768',
  knowsKeys: false,
  messages: ['psk e e1', 'e ee ekem1 s es', 's se'],
};
export const RENEW: Pattern = {
  name: 'KKhfs_25519+MLKEM768',
  knowsKeys: true,
  messages: ['e es e1 ss', 'e ee ekem1 se'],
};

/** What keys are for. Independent of each other, whatever they come from. */
export const KeyPurpose = {
  /** psk of sessions, from the door of the network, and of those who join, from their token. */
  door: 'weave-net 3 door',
  join: 'weave-net 3 join',
  /** Datagrams, and frames that relays can't read. */
  data: 'weave-net 3 data',
  /** Messages of mesh/pair/direct-links-through-nat.ts. */
  directLink: 'weave-net 3 direct link',
} as const;
type KeyPurpose = (typeof KeyPurpose)[keyof typeof KeyPurpose];

const SUITE = 'ChaChaPoly_SHA256';
const CIPHER = 'chacha20-poly1305';
const HASH_BYTES = 32;
const KEY_BYTES = 32;
const TAG = { authTagLength: 16 } as const;
const NOTHING: Uint8Array = new Uint8Array(0);
/** The first message of `MEET`, without its payload. */
export const HELLO_BYTES = KEY_BYTES + KEM_PUBLIC_KEY_BYTES + 2 * TAG.authTagLength;

export interface NoiseOptions {
  readonly initiator: boolean;
  /** Never sent: both ends must have the same, or the first sealed message is refused. */
  readonly prologue: Uint8Array;
  /** Our static key. */
  readonly own?: AgreementKey;
  /** Their static key, if the pattern knows it. */
  readonly theirs?: Uint8Array;
  /** 32 bytes each, in the order of the tokens. */
  readonly psks?: readonly Uint8Array[];
  readonly random: Random;
}

/** Replaced as a whole: its arrays never change. */
interface State {
  /** From which all keys come. */
  chain: Uint8Array;
  /** Of all that was said so far. */
  hash: Uint8Array;
  /** Seals what follows; null: nothing does yet. */
  key: Uint8Array | null;
  /** Messages that `key` has sealed. */
  sealed: number;
  /** Messages of the pattern, and psks, that are used up. */
  turn: number;
  psks: number;
  own?: AgreementKey;
  theirs?: Uint8Array;
  ownKem?: KemKeyPair;
  theirKem?: Uint8Array;
  theirStatic?: Uint8Array | undefined;
}

/** Seals the messages of one direction, or opens them. */
export class MessageCipher {
  readonly #key: Uint8Array;
  #count = 0;

  constructor(key: Uint8Array) {
    this.#key = key;
  }

  /** @returns 16 bytes more. */
  seal(message: Uint8Array): Uint8Array {
    return seal(this.#key, this.#count++, message, NOTHING);
  }

  /** @returns null if the message isn't authentic: nothing can be opened any more. */
  open(sealed: Uint8Array): Uint8Array | null {
    return open(this.#key, this.#count++, sealed, NOTHING);
  }

  dispose(): void {
    wipe(this.#key);
  }
}

export class NoiseHandshake {
  readonly #pattern: Pattern;
  readonly #options: NoiseOptions;
  #state: State;
  /** Of the message that is being written; null: one is being read. */
  #written: Uint8Array[] | null = null;
  /** What is left of the message that is being read. */
  #unread: Uint8Array = NOTHING;

  constructor(pattern: Pattern, options: NoiseOptions) {
    const { initiator, prologue, own, theirs } = options;
    this.#pattern = pattern;
    this.#options = options;
    const name = utf8(`Noise_${pattern.name}_${SUITE}`);
    const isShort = name.length <= HASH_BYTES;
    const hash = isShort
      ? concatBytes(name, new Uint8Array(HASH_BYTES - name.length))
      : sha256(name);
    this.#state = { chain: hash, hash, key: null, sealed: 0, turn: 0, psks: 0 };
    this.#state.theirStatic = theirs;
    this.#mixHash(prologue);
    if (!pattern.knowsKeys) return;
    const keys = [own?.publicKey, theirs] as Uint8Array[];
    for (const key of initiator ? keys : keys.reverse()) this.#mixHash(key);
  }

  get isOver(): boolean {
    return this.#state.turn === this.#pattern.messages.length;
  }

  /** Their static key, 32 bytes, once it is known. */
  get theirKey(): Uint8Array {
    return this.#state.theirStatic as Uint8Array;
  }

  /** 32 bytes that no other handshake has. Not secret. */
  get hash(): Uint8Array {
    return this.#state.hash;
  }

  write(payload: Uint8Array = NOTHING): Uint8Array {
    this.#written = [];
    this.#takeTurn(payload);
    return concatBytes(...this.#written);
  }

  /**
   * @returns the payload
   * @throws {DecodeError} `handshake-forged` and others; it is as if the message had not come
   */
  read(message: Uint8Array): Uint8Array {
    const before = { ...this.#state };
    this.#written = null;
    this.#unread = message;
    try {
      return this.#takeTurn(NOTHING);
    } catch (error) {
      this.#state = before;
      throw error;
    }
  }

  /** What seals our messages from now on, and what opens theirs. */
  split(): { readonly sealer: MessageCipher; readonly opener: MessageCipher } {
    const [first, second] = this.#expand(NOTHING, 2) as [Uint8Array, Uint8Array];
    const [ours, theirs] = this.#options.initiator ? [first, second] : [second, first];
    return { sealer: new MessageCipher(ours), opener: new MessageCipher(theirs) };
  }

  /** @returns 32 bytes that both ends have. Secret. */
  export(purpose: KeyPurpose): Uint8Array {
    return this.#expand(utf8(purpose), 1)[0] as Uint8Array;
  }

  /** Wipes its secrets. Keys that it has given stay. */
  dispose(): void {
    const { chain, key, own, ownKem } = this.#state;
    own?.dispose();
    for (const secret of [chain, key, ownKem?.secretKey]) if (secret) wipe(secret);
  }

  /** @returns the payload. */
  #takeTurn(payload: Uint8Array): Uint8Array {
    const tokens = this.#pattern.messages[this.#state.turn];
    if (tokens === undefined) throw new DecodeError('handshake-over', 'handshake is over');
    for (const token of tokens.split(' ')) this.#step(token);
    this.#state.turn++;
    return this.#pass(payload, this.#unread.length - this.#overhead);
  }

  #step(token: string): void {
    const [state, { own, random }] = [this.#state, this.#options];
    const writes = this.#written !== null;
    if (token === 'e') {
      if (writes) state.own = new AgreementKey(random.bytes(KEY_BYTES));
      const key = this.#passOpenly(state.own?.publicKey, KEY_BYTES);
      if (!writes) state.theirs = key;
      if (this.#options.psks !== undefined) this.#mixKey(key.slice());
    } else if (token === 's') {
      const key = this.#pass(own?.publicKey, KEY_BYTES);
      if (!writes) state.theirStatic = key;
    } else if (token === 'e1') {
      if (writes) state.ownKem = kemKeyPair(random);
      const key = this.#pass(state.ownKem?.publicKey, KEM_PUBLIC_KEY_BYTES);
      if (!writes) state.theirKem = key;
    } else if (token === 'ekem1') {
      const made = writes ? kemSeal(state.theirKem as Uint8Array, random) : null;
      const ciphertext = this.#pass(made?.ciphertext, KEM_CIPHERTEXT_BYTES);
      this.#mixKey(made?.secret ?? kemOpen(ciphertext, (state.ownKem as KemKeyPair).secretKey));
    } else if (token === 'psk') {
      this.#mixPsk(this.#options.psks?.[state.psks++] as Uint8Array);
    } else {
      this.#mixKey(this.#agree(token));
    }
  }

  /** @param token which keys of initiator and responder, `e` or `s` each. */
  #agree([initiators, responders]: string): Uint8Array {
    const { own: ownStatic, initiator } = this.#options;
    const { own, theirs, theirStatic } = this.#state;
    const [ourKind, theirKind] = initiator ? [initiators, responders] : [responders, initiators];
    const ourKey = (ourKind === 'e' ? own : ownStatic) as AgreementKey;
    return ourKey.agreeWith((theirKind === 'e' ? theirs : theirStatic) as Uint8Array);
  }

  /** Writes a part of the message, or reads it. @returns it in clear; a copy if it was read. */
  #pass(ours: Uint8Array | undefined, bytes: number): Uint8Array {
    const { key, hash } = this.#state;
    if (key === null) return this.#passOpenly(ours, bytes);
    const number = this.#state.sealed++;
    if (this.#written !== null) {
      const plain = ours as Uint8Array;
      this.#passOpenly(seal(key, number, plain, hash), 0);
      return plain;
    }
    const plain = open(key, number, this.#passOpenly(undefined, bytes + this.#overhead), hash);
    if (plain === null) throw new DecodeError('handshake-forged', 'handshake does not open');
    return plain;
  }

  #passOpenly(ours: Uint8Array | undefined, bytes: number): Uint8Array {
    const part = this.#written === null ? this.#take(bytes) : (ours as Uint8Array);
    this.#written?.push(part);
    this.#mixHash(part);
    return part;
  }

  get #overhead(): number {
    return this.#state.key === null ? 0 : TAG.authTagLength;
  }

  #take(bytes: number): Uint8Array {
    if (bytes < 0 || this.#unread.length < bytes) {
      throw new DecodeError('handshake-short', 'handshake is too short');
    }
    // Not `slice`, which doesn't copy if the message is a Buffer.
    const taken = new Uint8Array(this.#unread.subarray(0, bytes));
    this.#unread = this.#unread.subarray(bytes);
    return taken;
  }

  #mixHash(data: Uint8Array): void {
    this.#state.hash = sha256(this.#state.hash, data);
  }

  /** @param secret is wiped. */
  #mixKey(secret: Uint8Array): void {
    const [chain, key] = this.#expand(secret, 2) as [Uint8Array, Uint8Array];
    wipe(secret);
    Object.assign(this.#state, { chain, key, sealed: 0 });
  }

  #mixPsk(psk: Uint8Array): void {
    const [chain, hash, key] = this.#expand(psk, 3) as [Uint8Array, Uint8Array, Uint8Array];
    this.#mixHash(hash);
    Object.assign(this.#state, { chain, key, sealed: 0 });
  }

  /** HKDF-SHA256 (RFC 5869) without info, with the chain as its salt. */
  #expand(input: Uint8Array, count: number): Uint8Array[] {
    const key = hmac(this.#state.chain, input);
    const outputs: Uint8Array[] = [];
    for (let i = 1; i <= count; i++) {
      outputs.push(hmac(key, outputs.at(-1) ?? NOTHING, Uint8Array.of(i)));
    }
    wipe(key);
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

/** @returns null if it isn't authentic. */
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
    return concatBytes(cipher.update(sealed.subarray(0, end)), cipher.final());
  } catch {
    return null;
  }
}

/** 0 u32 ‖ number u64le. */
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
