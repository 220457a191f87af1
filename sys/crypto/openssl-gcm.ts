/**
 * AES-256-GCM using direct calls into the OpenSSL that is built into Node.
 *
 * OpenSSL's TLS record mode processes a datagram in two calls: one sets the associated data, and
 * the other encrypts or decrypts in place. The explicit nonce is the datagram's counter, which
 * OpenSSL increments itself when sealing. The associated data is passed in an OSSL_PARAM array that
 * is prepared once per key. This is 80 ns faster than calling EVP_CIPHER_CTX_ctrl.
 * Source: EVP_EncryptInit(3), "AEAD INTERFACE" and "tlsaad"; OSSL_PARAM(3); RFC 5288 section 3.
 */
import koffi from 'koffi';
import type { AeadFactory } from '../../core/crypto/datagram-ciphers.js';
import { BufferAddressCache, NativeMemory } from '../native-memory.js';
import {
  AAD_BYTES,
  AEAD_KEY_BYTES,
  AEAD_NONCE_COUNTER_BYTES,
  AEAD_NONCE_SALT_BYTES,
  AEAD_OVERHEAD_BYTES,
  type AeadBackendKey,
  createAeadFactory,
  writePlaintextLengthToAad,
} from './aead.js';
import { findNativeFunctionAddress, NativeCallBatch } from './native-call-batch.js';

const EVP_CTRL_GCM_SET_IV_FIXED = 0x12;
const WHOLE_IV = -1;

type Address = number;

interface OpensslEvpBindings {
  readonly newContext: () => Address;
  readonly freeContext: (context: Address) => void;
  readonly aes256Gcm: () => Address;
  readonly init: (
    context: Address,
    cipher: Address,
    engine: Address,
    key: Address,
    iv: Address,
    /** 1 to encrypt, or 0 to decrypt. */
    direction: number,
  ) => number;
  readonly control: (context: Address, type: number, bytes: number, data: Address) => number;
  /**
   * Addresses of the C functions EVP_CIPHER_CTX_set_params and EVP_Cipher, which are both called
   * once per datagram.
   */
  readonly setParameters: Address;
  readonly cipher: Address;
  readonly calls: NativeCallBatch;
  readonly buffers: BufferAddressCache;
}

/** Binds the OpenSSL functions. Throws if this build of Node does not export them. */
function declareEvp(calls: NativeCallBatch): OpensslEvpBindings {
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
    setParameters: findNativeFunctionAddress('EVP_CIPHER_CTX_set_params'),
    cipher: findNativeFunctionAddress('EVP_Cipher'),
    calls,
    buffers: new BufferAddressCache(),
  };
}

/** Loads the OpenSSL backend. Returns null if this process does not export OpenSSL's functions. */
export function loadOpensslGcmBackend(
  createCallBatch = () => new NativeCallBatch(),
): AeadFactory | null {
  try {
    // Use separate call batches for encryption and decryption. This avoids rewriting the constant
    // call arguments whenever the thread switches between encrypting and decrypting.
    const sealing = declareEvp(createCallBatch());
    const opening = { ...sealing, calls: createCallBatch(), buffers: new BufferAddressCache() };
    return createAeadFactory(
      `OpenSSL ${process.versions.openssl}`,
      (isSealing, ...keyMaterial) =>
        new EvpKey(isSealing ? sealing : opening, isSealing, ...keyMaterial),
    );
  } catch {
    return null;
  }
}

/**
 * The following constants describe the memory block that passes the associated data (AAD) to
 * OpenSSL. The block contains the AAD, then the parameter name, then an `OSSL_PARAM` array with one
 * entry and a terminator.
 */
const AAD_NAME = 'tlsaad';
const AAD_NAME_OFFSET = 16;
const PARAMETERS_OFFSET = 24;
const OSSL_PARAM_BYTES = 40;
const OSSL_PARAM_OCTET_STRING = 5;

/**
 * Builds the memory block that passes the associated data to OpenSSL as an OSSL_PARAM array. The
 * block is built when a key is created, and is reused for every datagram.
 */
