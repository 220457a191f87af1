/** Tests that human-chosen passwords are classified as weak and randomly generated ones are not. */
import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { test } from 'node:test';
import { isWeakPassword } from '../../../../router/options/password-strength.ts';

test('classifies short, repetitive and human-chosen passwords as weak', () => {
  for (const password of [
    ...['', 'weave', 'P@ssw0rd123!', 'Summer2024!', 'correct horse battery staple'],
    ...[
      '12345678901234567890',
      'a'.repeat(100),
      'ab'.repeat(60),
      'qwertyuiopasdfghjkl',
      'wfvAwt7sj',
    ],
  ]) {
    assert.ok(isWeakPassword(password), password);
  }
});

test('classifies randomly generated 24-byte passwords as strong', () => {
  // The bytes are fixed, because about one hexadecimal password in a million has so few distinct
  // characters that it is rated as weak. The only consequence is a warning.
  for (let i = 0; i < 2000; i++) {
    const bytes = createHash('sha256').update(String(i)).digest().subarray(0, 24);
    for (const encoding of ['base64', 'base64url', 'hex'] as const) {
      const password = bytes.toString(encoding);
      assert.ok(!isWeakPassword(password), password);
    }
  }
});
