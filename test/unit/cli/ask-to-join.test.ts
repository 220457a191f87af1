/**
 * Tests that `weave join` contacts a router over TCP and changes local state only after it is
 * admitted.
 */
import assert from 'node:assert/strict';
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { type AddressInfo, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import {
  JoinExchange,
  type JoiningHost,
  JoinRejectionCode,
  runJoinResponder,
} from '../../../api/join/exchange.js';
import { storeHostKey } from '../../../api/join/io/host-key-file.js';
import { readPendingJoin } from '../../../api/join/io/pending-join.js';
import { formatJoinToken } from '../../../api/join/token.js';
import { askToJoin } from '../../../cli/io/request-join.js';
import { computeHostId, HostKey } from '../../../core/crypto/host-key.js';
import type { PeerName } from '../../../core/peer-name.js';
import { systemRandom } from '../../../sys/random.js';
import { hostKeyOf } from '../../support/members.js';

const GRANT = { psk: '11'.repeat(16), caKey: '22'.repeat(32), certificate: '33', password: null };
const NAME = '02:00:00:00:00:02';

/** Starts an issuer that answers with the given rejections in turn, and then admits the host. */
async function network(t: TestContext, ...refusals: JoinRejectionCode[]) {
  const folder = mkdtempSync(join(tmpdir(), 'weave-join-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const identity = { name: 1 as PeerName, hostKey: hostKeyOf(1 as PeerName) };
  const id = systemRandom.bytes(8);
  const secret = systemRandom.bytes(16);
  const requests: JoiningHost[] = [];
  const admitHost = (_id: Uint8Array, host: JoiningHost) => {
    requests.push(host);
    return refusals.shift() ?? { grant: GRANT, isReusable: false, options: {} };
  };
  const issuer = { identity, findTokenSecret: () => secret, admitHost };
  const server = createServer((socket) => {
    const exchange = new JoinExchange(runJoinResponder(issuer, systemRandom));
    socket.on('data', (chunk) => socket.write(exchange.handleBytes(chunk)));
  });
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve));
  t.after(() => server.close());
  const token = { id, secret, issuer: computeHostId(identity.name, identity.hostKey.publicKey) };
  const peer = `127.0.0.1:${(server.address() as AddressInfo).port}`;
  const dbPrefix = `${folder}/`;
  const ask = (isNameConfigured = false) =>
    askToJoin(peer, formatJoinToken(token), { name: NAME, isNameConfigured, dbPrefix });
  return { dbPrefix, passwordFile: join(folder, 'password'), requests, ask };
}

test('a host joins with its stored key, and a worker empties its password file', async (t) => {
  const { dbPrefix, passwordFile, requests, ask } = await network(t);
  const seed = systemRandom.bytes(32);
  storeHostKey(dbPrefix, seed);
  writeFileSync(passwordFile, 'stale');
  const joined = await ask();
  assert.deepEqual(requests[0]?.publicKey, new HostKey(seed).publicKey);
  assert.equal(readPendingJoin(dbPrefix), null);
  joined.save(passwordFile);
  assert.deepEqual(readPendingJoin(dbPrefix)?.grant, GRANT);
  assert.deepEqual([joined.role, readFileSync(passwordFile, 'utf8')], ['worker', '']);
});

test('retries with a new key if the key is revoked, and with a new name if the name is held', async (t) => {
  const { requests, ask } = await network(
    t,
    JoinRejectionCode.keyRevoked,
    JoinRejectionCode.nameHeld,
  );
  assert.notEqual((await ask()).newName, null);
  const [first, second, third] = requests.map(({ name }) => name);
  assert.ok(first === second && second !== third);
  assert.equal(new Set(requests.map(({ publicKey }) => publicKey.join())).size, 3);
});

test('a rejected join leaves the local state unchanged', async (t) => {
  const { keyRevoked, nameHeld, usedUp } = JoinRejectionCode;
  const { dbPrefix, ask } = await network(t, usedUp, keyRevoked, keyRevoked, nameHeld);
  await assert.rejects(ask(), /already been used/);
  await assert.rejects(ask(), /key has been revoked/);
  await assert.rejects(ask(true), /Remove the "name" option/);
  assert.deepEqual(readdirSync(dbPrefix), []);
});

test('undoes the join and asks for a new token if the password file cannot be written', async (t) => {
  const { dbPrefix, ask } = await network(t);
  const joined = await ask();
  assert.throws(() => joined.save('/dev/null/password'), /need a new token to try again$/);
  assert.deepEqual(readdirSync(dbPrefix), []);
});
