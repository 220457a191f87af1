/**
 * AES-256-GCM by the OpenSSL that is part of Node, whose functions are called directly.
 *
 * OpenSSL's mode for TLS records processes a datagram in two calls: the first sets the additional
 * data, the second seals or opens in place. Its explicit nonce is the datagram's counter, which
 * OpenSSL counts by itself when sealing. Source: EVP_EncryptInit(3), "AEAD INTERFACE" and "tlsaad";
 * RFC 5288 section 3 for the layout. The first call passes a parameter array (OSSL_PARAM(3)) that
 * is made once for each key, which takes 80 ns less than EVP_CIPHER_CTX_ctrl.
 */
import koffi from 'koffi';
import type { AeadFactory } from '../../core/crypto/datagram-ciphers.js';
import { AddressCache, Memory } from '../memory.js';
import {
  AAD_BYTES,
  aeadOver,
  COUNTER_BYTES,
  KEY_BYTES,
  type LibraryKey,
  OVERHEAD,
  SALT_BYTES,
  setTextLength,
} from './aead.js';
import { CallList, findFunction } from './call-list.js';

const EVP_CTRL_GCM_SET_IV_FIXED = 0x12;
const WHOLE_IV = -1;

type Address = number;

interface Evp {
  readonly newContext: () => Address;
  readonly freeContext: (context: Address) => void;
  readonly aes256Gcm: () => Address;
  readonly init: (
    context: Address,
    cipher: Address,
    engine: Address,
    key: Address,
    iv: Address,
    /** 1 seals, 0 opens. */
    direction: number,
  ) => number;
  readonly control: (context: Address, type: number, bytes: number, data: Address) => number;
  /** These two are called for each datagram, by `calls`. */
  readonly setParameters: Address;
  readonly cipher: Address;
  readonly calls: CallList;
  readonly buffers: AddressCache;
}

/** @throws if this process does not export them, as some builds of Node do not. */
function declareEvp(calls: CallList): Evp {
  const self = koffi.load(null);
  const declare = <T>(prototype: string): T => self.func(prototype) as unknown as T;
  return {
    newContext: declare('uintptr_t EVP_CIPHER_CTX_new()'),
    freeContext: declare('void EVP_CIPHER_CTX_free(uintptr_t)'),
    aes256Gcm: declare('uintptr_t EVP_aes_256_gcm()'),
    init: declare(
      'int EVP_CipherInit_ex(uintptr_t, uintptr_t, uintptr_t, uintptr_t, uintptr_t, int)',
    ),
    control: declare('int EVP_CIPHER_CTX_ctrl(uintptr_t, int, int, uintptr_t)'),
    setParameters: findFunction('EVP_CIPHER_CTX_set_params'),
    cipher: findFunction('EVP_Cipher'),
    calls,
    buffers: new AddressCache(),
  };
}

/** @returns null if the process has no OpenSSL to call. */
export function processAead(makeCalls = () => new CallList()): AeadFactory | null {
  try {
    // Each direction has its own calls, so that question and answer find them ready.
    const sealing = declareEvp(makeCalls());
    const opening = { ...sealing, calls: makeCalls(), buffers: new AddressCache() };
    return aeadOver(
      `OpenSSL ${process.versions.openssl}`,
      (isSealing, ...given) => new EvpKey(isSealing ? sealing : opening, isSealing, ...given),
    );
  } catch {
    return null;
  }
}

/** Where the AAD, its name and the array of one `OSSL_PARAM` and an empty one lie in memory. */
const AAD_NAME = 'tlsaad';
const AAD_NAME_OFFSET = 16;
const PARAMETERS_OFFSET = 24;
const OSSL_PARAM_BYTES = 40;
const OSSL_PARAM_OCTET_STRING = 5;

