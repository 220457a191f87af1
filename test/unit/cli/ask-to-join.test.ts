/**
 * Tests that `weave join` contacts a router over TCP and changes local state only after it is
 * admitted.
 */

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { type AddressInfo, connect, createServer, type Socket } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { IssuerUnreachableError } from '../../../cli/command-interface.ts';
import { askToJoin } from '../../../cli/io/request-join.ts';
import {
  JoinExchange,
  type JoiningHost,
  JoinRejectionCode,
  runJoinResponder,
} from '../../../lib/api/join/exchange.ts';
import { storeHostKey } from '../../../lib/api/join/io/host-key-file.ts';
import { readPendingJoin } from '../../../lib/api/join/io/join-files.ts';
import type { JoinPath } from '../../../lib/api/join/join-endpoints.ts';
import { formatJoinToken } from '../../../lib/api/join/token.ts';
import { computeHostId, HostKey } from '../../../lib/core/crypto/host-key.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { systemRandom } from '../../../lib/sys/random.ts';
import { hostKeyOf } from '../../support/members.ts';
import { waitFor } from '../../support/wait.ts';

const GRANT = { psk: '11'.repeat(16), caKey: '22'.repeat(32), certificate: '33', password: null };
const NAME = '02:00:00:00:00:02';

/**
 * Starts an issuer that answers with the given rejections in turn, and then admits the host. With
 * `lost`, it admits the host but its reply does not arrive.
 */
