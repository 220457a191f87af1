/**
 * Tests that `weave join` contacts a router over TCP and changes local state only after it is
 * admitted.
 */
import assert from 'node:assert/strict';
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { type AddressInfo, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { JoinExchange, JoinRejectionCode, runJoinResponder } from '../../../api/join-exchange.js';
import { formatJoinToken } from '../../../api/join-token.js';
import { redeemJoinToken } from '../../../cli/io/join.js';
import { computeHostId } from '../../../core/crypto/host-key.js';
import type { PeerName } from '../../../core/peer-name.js';
import { systemRandom } from '../../../sys/random.js';
import { hostKeyOf } from '../../support/members.js';

const SECRETS = { password: 'wfvAwt7sj', options: {} };
const name = 2 as PeerName;

async function network(t: TestContext, refusal: JoinRejectionCode | null = null) {
  const folder = mkdtempSync(join(tmpdir(), 'weave-join-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const identity = { name: 1 as PeerName, hostKey: hostKeyOf(1 as PeerName) };
  const [id, secret] = [systemRandom.bytes(8), systemRandom.bytes(16)];
  const issuer = { identity, find: () => secret, admit: () => refusal ?? SECRETS };
  const server = createServer((socket) => {
    const exchange = new JoinExchange(runJoinResponder(issuer, systemRandom));
    socket.on('data', (chunk) => socket.write(exchange.handleBytes(chunk)));
  });
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve));
  t.after(() => server.close());
  const token = { id, secret, issuer: computeHostId(identity.name, identity.hostKey.publicKey) };
  const peer = `127.0.0.1:${(server.address() as AddressInfo).port}`;
  const ask = (dbPrefix: string) =>
    redeemJoinToken(peer, formatJoinToken(token), { name, dbPrefix });
  return { folder, ask };
}

test('a host that joins a new network gets a new key and deletes its previous member list', async (t) => {
  const { folder, ask } = await network(t);
  writeFileSync(join(folder, 'members.json'), '');
  assert.deepEqual(await ask(`${folder}/`), SECRETS);
  assert.equal(readFileSync(join(folder, 'host-key')).length, 32);
  assert.equal(existsSync(join(folder, 'members.json')), false);
});

test('a rejected join leaves the local state unchanged', async (t) => {
  const { folder, ask } = await network(t, JoinRejectionCode.usedUp);
  writeFileSync(join(folder, 'members.json'), '');
  await assert.rejects(ask(`${folder}/`), /already been used/);
  assert.equal(existsSync(join(folder, 'host-key')), false);
  assert.equal(existsSync(join(folder, 'members.json')), true);
});

test('tells the user that a new token is needed if the host key cannot be stored', async (t) => {
  const { folder, ask } = await network(t);
  writeFileSync(join(folder, 'file'), '');
  await assert.rejects(ask(`${folder}/file/`), {
    exitCode: 1,
    message: /need a new token to try again$/,
  });
});
