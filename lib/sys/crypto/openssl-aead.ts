/**
 * AES-256-GCM and ChaCha20-Poly1305 using direct calls into the OpenSSL that is built into Node.
 *
 * OpenSSL's TLS record mode processes a datagram in two calls: one sets the associated data, and
 * the other encrypts or decrypts in place. The associated data is passed in an OSSL_PARAM array
 * that is prepared once per key. This is 80 ns faster than calling EVP_CIPHER_CTX_ctrl.
 * Source: EVP_EncryptInit(3), "AEAD INTERFACE" and "tlsaad"; OSSL_PARAM(3).
 */
import { type AeadFactory, MAX_BATCH_DATAGRAMS } from '../../core/crypto/datagram-ciphers.ts';
import { declareCFunction, type Pointer } from '../libc.ts';
import { NativeMemory } from '../native-memory.ts';
import {
  AAD_BYTES,
  AEAD_KEY_BYTES,
  AEAD_NONCE_COUNTER_BYTES,
  AEAD_NONCE_SALT_BYTES,
  AEAD_OVERHEAD_BYTES,
  type AeadBackendKey,
  createAeadFactory,
  type OpensslCipher,
  TAG_BYTES,
  writePlaintextLengthToAad,
} from './aead.ts';
import { findNativeFunctionAddress, NativeCallBatch } from './native-call-batch.ts';

const EVP_CTRL_AEAD_SET_IV_FIXED = 0x12;
const WHOLE_IV = -1;
const IV_BYTES = AEAD_NONCE_SALT_BYTES + AEAD_NONCE_COUNTER_BYTES;

/** The address of a function or an object that belongs to OpenSSL. */
type Address = number;

interface OpensslEvpBindings {
  readonly newContext: () => Address;
  readonly freeContext: (context: Address) => void;
  /** Returns the cipher's EVP_CIPHER. */
  readonly algorithm: () => Address;
  readonly init: (
    context: Address,
    cipher: Address,
    engine: Address,
    key: Pointer,
    iv: Pointer,
    /** 1 to encrypt, or 0 to decrypt. */
    direction: number,
  ) => number;
  readonly control: (context: Address, type: number, bytes: number, data: Pointer) => number;
  /**
   * Addresses of the C functions that are called for each datagram: EVP_CIPHER_CTX_ctrl,
   * EVP_CIPHER_CTX_set_params and EVP_Cipher.
   */
  readonly setIv: Address;
  readonly setParameters: Address;
  readonly cipher: Address;
  readonly calls: NativeCallBatch;
}

/** Binds the OpenSSL functions. Throws if this build of Node does not export them. */
function declareEvp(cipher: OpensslCipher, calls: NativeCallBatch): OpensslEvpBindings {
  return {
    newContext: declareCFunction('uintptr_t EVP_CIPHER_CTX_new()'),
    freeContext: declareCFunction('void EVP_CIPHER_CTX_free(uintptr_t)'),
    algorithm: declareCFunction(`uintptr_t EVP_${cipher.replaceAll('-', '_')}()`),
    init: declareCFunction(
      'int EVP_CipherInit_ex(uintptr_t, uintptr_t, uintptr_t, void*, void*, int)',
    ),
    control: declareCFunction('int EVP_CIPHER_CTX_ctrl(uintptr_t, int, int, void*)'),
    setIv: findNativeFunctionAddress('EVP_CIPHER_CTX_ctrl'),
    setParameters: findNativeFunctionAddress('EVP_CIPHER_CTX_set_params'),
    cipher: findNativeFunctionAddress('EVP_Cipher'),
    calls,
  };
}