async function network(t: TestContext, ...refusals: (JoinRejectionCode | 'lost')[]) {
  const folder = mkdtempSync(join(tmpdir(), 'weave-join-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const identity = { name: 1 as PeerName, hostKey: hostKeyOf(1 as PeerName) };
  const id = systemRandom.bytes(8);
  const secret = systemRandom.bytes(16);
  const requests: JoiningHost[] = [];
  const sockets: Socket[] = [];
  const admitHost = (_id: Uint8Array, host: JoiningHost) => {
    requests.push(host);
    const refusal = refusals.shift();
    if (refusal === 'lost') for (const socket of sockets) socket.destroy();
    return typeof refusal === 'number' ? refusal : { grant: GRANT, isReusable: false, options: {} };
  };
  const issuer = { identity, findTokenSecret: () => secret, admitHost };
  const server = createServer((socket) => {
    const exchange = new JoinExchange(runJoinResponder(issuer, systemRandom));
    sockets.push(socket.on('error', () => {}));
    socket.on('data', (chunk: Buffer) => socket.write(exchange.handleBytes(chunk)));
  });
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve));
  t.after(() => server.close());
  const token = { id, secret, issuer: computeHostId(identity.name, identity.hostKey.publicKey) };
  const peer = `127.0.0.1:${(server.address() as AddressInfo).port}`;
  const dbPrefix = `${folder}/`;
  const ask = (isNameConfigured = false, addresses: JoinPath = [peer], hasExpired = false) =>
    askToJoin(addresses, formatJoinToken(token), {
      name: NAME,
      isNameConfigured,
      nickname: '',
      standing: { hasExpired, isEphemeral: true },
      dbPrefix,
    });
  return { dbPrefix, passwordFile: join(folder, 'password'), peer, requests, ask };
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

test('an expired host offers a new key, even if the issuer would accept the old one', async (t) => {
  const { dbPrefix, peer, requests, ask } = await network(t);
  const seed = systemRandom.bytes(32);
  storeHostKey(dbPrefix, seed);
  await ask();
  await ask(false, [peer], true);
  const { publicKey } = new HostKey(seed);
  assert.deepEqual(
    requests.map((host) => host.publicKey.join() === publicKey.join()),
    [true, false],
  );
});

test('only the stored key of an ephemeral host is marked as ephemeral', async (t) => {
  const { dbPrefix, requests, ask } = await network(t, JoinRejectionCode.keyRevoked);
  storeHostKey(dbPrefix, systemRandom.bytes(32));
  await ask();
  assert.deepEqual(
    requests.map(({ hasEphemeralKey }) => hasEphemeralKey),
    [true, false],
  );
});

test('a rejected join leaves the local state unchanged', async (t) => {
  const { keyRevoked, nameHeld, usedUp } = JoinRejectionCode;
  const { dbPrefix, ask } = await network(t, usedUp, keyRevoked, keyRevoked, nameHeld);
  await assert.rejects(ask(), /already been used/);
  await assert.rejects(ask(), /key has been revoked/);
  await assert.rejects(ask(true), /Remove the "name" option/);
  assert.deepEqual(readdirSync(dbPrefix), []);
});

test('a join that was interrupted at any step is repeated with the same name and key', async (t) => {
  const { dbPrefix, passwordFile, requests, ask } = await network(
    t,
    JoinRejectionCode.nameHeld,
    'lost',
  );
  await assert.rejects(ask(), IssuerUnreachableError);
  const unsaved = await ask();
  assert.throws(() => unsaved.save('/dev/null/password'), /run the same command again$/);
  assert.equal(readPendingJoin(dbPrefix), null);
  (await ask()).save(passwordFile);
  const [, ...admitted] = requests;
  assert.deepEqual(admitted, Array(3).fill(admitted[0]));
  assert.equal(readPendingJoin(dbPrefix)?.isRenamed, true);
});

test('a host joins once, at the first address at which the issuer answers', async (t) => {
  const { peer, requests, ask } = await network(t);
  const unrelated = await network(t);
  const silent = createServer((socket) => t.after(() => socket.destroy()));
  await new Promise<void>((resolve) => silent.listen(0, '127.0.0.1', resolve));
  t.after(() => silent.close());
  const hanging = `127.0.0.1:${(silent.address() as AddressInfo).port}`;
  const closed = '127.0.0.1:1';
  await assert.rejects(ask(false, [unrelated.peer, closed]), IssuerUnreachableError);
  assert.equal((await ask(false, [hanging, closed, unrelated.peer, peer, peer])).peer, peer);
  assert.deepEqual([requests.length, unrelated.requests.length], [1, 0]);
});

/** Makes the host wait to be dialled, and returns a function that dials it from a given address. */
async function listen(
  t: TestContext,
  ask: Awaited<ReturnType<typeof network>>['ask'],
  timeoutMs: number,
) {
  const probe = createServer().listen(0);
  const { port } = probe.address() as AddressInfo;
  await once(probe.close(), 'close');
  const notes: string[] = [];
  const joined = ask(false, { port, timeoutMs, printNote: (text) => notes.push(text) });
  const dial = async (localAddress: string): Promise<Socket> => {
    const socket = connect({ host: '127.0.0.1', port, localAddress }).on('error', () => {});
    t.after(() => socket.destroy());
    await once(socket, 'connect');
    return socket;
  };
  return { joined, notes, dial };
}

test('a flood, forged refusals and another network do not keep the issuer from a waiting host', async (t) => {
  const { peer, requests, ask } = await network(t);
  const unrelated = await network(t);
  const { joined, notes, dial } = await listen(t, ask, 30_000);
  const dialFrom = async (router: string, source: string): Promise<Socket> => {
    const socket = await dial(source);
    return socket.pipe(connect(Number(router.split(':')[1]), '127.0.0.1')).pipe(socket);
  };
  const forger = await waitFor('the listener', 10_000, () => dial('127.0.0.2'));
  await once(forger.end('wjoin\x02').resume(), 'close');
  await once(await dialFrom(unrelated.peer, '127.0.0.3'), 'close');
  assert.equal(notes.length, 1);

  let handshakes = 0;
  const startMs = performance.now();
  for (let i = 0; i < 400; i++)
    (await dial(`127.0.1.${1 + (i % 4)}`)).once('data', () => handshakes++);
  await dialFrom(peer, '127.0.0.4');
  assert.equal((await joined).peer, null);
  assert.ok(handshakes <= 2 + (performance.now() - startMs) / 45, `${handshakes} handshakes`);
  assert.deepEqual([requests.length, unrelated.requests.length], [1, 0]);
  await assert.rejects(dial('127.0.0.2'), /ECONNREFUSED/);
});

test('a host that is not dialled in time frees its port and changes nothing', async (t) => {
  const { dbPrefix, ask } = await network(t);
  const { joined, dial } = await listen(t, ask, 1);
  await assert.rejects(joined, /did not connect; allow TCP and UDP port/);
  await assert.rejects(dial('127.0.0.2'), /ECONNREFUSED/);
  assert.deepEqual(readdirSync(dbPrefix), []);
});