function aadParameters(context: Uint8Array): NativeMemory {
  const memory = new NativeMemory(PARAMETERS_OFFSET + 2 * OSSL_PARAM_BYTES);
  memory.bytes.set(context);
  memory.setText(AAD_NAME_OFFSET, AAD_NAME);
  memory.setWord(PARAMETERS_OFFSET, memory.address + AAD_NAME_OFFSET);
  memory.setInt(PARAMETERS_OFFSET + 8, OSSL_PARAM_OCTET_STRING);
  memory.setWord(PARAMETERS_OFFSET + 16, memory.address);
  memory.setWord(PARAMETERS_OFFSET + 24, AAD_BYTES);
  return memory;
}

class EvpKey implements AeadBackendKey {
  readonly #evp: OpensslEvpBindings;
  /** OpenSSL's EVP_CIPHER_CTX. */
  readonly #context: Address;
  /**
   * The OSSL_PARAM blocks that hold the associated data. The last datagram of a batch has its own
   * block, because the associated data includes the length and that datagram may be shorter.
   */
  readonly #aad: NativeMemory;
  readonly #lastAad: NativeMemory;
  readonly #ownerId: number;
  readonly #isSealing: boolean;

  constructor(
    evp: OpensslEvpBindings,
    isSealing: boolean,
    key: Uint8Array,
    salt: Uint8Array,
    context: Uint8Array,
  ) {
    this.#evp = evp;
    this.#aad = aadParameters(context);
    this.#lastAad = aadParameters(context);
    this.#ownerId = evp.calls.allocateOwnerId();
    this.#isSealing = isSealing;
    const secret = new NativeMemory(
      AEAD_KEY_BYTES + AEAD_NONCE_SALT_BYTES + AEAD_NONCE_COUNTER_BYTES,
    );
    secret.bytes.set(key);
    secret.bytes.set(salt, AEAD_KEY_BYTES);
    const iv = secret.address + AEAD_KEY_BYTES;
    this.#context = evp.newContext();
    const isMade =
      this.#context !== 0 &&
      evp.init(this.#context, evp.aes256Gcm(), 0, secret.address, 0, isSealing ? 1 : 0) === 1 &&
      evp.control(this.#context, EVP_CTRL_GCM_SET_IV_FIXED, WHOLE_IV, iv) === 1;
    secret.bytes.fill(0);
    if (isMade) return;
    this.destroy();
    throw new Error('OpenSSL failed to initialise AES-256-GCM');
  }

  cryptBatch(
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
    const start = buffers.addressOf(buffer) + offset;
    for (let i = 0; i < count; i++) {
      const isLast = i === count - 1;
      const at = start + i * stride;
      const first = 2 * i;
      const second = first + 1;
      if (calls.claimCall(first, this.#ownerId)) this.#setConstants(first, second);
      calls.setCallWord(first, 2, (isLast ? this.#lastAad : this.#aad).address + PARAMETERS_OFFSET);
      calls.setCallWord(second, 2, at);
      calls.setCallWord(second, 3, at);
      calls.setCallWord(second, 4, isLast ? lastBytes : bytes);
    }
    calls.run(2 * count);
    for (let i = 0; i < count; i++) {
      const isDone = calls.result(2 * i) === 1 && calls.result(2 * i + 1) >= 0;
      results[i] = isDone ? 1 : 0;
    }
  }

  #setConstants(first: number, second: number): void {
    const { calls, setParameters, cipher } = this.#evp;
    calls.setCallWord(first, 0, setParameters);
    calls.setCallWord(first, 1, this.#context);
    calls.setCallWord(second, 0, cipher);
    calls.setCallWord(second, 1, this.#context);
  }

  /**
   * Writes the length field of the associated data. OpenSSL's TLS mode expects this length to
   * include the 8-byte counter, and also the tag when decrypting. OpenSSL subtracts those sizes
   * itself.
   */
  #setLength(aad: NativeMemory, bytes: number): void {
    writePlaintextLengthToAad(
      aad.bytes,
      0,
      this.#isSealing ? bytes - AEAD_OVERHEAD_BYTES + AEAD_NONCE_COUNTER_BYTES : bytes,
    );
  }

  /** Frees the OpenSSL context, which wipes the key. */
  destroy(): void {
    if (this.#context !== 0) this.#evp.freeContext(this.#context);
  }
}
