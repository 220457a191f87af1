/**
 * Hash functions: 64-bit digests for comparing state between hosts, and SHA-512 for key derivation.
 */
import { createHash } from 'node:crypto';

/**
 * Returns the first 64 bits of the SHA-256 hash. Use this when an attacker may choose the content.
 */
export function sha256TruncatedTo64Bits(content: string | Uint8Array): bigint {
  return createHash('sha256').update(content).digest().readBigUInt64BE(0);
}

/** Returns the 64-byte SHA-512 hash. */
export const sha512 = (content: Uint8Array): Uint8Array =>
  new Uint8Array(createHash('sha512').update(content).digest());

/**
 * Returns a non-cryptographic 64-bit hash of the low 32 bits of each number. It is ten times faster
 * than SHA-256, but is safe only where an attacker gains nothing from a collision.
 */
export function hashNumbers(...numbers: readonly number[]): bigint {
  let [a, b] = [0x9e3779b9, 0x85ebca6b];
  for (const number of numbers) {
    a = mix(a ^ number);
    b = mix((b + Math.imul(number, 0x27d4eb2f)) ^ a);
  }
  return (BigInt(a >>> 0) << 32n) | BigInt(b >>> 0);
}

function mix(bits: number): number {
  const half = Math.imul(bits ^ (bits >>> 16), 0x85ebca6b);
  const whole = Math.imul(half ^ (half >>> 13), 0xc2b2ae35);
  return whole ^ (whole >>> 16);
}
