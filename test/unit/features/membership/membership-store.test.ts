/** Tests persisting the host key, the membership state, pending joins and the password file. */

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
import { MembershipStore } from '../../../../features/membership/membership-store.ts';
import {
  hasStoredMembership,
  type PendingJoin,
  readPendingJoin,
  savePendingJoin,
} from '../../../../lib/api/join/io/join-files.ts';
import { encodeUtf8 } from '../../../../lib/core/bytes.ts';
import { HostKey } from '../../../../lib/core/crypto/host-key.ts';
import { generateNetworkPassword } from '../../../../lib/core/crypto/network-password.ts';
import { formatPeerName, type PeerName } from '../../../../lib/core/peer-name.ts';
import { systemRandom } from '../../../../lib/sys/random.ts';
import type { NetworkMembership } from '../../../../mesh/members/network-membership.ts';
import { discardHostKey } from '../../../../router/peers/change-identity.ts';
import { newHealth, testEnv } from '../../../support/env.ts';
import { membersOf } from '../../../support/members.ts';
import { problemLines } from '../../../support/problems.ts';

const NAME = 1 as PeerName;
const PASSWORD = generateNetworkPassword(systemRandom);
const SEED = new Uint8Array(32).fill(7);

function createHost(t: TestContext, password: string) {
  const folder = mkdtempSync(join(tmpdir(), 'members-'));
  const dbPrefix = join(folder, 'db');
  const passwordFile = join(folder, 'password');
  const current = { health: newHealth() };
  const stores: MembershipStore[] = [];
  t.after(async () => {
    for (const store of stores) await store.flush();
    rmSync(folder, { recursive: true, force: true });
  });
  writeFileSync(passwordFile, password);
  const readPassword = (): string => readFileSync(passwordFile, 'utf8').trim();
  const configured = () => ({
    password: readPassword() === '' ? null : encodeUtf8(readPassword()),
    passwordFile,
  });
  /** Creates the store of a new router process, after the previous one has saved its state. */
  const create = async (): Promise<MembershipStore> => {
    await stores.at(-1)?.flush();
    const options = { dbPrefix, ...configured(), isMember: hasStoredMembership(dbPrefix) };
    current.health = newHealth();
    const store = new MembershipStore(options, testEnv(current));
    stores.push(store);
    return store;
  };
  const start = async () => {
    const store = await create();
    return { store, members: store.open(NAME) ?? assert.fail('the network is not encrypted') };
  };
  return Object.assign(current, {
    dbPrefix,
    passwordFile,
    readPassword,
    configured,
    create,
    start,
  });
}

const createAdmin = (password = PASSWORD): NetworkMembership =>
  membersOf(2 as PeerName, encodeUtf8(password)) ?? assert.fail();

function admit(issuer: NetworkMembership, isAdmin: boolean): PendingJoin {
  const host = { name: NAME, publicKey: new HostKey(SEED).publicKey };
  const grant = issuer.admit(host, { isAdmin, tokenId: null });
  const reusableToken = isAdmin
    ? null
    : { issuerAddress: 'host2', token: 'weave-T', certificate: '' };
  return {
    name: formatPeerName(NAME),
    isRenamed: false,
    hostKeySeed: SEED.toHex(),
    grant,
    reusableToken,
  };
}

test('a worker stays a member across restarts, and discards the password of its former network', async (t) => {
  const host = createHost(t, generateNetworkPassword(systemRandom));
  await (await host.start()).store.flush();
  const issuer = createAdmin();
  savePendingJoin(host.dbPrefix, admit(issuer, false));
  for (let run = 0; run < 2; run++) {
    const { store, members } = await host.start();
    assert.deepEqual(
      [members.status, members.isAdmin, members.caKey],
      ['member', false, issuer.caKey],
    );
    assert.deepEqual(
      [host.readPassword(), store.passwordFile, problemLines(host.health)],
      ['', null, []],
    );
    assert.equal(store.reusableToken?.token, 'weave-T');
    await store.flush();
    assert.equal(readPendingJoin(host.dbPrefix), null);
  }
  assert.equal(statSync(`${host.dbPrefix}members.json`).mode & 0o777, 0o600);
  assert.deepEqual((await host.create()).peekCredentials(), {
    psk: issuer.psk,
    text: null,
    isNew: false,
  });
});

test('a worker whose state is corrupt refuses to start every time', async (t) => {
  const host = createHost(t, '');
  writeFileSync(`${host.dbPrefix}members.json`, '{');
  for (let run = 0; run < 2; run++) await assert.rejects(host.start(), { code: 'membership-lost' });
  savePendingJoin(host.dbPrefix, admit(createAdmin(), false));
  assert.equal((await host.start()).members.status, 'member');
});

test('joining an unencrypted network deletes the former membership', async (t) => {
  const host = createHost(t, PASSWORD);
  await (await host.start()).store.flush();
  writeFileSync(host.passwordFile, '');
  savePendingJoin(host.dbPrefix, { ...admit(createAdmin(), false), grant: null });
  assert.equal((await host.create()).open(NAME), null);
  assert.equal(hasStoredMembership(host.dbPrefix), false);
});

