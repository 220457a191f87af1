/**
 * Tests the handshake probe, which checks whether a router would accept a connection without
 * starting a session.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type AddressInfo, createServer, Socket } from 'node:net';
import { type TestContext, test } from 'node:test';
import { encodeUtf8 } from '../../../../lib/core/bytes.ts';
import { parsePeerName } from '../../../../lib/core/peer-name.ts';
import { systemRandom } from '../../../../lib/sys/random.ts';
import {
  type HandshakeProbeOptions,
  type HandshakeProbeResult,
  probeHandshake,
} from '../../../../mesh/io/handshake-probe.ts';
import { ConnectionRig } from '../../../sim/world/connection-rig.ts';
import { networkPassword } from '../../../support/members.ts';

const CORRECT_PASSWORD = encodeUtf8('open sesame');
const OPTIONS: HandshakeProbeOptions = {
  password: networkPassword(CORRECT_PASSWORD),
  ciphers: ['nacl'],
  sourceAddresses: [],
  minVersion: 2,
  maxVersion: 3,
  extraFeatures: {},
};

async function call(
  t: TestContext,
  called: { readonly password: Uint8Array | null; readonly maxVersion: 2 | 3 },
  own: Partial<HandshakeProbeOptions>,
): Promise<{ readonly answer: HandshakeProbeResult; readonly rigs: readonly ConnectionRig[] }> {
  const rigs: ConnectionRig[] = [];
  const server = createServer((socket) => {
    const options = { ...called, outbound: false, autoAdmit: false, random: systemRandom };
    const rig = new ConnectionRig(options).start();
    rigs.push(rig);
    const flush = (): void => {
      for (const bytes of rig.writes.splice(0)) socket.write(bytes);
    };
    flush();
    socket.on('data', (chunk: Buffer) => {
      rig.feed(chunk);
      flush();
    });
  });
  t.after(() => server.close());
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve));
  const address = `127.0.0.1:${(server.address() as AddressInfo).port}`;
  const answer = await probeHandshake(address, { ...OPTIONS, ...own }, { random: systemRandom });
  await new Promise<void>((resolve) => server.close(() => resolve()));
  return { answer, rigs };
}

test('a v3 peer accepts a handshake probe without starting a session', async (t) => {
  const { answer, rigs } = await call(t, { password: CORRECT_PASSWORD, maxVersion: 3 }, {});
  assert.deepEqual(answer, { type: 'accepted' });
  assert.equal(rigs[0]?.reason?.code, 'handshake-probe');
  assert.equal(rigs[0]?.introduction, null);
});

for (const [name, password] of [
  ['with a password', CORRECT_PASSWORD],
  ['without a password', null],
] as const) {
  test(`a handshake probe identifies itself to a legacy peer with that peer's own name and UID (${name})`, async (t) => {
    const own = { password: password && networkPassword(password) };
    const { answer, rigs } = await call(t, { password, maxVersion: 2 }, own);
    assert.deepEqual(answer, { type: 'accepted' });
    const heard = rigs[0]?.introduction;
    assert.equal(heard?.name, parsePeerName('82:00:00:00:00:01'));
    assert.equal(heard?.uid, 11n);
  });
}

test('a rejected handshake probe reports whether the password or the cipher did not match', async (t) => {
  for (const [password, own, maxVersion, reason] of [
    [CORRECT_PASSWORD, encodeUtf8('other'), 3, /do the passwords of both ends differ/],
    [CORRECT_PASSWORD, encodeUtf8('other'), 2, /do the passwords of both ends differ/],
    [CORRECT_PASSWORD, null, 2, /no password specified/],
    [null, CORRECT_PASSWORD, 2, /password specified, but peer/],
  ] as const) {
    const called = { password, maxVersion };
    const { answer } = await call(t, called, { password: own && networkPassword(own) });
    assert.equal(answer.type, 'refused');
    assert.match(answer.type === 'refused' ? answer.reason : '', reason);
  }
  const called = { password: CORRECT_PASSWORD, maxVersion: 3 } as const;
  const { answer } = await call(t, called, { ciphers: ['aes-256-gcm'] });
  assert.match(answer.type === 'refused' ? answer.reason : '', /no cipher in common/);
});

test('a handshake probe to a closed port returns the result `silent`', async () => {
  const answer = await probeHandshake('127.0.0.1:1', OPTIONS, { random: systemRandom });
  assert.deepEqual(answer, { type: 'silent' });
});

test('a handshake probe does not report success if a v3 peer stalls after its header', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const header = Buffer.from('weave\x03\x03');
  const server = createServer((socket) => {
    socket.write(header);
    // The probe sends more than its header once it has agreed on a version.
    socket.on('data', () => socket.bytesRead > header.length && t.mock.timers.runAll());
  });
  t.after(() => server.close());
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const address = `127.0.0.1:${(server.address() as AddressInfo).port}`;
  const answer = await probeHandshake(address, OPTIONS, { random: systemRandom });
  assert.deepEqual(answer, { type: 'silent' });
});

test('a handshake probe does not report success if a peer offers protocol 2 and proves nothing', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const header = Buffer.from('weave\x02\x02');
  const server = createServer((socket) => {
    socket.write(Buffer.concat([header, Buffer.of(1), Buffer.alloc(32, 9)]));
    socket.on('data', () => socket.bytesRead > header.length && t.mock.timers.runAll());
  });
  t.after(() => server.close());
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const address = `127.0.0.1:${(server.address() as AddressInfo).port}`;
  const answer = await probeHandshake(address, OPTIONS, { random: systemRandom });
  assert.deepEqual(answer, { type: 'silent' });
});

test('a handshake probe that times out while connecting closes its socket', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const destroy = t.mock.method(Socket.prototype, 'destroy');
  const answer = probeHandshake('127.0.0.1:1', OPTIONS, { random: systemRandom });
  t.mock.timers.runAll();
  assert.equal(destroy.mock.callCount(), 1);
  assert.deepEqual(await answer, { type: 'silent' });
});