/** Its address is all that is passed to OpenSSL for each datagram. */
function aadParameters(context: Uint8Array): Memory {
  const memory = new Memory(PARAMETERS_OFFSET + 2 * OSSL_PARAM_BYTES);
  memory.bytes.set(context);
  memory.setText(AAD_NAME_OFFSET, AAD_NAME);
  memory.setWord(PARAMETERS_OFFSET, memory.address + AAD_NAME_OFFSET);
  memory.setInt(PARAMETERS_OFFSET + 8, OSSL_PARAM_OCTET_STRING);
  memory.setWord(PARAMETERS_OFFSET + 16, memory.address);
  memory.setWord(PARAMETERS_OFFSET + 24, AAD_BYTES);
  return memory;
}

class EvpKey implements LibraryKey {
  readonly #evp: Evp;
  /** OpenSSL's EVP_CIPHER_CTX. */
  readonly #context: Address;
  /** For the common length of a group, and for its last datagram. */
  readonly #aad: Memory;
  readonly #lastAad: Memory;
  readonly #purpose: number;
  readonly #isSealing: boolean;

  constructor(
    evp: Evp,
    isSealing: boolean,
    key: Uint8Array,
    salt: Uint8Array,
    context: Uint8Array,
  ) {
    this.#evp = evp;
    this.#aad = aadParameters(context);
    this.#lastAad = aadParameters(context);
    this.#purpose = evp.calls.newPurpose();
    this.#isSealing = isSealing;
    const secret = new Memory(KEY_BYTES + SALT_BYTES + COUNTER_BYTES);
    secret.bytes.set(key);
    secret.bytes.set(salt, KEY_BYTES);
    const iv = secret.address + KEY_BYTES;
    this.#context = evp.newContext();
    const isMade =
      this.#context !== 0 &&
      evp.init(this.#context, evp.aes256Gcm(), 0, secret.address, 0, isSealing ? 1 : 0) === 1 &&
      evp.control(this.#context, EVP_CTRL_GCM_SET_IV_FIXED, WHOLE_IV, iv) === 1;
    secret.bytes.fill(0);
    if (isMade) return;
    this.destroy();
    throw new Error('OpenSSL does not set up AES-256-GCM');
  }

  run(
    buffer: Uint8Array,
    offset: number,
    count: number,
    stride: number,
    bytes: number,
    lastBytes: number,
    results: Uint8Array,
  ): void {
    const { calls, buffers } = this.#evp;
    this.#setLength(this.#aad, bytes);
    this.#setLength(this.#lastAad, lastBytes);
    const start = buffers.of(buffer) + offset;
    for (let i = 0; i < count; i++) {
      const isLast = i === count - 1;
      const at = start + i * stride;
      const first = 2 * i;
      const second = first + 1;
      if (calls.dedicate(first, this.#purpose)) this.#setConstants(first, second);
      calls.set(first, 2, (isLast ? this.#lastAad : this.#aad).address + PARAMETERS_OFFSET);
      calls.set(second, 2, at);
      calls.set(second, 3, at);
      calls.set(second, 4, isLast ? lastBytes : bytes);
    }
    calls.run(2 * count);
    for (let i = 0; i < count; i++) {
      const isDone = calls.result(2 * i) === 1 && calls.result(2 * i + 1) >= 0;
      results[i] = isDone ? 1 : 0;
    }
  }

  #setConstants(first: number, second: number): void {
    const { calls, setParameters, cipher } = this.#evp;
    calls.set(first, 0, setParameters);
    calls.set(first, 1, this.#context);
    calls.set(second, 0, cipher);
    calls.set(second, 1, this.#context);
  }

  /** OpenSSL authenticates the length less the counter; when it opens, less the tag too. */
  #setLength(aad: Memory, bytes: number): void {
    setTextLength(aad.bytes, 0, this.#isSealing ? bytes - OVERHEAD + COUNTER_BYTES : bytes);
  }

  /** OpenSSL wipes the key. */
  destroy(): void {
    if (this.#context !== 0) this.#evp.freeContext(this.#context);
  }
}
