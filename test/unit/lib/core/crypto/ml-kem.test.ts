/**
 * Tests ML-KEM-768 against a vector from NIST's ACVP-Server (ML-KEM-keyGen-FIPS203, tcId 27) and
 * the accumulated vectors from C2SP/CCTV. For the latter, a SHAKE-128 stream supplies seeds,
 * messages and invalid ciphertexts, and the hash of all results is compared with a known value.
 */
import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { test } from 'node:test';
import {
  generateKemKeyPair,
  KEM_CIPHERTEXT_BYTES,
  KEM_PUBLIC_KEY_BYTES,
  kemDecapsulate,
  kemEncapsulate,
} from '../../../../../lib/core/crypto/ml-kem.ts';
import type { Random } from '../../../../../lib/core/random.ts';

const D = 'd01784544b02f876ecfcba5d5578fec4258e0b27a7e22f75c2d7fb1f86ea723e';
const Z = 'c66138d2efc3a9c7cf317073b2a52d7339ce40568bdae808ea7317f5c9c7a85c';
/** SHA3-256 hash of the public key. The secret key embeds this hash. */
const HASH = 'cbe4eade7d34885c9d0db0eaeead076c6977b21b2b8a32258c999b01cd0473c5';

const ROUNDS = 100;
const ACCUMULATED = '1114b1b6699ed191734fa339376afa7e285c9e6acf6ff0177d346696ce564415';

/** Returns a random source that reads sequentially from `stream`. */
function randomFrom(stream: Uint8Array): Random {
  let at = 0;
  return {
    bytes: (count) => {
      at += count;
      return stream.subarray(at - count, at);
    },
    uint64: () => assert.fail(),
    float: () => assert.fail(),
  };
}

test('ML-KEM key generation matches the FIPS 203 test vector', () => {
  const { publicKey, secretKey } = generateKemKeyPair(randomFrom(Uint8Array.fromHex(D + Z)));
  assert.equal(createHash('sha3-256').update(publicKey).digest('hex'), HASH);
  assert.equal(secretKey.slice(-64).toHex(), HASH + Z);
});

test('ML-KEM encapsulation, decapsulation and implicit rejection match the CCTV test vectors', () => {
  const outputLength = ROUNDS * (64 + 32 + KEM_CIPHERTEXT_BYTES);
  const random = randomFrom(createHash('shake128', { outputLength }).digest());
  const hash = createHash('shake128', { outputLength: 32 });
  for (let round = 0; round < ROUNDS; round++) {
    const { publicKey, secretKey } = generateKemKeyPair(random);
    const { secret, ciphertext } = kemEncapsulate(publicKey, random);
    assert.deepEqual(kemDecapsulate(ciphertext, secretKey), secret);
    const wrong = kemDecapsulate(random.bytes(KEM_CIPHERTEXT_BYTES), secretKey);
    hash.update(publicKey).update(ciphertext).update(secret).update(wrong);
  }
  assert.equal(hash.digest('hex'), ACCUMULATED);
});

test('ML-KEM rejects malformed public keys and ciphertexts', () => {
  const random = randomFrom(new Uint8Array(1000));
  for (const key of [new Uint8Array(10), new Uint8Array(KEM_PUBLIC_KEY_BYTES).fill(0xff)]) {
    assert.throws(() => kemEncapsulate(key, random), { code: 'kem-key-invalid' });
  }
  const { secretKey } = generateKemKeyPair(random);
  const short = new Uint8Array(KEM_CIPHERTEXT_BYTES - 1);
  assert.throws(() => kemDecapsulate(short, secretKey), { code: 'kem-ciphertext-invalid' });
});