/** Loads the OpenSSL backend. Returns null if this process does not export OpenSSL's functions. */
export function loadOpensslBackend(
  cipher: OpensslCipher,
  createCallBatch = () => new NativeCallBatch(),
): AeadFactory | null {
  try {
    // Use separate call batches for encryption and decryption. This avoids rewriting the constant
    // call arguments whenever the thread switches between encrypting and decrypting.
    const sealing = declareEvp(cipher, createCallBatch());
    const opening = { ...sealing, calls: createCallBatch() };
    const Key = cipher === 'aes-256-gcm' ? GcmKey : ChaChaKey;
    return createAeadFactory(
      `OpenSSL ${process.versions.openssl}`,
      (isSealing, ...keyMaterial) =>
        new Key(isSealing ? sealing : opening, isSealing, ...keyMaterial),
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
  memory.setPointer(PARAMETERS_OFFSET, memory, AAD_NAME_OFFSET);
  memory.setInt(PARAMETERS_OFFSET + 8, OSSL_PARAM_OCTET_STRING);
  memory.setPointer(PARAMETERS_OFFSET + 16, memory);
  memory.setWord(PARAMETERS_OFFSET + 24, AAD_BYTES);
  return memory;
}

/**
 * Creates an EVP_CIPHER_CTX whose IV is the salt followed by zeros. Freeing it wipes the key.
 * @param ivBytes The IV length to pass to OpenSSL, which depends on the cipher.
 */
function createContext(
  evp: OpensslEvpBindings,
  isSealing: boolean,
  key: Uint8Array,
  salt: Uint8Array,
  ivBytes: number,
): Address {
  const secret = new NativeMemory(AEAD_KEY_BYTES + IV_BYTES).bytes;
  secret.set(key);
  secret.set(salt, AEAD_KEY_BYTES);
  const iv = secret.subarray(AEAD_KEY_BYTES);
  const context = evp.newContext();
  const isMade =
    context !== 0 &&
    evp.init(context, evp.algorithm(), 0, secret, null, isSealing ? 1 : 0) === 1 &&
    evp.control(context, EVP_CTRL_AEAD_SET_IV_FIXED, ivBytes, iv) === 1;
  secret.fill(0);
  if (isMade) return context;
  evp.freeContext(context);
  throw new Error('OpenSSL failed to initialise the cipher');
}

/**
 * An AES-256-GCM key. The datagram's counter is the explicit nonce of a TLS record, which OpenSSL
 * increments itself when sealing (RFC 5288 section 3).
 */
class GcmKey implements AeadBackendKey {
  readonly #evp: OpensslEvpBindings;
  /** OpenSSL's EVP_CIPHER_CTX. */
  readonly #context: Address;
  /**
   * The OSSL_PARAM blocks that hold the associated data. A shorter last datagram of a batch has
   * its own block, because the associated data includes the length.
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
    this.#context = createContext(evp, isSealing, key, salt, WHOLE_IV);
  }

  cryptBatch(
    memory: NativeMemory,
    offset: number,
    count: number,
    stride: number,
    bytes: number,
    lastBytes: number,
    results: Uint8Array,
  ): void {
    const { calls } = this.#evp;
    this.#setLength(this.#aad, bytes);
    for (let i = 0; i < count; i++) {
      const isLast = i === count - 1;
      const at = offset + i * stride;
      const first = 2 * i;
      const second = first + 1;
      if (calls.claimCall(first, this.#ownerId)) this.#setConstants(first, second);
      calls.setCallPointer(second, 2, memory, at);
      calls.setCallPointer(second, 3, memory, at);
      calls.setCallWord(second, 4, isLast ? lastBytes : bytes);
    }
    if (lastBytes === bytes) calls.run(2 * count);
    else this.#runWithShortLast(count, lastBytes);
    for (let i = 0; i < count; i++) {
      const isDone = calls.result(2 * i) === 1 && calls.result(2 * i + 1) >= 0;
      results[i] = isDone ? 1 : 0;
    }
  }

  /** Runs a batch whose last datagram has a different length, and so its own associated data. */
  #runWithShortLast(count: number, lastBytes: number): void {
    const { calls } = this.#evp;
    this.#setLength(this.#lastAad, lastBytes);
    calls.setCallPointer(2 * count - 2, 2, this.#lastAad, PARAMETERS_OFFSET);
    calls.run(2 * count);
    calls.setCallPointer(2 * count - 2, 2, this.#aad, PARAMETERS_OFFSET);
  }

  #setConstants(first: number, second: number): void {
    const { calls, setParameters, cipher } = this.#evp;
    calls.setCallWord(first, 0, setParameters);
    calls.setCallWord(first, 1, this.#context);
    calls.setCallPointer(first, 2, this.#aad, PARAMETERS_OFFSET);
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

  destroy(): void {
    this.#evp.freeContext(this.#context);
  }
}

/**
 * A ChaCha20-Poly1305 key. Its TLS records have no explicit nonce: OpenSSL XORs the first 8 bytes
 * of the associated data into the end of the IV (RFC 7905 section 2). A third call therefore sets
 * an IV for each datagram, chosen so that the XOR yields the nonce salt ‖ counter.
 */
class ChaChaKey implements AeadBackendKey {
  readonly #evp: OpensslEvpBindings;
  /** OpenSSL's EVP_CIPHER_CTX. */
  readonly #context: Address;
  readonly #aad: NativeMemory;
  readonly #lastAad: NativeMemory;
  /** The IV of each datagram in a batch. */
  readonly #ivs = new NativeMemory(MAX_BATCH_DATAGRAMS * IV_BYTES);
  /** The bytes of a datagram that the length in the associated data must not include. */
  readonly #uncountedBytes: number;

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
    for (let i = 0; i < MAX_BATCH_DATAGRAMS; i++) this.#ivs.bytes.set(salt, i * IV_BYTES);
    // When decrypting, OpenSSL subtracts the size of the tag itself.
    this.#uncountedBytes = AEAD_NONCE_COUNTER_BYTES + (isSealing ? TAG_BYTES : 0);
    this.#context = createContext(evp, isSealing, key, salt, IV_BYTES);
  }

  cryptBatch(
    memory: NativeMemory,
    offset: number,
    count: number,
    stride: number,
    bytes: number,
    lastBytes: number,
    results: Uint8Array,
  ): void {
    const { calls, setIv, setParameters, cipher } = this.#evp;
    writePlaintextLengthToAad(this.#aad.bytes, 0, bytes - this.#uncountedBytes);
    writePlaintextLengthToAad(this.#lastAad.bytes, 0, lastBytes - this.#uncountedBytes);
    const { view } = memory;
    const ivs = this.#ivs;
    for (let i = 0; i < count; i++) {
      const isLast = i === count - 1;
      const at = offset + i * stride;
      const aad = isLast ? this.#lastAad : this.#aad;
      const counterAt = i * IV_BYTES + AEAD_NONCE_SALT_BYTES;
      ivs.view.setInt32(counterAt, view.getInt32(at) ^ aad.view.getInt32(0));
      ivs.view.setInt32(counterAt + 4, view.getInt32(at + 4) ^ aad.view.getInt32(4));
      const call = 3 * i;
      this.#beginCall(call, setIv);
      calls.setCallWord(call, 2, EVP_CTRL_AEAD_SET_IV_FIXED);
      calls.setCallWord(call, 3, IV_BYTES);
      calls.setCallPointer(call, 4, ivs, i * IV_BYTES);
      this.#beginCall(call + 1, setParameters);
      calls.setCallPointer(call + 1, 2, aad, PARAMETERS_OFFSET);
      const text = at + AEAD_NONCE_COUNTER_BYTES;
      this.#beginCall(call + 2, cipher);
      calls.setCallPointer(call + 2, 2, memory, text);
      calls.setCallPointer(call + 2, 3, memory, text);
      calls.setCallWord(call + 2, 4, (isLast ? lastBytes : bytes) - AEAD_NONCE_COUNTER_BYTES);
    }
    calls.run(3 * count);
    for (let i = 0; i < count; i++) {
      const isPrepared = calls.result(3 * i) === 1 && calls.result(3 * i + 1) === 1;
      results[i] = isPrepared && calls.result(3 * i + 2) >= 0 ? 1 : 0;
    }
  }

  /** Writes a call's function and its first argument, which is always the context. */
  #beginCall(call: number, functionAddress: Address): void {
    const { calls } = this.#evp;
    calls.setCallWord(call, 0, functionAddress);
    calls.setCallWord(call, 1, this.#context);
  }

  destroy(): void {
    this.#evp.freeContext(this.#context);
  }
}
