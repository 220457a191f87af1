/** Detects the CPU instructions that make the AES-based ciphers fast. */
import { readTextOrNull } from '../../core/io/tolerant-read.ts';

/** Returns the features that /proc/cpuinfo lists, such as `aes` and `avx`, on x86-64 and arm64. */
export function readCpuFeatures(cpuInfo = readTextOrNull('/proc/cpuinfo') ?? ''): Set<string> {
  return new Set(/^(?:flags|Features)\s*:(.*)$/m.exec(cpuInfo)?.[1]?.split(' '));
}

/** Returns whether the CPU has AES and the carry-less multiplication that GCM needs. */
export function hasAesGcmInstructions(features = readCpuFeatures()): boolean {
  return features.has('aes') && (features.has('pclmulqdq') || features.has('pmull'));
}
