/** Tests how the CPU and the installed libraries decide a host's ciphers. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { hasAesGcmInstructions, readCpuFeatures } from '../../../../lib/sys/crypto/cpu-features.ts';
import { CHACHA, CIPHERS, selectCommonCipher } from '../../../../mesh/peer/negotiate-cipher.ts';
import { rankSupportedCiphers } from '../../../../router/process/supported-ciphers.ts';

test('an unavailable AEGIS cipher is skipped, or causes an error if it is the only configured cipher', () => {
  assert.deepEqual(rankSupportedCiphers(CIPHERS, true, true), CIPHERS);
  assert.deepEqual(rankSupportedCiphers(CIPHERS, false, true), ['aes-256-gcm', CHACHA, 'nacl']);
  assert.throws(() => rankSupportedCiphers(['aegis-256'], false), /add aes-256-gcm or chacha20/);
});

test('both ends select ChaCha20-Poly1305 if either lacks AES instructions, unless --cipher excludes it', () => {
  const slow = rankSupportedCiphers(CIPHERS, false, false);
  for (const [one, other, expected] of [
    [slow, slow, CHACHA],
    [slow, CIPHERS, CHACHA],
    [rankSupportedCiphers(CIPHERS, false, true), CIPHERS, 'aes-256-gcm'],
    [slow, ['aes-256-gcm', 'nacl'], 'aes-256-gcm'],
    [rankSupportedCiphers(['aes-256-gcm', 'nacl'], false, false), CIPHERS, 'aes-256-gcm'],
    [slow, ['nacl'], 'nacl'],
  ] as const) {
    assert.equal(selectCommonCipher(one, other), expected);
    assert.equal(selectCommonCipher(other, one), expected);
  }
  assert.equal(selectCommonCipher(slow, null), 'nacl', 'Weave Net 2');
});

test('AES-GCM counts as fast only with both AES and carry-less multiplication', () => {
  for (const [cpu, cpuInfo, expected] of [
    ['Raspberry Pi 4', 'BogoMIPS\t: 108.00\nFeatures\t: fp asimd evtstrm crc32 cpuid\n', false],
    ['Raspberry Pi 5', 'BogoMIPS\t: 108.00\nFeatures\t: fp asimd evtstrm aes pmull sha1\n', true],
    ['Xeon', 'fpu\t\t: yes\nflags\t\t: fpu pclmulqdq ssse3 aes\n', true],
    ['qemu64 with AES', 'flags\t\t: fpu sse2 aes hypervisor\n', false],
    ['unknown', '', false],
  ] as const) {
    assert.equal(hasAesGcmInstructions(readCpuFeatures(cpuInfo)), expected, cpu);
  }
});
