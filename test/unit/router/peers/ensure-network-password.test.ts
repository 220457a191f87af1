/** Tests generating the password of a new network on first start. */
import assert from 'node:assert/strict';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { decodeUtf8 } from '../../../../lib/core/bytes.ts';
import {
  isGuessablePsk,
  parseNetworkPassword,
} from '../../../../lib/core/crypto/network-password.ts';
import { systemRandom } from '../../../../lib/sys/random.ts';
import type { LoadedConfig } from '../../../../router/options/router-config.ts';
import { ensureNetworkPassword } from '../../../../router/peers/ensure-network-password.ts';
import { fake } from '../../../support/context.ts';

test('an empty password file is filled with a generated password unless the host has peers or is a member', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-password-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const dbPrefix = join(folder, 'db-');
  const passwordFile = join(folder, 'password');
  const start = (
    peers: string[],
    password: Uint8Array | null = null,
    isMember = false,
  ): Uint8Array | null => {
    writeFileSync(passwordFile, '');
    const loaded = { config: { dbPrefix, peers }, password, passwordFile, isMember };
    return ensureNetworkPassword(fake<LoadedConfig>(loaded), systemRandom).password;
  };
  const made = start([]) ?? new Uint8Array(0);
  assert.equal(readFileSync(passwordFile, 'utf8'), `${decodeUtf8(made)}\n`);
  assert.notDeepEqual(start([]), made);
  for (let i = 0; i < 20; i++)
    assert.ok(!isGuessablePsk(parseNetworkPassword(start([]) ?? assert.fail()).psk));
  assert.deepEqual(start(['host1'], made), made);
  assert.throws(
    () => start(['host1']),
    /password of host1's network; run 'weave join-token' on host1/,
  );
  assert.equal(start(['host1'], null, true), null);
  assert.equal(start([], null, true), null);
  assert.equal(readFileSync(passwordFile, 'utf8'), '');
});
