/** Tests persisting the host key, the membership list and the password file. */

import assert from 'node:assert/strict';
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { listStateFiles } from '../../../../api/io/stored-files.js';
import { encodeUtf8 } from '../../../../core/bytes.js';
import { parseNetworkPassword } from '../../../../core/crypto/network-password.js';
import type { PeerName } from '../../../../core/peer-name.js';
import {
  computeAdmissionTag,
  createMemberIdentity,
} from '../../../../mesh/members/member-identity.js';
import { MembersStore } from '../../../../router/peers/members-store.js';
import { newHealth, testEnv } from '../../../support/env.js';

const NAME = 1 as PeerName;

function hostWith(t: TestContext, password: string) {
  const folder = mkdtempSync(join(tmpdir(), 'members-'));
  t.after(() => rmSync(folder, { recursive: true, force: true }));
  const passwordFile = join(folder, 'password');
  const health = newHealth();
  writeFileSync(passwordFile, `${password}\n`);
  const start = (dbPrefix = join(folder, 'db')): MembersStore => {
    const text = readFileSync(passwordFile, 'utf8').trim();
    return new MembersStore(
      { dbPrefix, password: encodeUtf8(text), passwordFile },
      testEnv({ health }),
    );
  };
  return { folder, passwordFile, start, health };
}

test('the host key persists across restarts and is regenerated only after a reset', async (t) => {
  const { folder, start } = hostWith(t, 'sesame');
  const store = start();
  const first = store.open(NAME)?.hostKey.publicKey;
  assert.deepEqual(start().open(NAME)?.hostKey.publicKey, first);
  store.update();
  await store.flush();
  assert.equal(statSync(join(folder, 'dbmembers.json')).mode & 0o777, 0o600);
  for (const path of listStateFiles(join(folder, 'db'))) rmSync(path);
  assert.ok(!existsSync(join(folder, 'dbmembers.json')) && !existsSync(join(folder, 'dbhost-key')));
  assert.notDeepEqual(start().open(NAME)?.hostKey.publicKey, first);
});

test('the router starts even if the host key cannot be stored', (t) => {
  const { folder, start } = hostWith(t, 'sesame');
  mkdirSync(join(folder, 'dbhost-key.new'));
  assert.ok(start().open(NAME));
});

test('a rotated password is saved to the password file and used after a restart', async (t) => {
  const { passwordFile, start } = hostWith(t, 'sesame');
  const store = start();
  const members = store.open(NAME);
  assert.ok(members);
  members.rotate();
  store.update();
  const newest = members.password();
  assert.match(newest ?? '', /^weave3-/);
  assert.equal(readFileSync(passwordFile, 'utf8'), `${newest}\n`);
  assert.equal(statSync(passwordFile).mode & 0o777, 0o600);
  await store.flush();
  assert.equal(start().open(NAME)?.password(), newest);
  // Simulate a configuration management tool that restores the initial password.
  writeFileSync(passwordFile, 'sesame\n');
  assert.ok(
    store.isKnownPassword(encodeUtf8('sesame')) &&
      !store.isKnownPassword(encodeUtf8('another network')),
  );
  assert.equal(start().open(NAME)?.password(), newest);
  assert.equal(readFileSync(passwordFile, 'utf8'), `${newest}\n`);
});

test('warns if the password file cannot be updated after a rotation', async (t) => {
  const { passwordFile, start, health } = hostWith(t, 'sesame');
  const store = start();
  store.open(NAME)?.rotate();
  mkdirSync(`${passwordFile}.new`);
  store.update();
  assert.match(
    health.all.join(),
    /^\/.*password contains an old network password.* restart the router$/,
  );
  await store.flush();
  rmSync(`${passwordFile}.new`, { recursive: true });
  start().open(NAME);
  assert.deepEqual(health.all, []);
});

test('warns when the network approaches the member limit', (t) => {
  const password = `weave3-${'A'.repeat(64)}`;
  const { start, health } = hostWith(t, password);
  const store = start();
  const members = store.open(NAME);
  const { secret } = parseNetworkPassword(encodeUtf8(password));
  assert.ok(members && secret);
  const join = (first: number, count: number): void => {
    const cards = Array.from({ length: count }, (_, i) =>
      createMemberIdentity((first + i) as PeerName, new Uint8Array(32).fill(1)),
    );
    const hosts = cards.map((card) => ({
      card,
      mark: computeAdmissionTag(secret, card.id),
      vote: null,
    }));
    members.learn({ roster: null, hosts }, null);
    store.update();
  };
  join(2, 8_999);
  assert.deepEqual(health.all, []);
  join(9_001, 1);
  assert.match(health.all.join(), /has over 9000 members, and the limit is 10000; remove/);
});
