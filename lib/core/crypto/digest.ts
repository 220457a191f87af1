/**
 * Hash functions: 64-bit digests for comparing state between hosts, and SHA-512 for key derivation.
 */
import { createHash, hash } from 'node:crypto';

/**
 * Returns the first 64 bits of the SHA-256 hash. Use this when an attacker may choose the content.
 */
export function sha256TruncatedTo64Bits(content: string | Uint8Array): bigint {
  // Unlike `createHash`, this creates no native objects, which slow down garbage collection.
  return BigInt(`0x${hash('sha256', content).slice(0, 16)}`);
}

/** Returns the 64-byte SHA-512 hash. */
export const sha512 = (content: Uint8Array): Uint8Array =>
  new Uint8Array(createHash('sha512').update(content).digest());

/**
 * Returns a non-cryptographic 64-bit hash of the low 32 bits of each number. It is ten times faster
 * than SHA-256, but is safe only where an attacker gains nothing from a collision.
 */
export function hashNumbers(...numbers: readonly number[]): bigint {
  const halves = new Uint32Array(2);
  xorHashInto(halves, 0, numbers);
  return (BigInt(halves[0] as number) << 32n) | BigInt(halves[1] as number);
}

/**
 * XORs the result of `hashNumbers` into `sums[at]` (high half) and `sums[at + 1]` (low half). It
 * allocates nothing, which matters when thousands of hashes are combined.
 */
export function xorHashInto(sums: Uint32Array, at: number, numbers: ArrayLike<number>): void {
  let a = 0x9e3779b9 | 0;
  let b = 0x85ebca6b | 0;
  for (let index = 0; index < numbers.length; index++) {
    const number = numbers[index] as number;
    a = mix(a ^ number);
    b = mix((b + Math.imul(number, 0x27d4eb2f)) ^ a);
  }
  (sums[at] as number) ^= a;
  (sums[at + 1] as number) ^= b;
}

function mix(bits: number): number {
  const half = Math.imul(bits ^ (bits >>> 16), 0x85ebca6b);
  const whole = Math.imul(half ^ (half >>> 13), 0xc2b2ae35);
  return whole ^ (whole >>> 16);
}