test('a rotation is on disk before it takes effect, and a slower background save does not undo it', async (t) => {
  const host = createHost(t, PASSWORD);
  const { store, members } = await host.start();
  const flushing = store.flush();
  await Promise.resolve();
  const rotation = members.prepareRotation();
  store.commitRotation(rotation);
  const isSaved = (): boolean =>
    readFileSync(`${host.dbPrefix}members.json`, 'utf8').includes(`"caKey":"${members.caKey}"`);
  assert.ok(isSaved());
  await flushing;
  assert.ok(isSaved());
  assert.deepEqual(
    [host.readPassword(), store.passwordFile],
    [rotation.password, host.passwordFile],
  );
  // Simulate a configuration management tool that restores the initial password.
  writeFileSync(host.passwordFile, PASSWORD);
  assert.equal((await host.start()).members.password(), rotation.password);
  assert.equal(host.readPassword(), rotation.password);
});

test('a rotation that cannot be saved changes nothing', async (t) => {
  const host = createHost(t, PASSWORD);
  const { store, members } = await host.start();
  mkdirSync(`${host.dbPrefix}members.json.new`);
  assert.throws(() => store.commitRotation(members.prepareRotation()), {
    code: 'state-unwritable',
  });
  assert.deepEqual([members.password(), host.readPassword()], [PASSWORD, PASSWORD]);
});

test('an admin keeps the new password and warns if its password file cannot be updated', async (t) => {
  const host = createHost(t, PASSWORD);
  const { store, members } = await host.start();
  mkdirSync(`${host.passwordFile}.new`);
  store.commitRotation(members.prepareRotation());
  assert.equal(store.passwordFile, null);
  assert.match(problemLines(host.health).join(), /does not contain the current network password/);
  rmSync(`${host.passwordFile}.new`, { recursive: true });
  store.updatePasswordFile();
  assert.deepEqual([host.readPassword(), problemLines(host.health)], [members.password(), []]);
});

test('a retired password is ignored with a warning, and a reload with the current one promotes the host', async (t) => {
  const host = createHost(t, PASSWORD);
  const issuer = createAdmin();
  savePendingJoin(host.dbPrefix, admit(issuer, true));
  const first = await host.start();
  issuer.prepareRotation().apply();
  first.members.receive([...issuer.store.records.values()], 'gossip');
  first.store.handleMembershipChanged();
  assert.deepEqual([host.readPassword(), problemLines(host.health)], ['', []]);
  writeFileSync(host.passwordFile, PASSWORD);
  const { store, members } = await host.start();
  assert.deepEqual([members.status, members.isAdmin], ['member', false]);
  assert.match(problemLines(host.health).join(), /not the current network password and is ignored/);
  assert.equal(store.reloadPassword(host.configured()), true);

  writeFileSync(host.passwordFile, issuer.generatePassword());
  assert.equal(
    store.reloadPassword(host.configured()),
    false,
    'an unknown password needs a restart',
  );
  writeFileSync(host.passwordFile, issuer.password() ?? '');
  assert.equal(store.reloadPassword(host.configured()), true);
  assert.deepEqual([members.isAdmin, problemLines(host.health)], [true, []]);
});

test('a join at an issuer that missed a rotation is refused and changes nothing', async (t) => {
  const host = createHost(t, PASSWORD);
  const { store, members } = await host.start();
  store.commitRotation(members.prepareRotation());
  assert.throws(() => store.commitJoin(admit(createAdmin(), true)), { code: 'ca-key-retired' });
  assert.equal(existsSync(`${host.dbPrefix}pending-join.json`), false);
});

test('after a change of key, an admin certifies itself and a worker has no certificate', async (t) => {
  for (const isAdmin of [true, false]) {
    const host = createHost(t, '');
    savePendingJoin(host.dbPrefix, admit(createAdmin(), isAdmin));
    const { store, members } = await host.start();
    await store.flush();
    discardHostKey(host.dbPrefix);
    const clone = store.open(3 as PeerName) ?? assert.fail();
    assert.notDeepEqual(clone.hostKey.publicKey, members.hostKey.publicKey);
    assert.deepEqual(
      [clone.caKey, clone.status],
      [members.caKey, isAdmin ? 'member' : 'uncertified'],
    );
  }
});

test('the router starts even if the host key cannot be stored', async (t) => {
  const host = createHost(t, PASSWORD);
  mkdirSync(`${host.dbPrefix}host-key.new`);
  assert.equal((await host.start()).members.status, 'member');
});

test('the warning about the password file ends when the operator corrects the file and reloads', async (t) => {
  const host = createHost(t, PASSWORD);
  const { store, members } = await host.start();
  mkdirSync(`${host.passwordFile}.new`);
  const rotation = members.prepareRotation();
  store.commitRotation(rotation);
  store.reloadPassword(host.configured());
  assert.match(problemLines(host.health).join(), /does not contain the current network password/);
  writeFileSync(host.passwordFile, rotation.password);
  store.reloadPassword(host.configured());
  assert.deepEqual(problemLines(host.health), []);
});

test("a worker whose state is corrupt is told the reset command for the router's --db-prefix", (t) => {
  const { dbPrefix } = createHost(t, '');
  writeFileSync(`${dbPrefix}members.json`, '{');
  const resetCommand = () => 'weave reset --force && rm -rf /state';
  const options = { dbPrefix, password: null, passwordFile: null, isMember: true, resetCommand };
  const store = new MembershipStore(options, testEnv());
  assert.throws(() => store.open(NAME), /run 'weave reset --force && rm -rf \/state'/);
});
