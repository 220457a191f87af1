/** Conditions of readiness and liveness. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parsePeerName } from '../../../../core/peer-name.js';
import type { ConnectionState, ConnectionStatus, PeerStatus } from '../../../../mesh/status.js';
import { Readiness } from '../../../../router/report/readiness.js';

const SELF = parsePeerName('7a:00:00:00:00:01');
const OTHER = parsePeerName('7a:00:00:00:00:02');

interface Scene {
  started?: boolean;
  peers?: readonly number[];
  states?: readonly ConnectionState[];
  loopAgeMs?: number;
  /** Code of the last error of all connections. */
  error?: string;
  comesThrough?: boolean;
  policyFault?: string;
  addressFault?: string;
  socketFault?: string;
}

function readiness(scene: Scene): { readonly subject: Readiness; readonly probes: () => number } {
  let probes = 0;
  const peers = (scene.peers ?? [SELF]).map((name) => ({ name }) as unknown as PeerStatus);
  const lastError = scene.error === undefined ? null : { code: scene.error, text: 'x' };
  const connections = (scene.states ?? []).map(
    (state) =>
      ({ state, outbound: true, address: '192.0.2.2:6783', lastError }) as ConnectionStatus,
  );
  const subject = new Readiness({
    started: () => scene.started ?? true,
    mesh: () => ({ name: SELF, peers, connections }),
    loopAgeMs: () => scene.loopAgeMs ?? 3,
    policyFault: () => scene.policyFault ?? null,
    addressFault: () => scene.addressFault ?? null,
    socketFault: () => scene.socketFault ?? null,
    probeDevice: async () => {
      probes += 1;
      return scene.comesThrough ?? true;
    },
  });
  return { subject, probes: () => probes };
}

const readyOf = async (scene: Scene): Promise<boolean> =>
  (await readiness(scene).subject.ready()).ok;

test('with other peers, only an established connection makes the router ready', async () => {
  const peers = [SELF, OTHER];
  assert.equal(await readyOf({ peers, states: ['established'] }), true);
  assert.equal(await readyOf({ peers, states: ['pending'] }), false);
  assert.equal(await readyOf({ peers, states: ['failed', 'established'] }), true);
  assert.equal(await readyOf({ peers, states: [] }), false);
  // Nothing is known of it yet, but an answer is on its way.
  for (const state of ['waiting', 'connecting', 'pending'] as const) {
    assert.equal(await readyOf({ states: [state] }), false, state);
  }
});

test('policies that do not hold make unready, whatever else works', async () => {
  const peers = [SELF, OTHER];
  const policyFault = 'br_netfilter is not loaded';
  assert.equal(await readyOf({ peers, states: ['established'], policyFault }), false);
});

test('while addresses conflict the router is not ready, and says with whom', async () => {
  const socketFault = 'the socket /run/weave/weave.sock was deleted';
  const hidden = readiness({ states: ['established'], socketFault });
  assert.deepEqual(await hidden.subject.ready(), { ok: false, text: socketFault });
  const addressFault = 'addresses conflict with host2: 10.32.0.1 in use twice';
  const { subject } = readiness({ states: ['established'], addressFault });
  assert.deepEqual(await subject.ready(), { ok: false, text: addressFault });
  assert.deepEqual(subject.serves(), { ok: true, text: 'ok' }, 'who is at fault is unknown');
});

test('without other peers, a probe frame decides; failed targets do not count', async () => {
  assert.equal(await readyOf({}), true);
  assert.equal(await readyOf({ comesThrough: false }), false);
  assert.equal(await readyOf({ states: ['failed', 'retrying'] }), true);
  assert.equal(await readyOf({ states: ['retrying'], error: 'tcp-econnrefused' }), true);
  const { subject, probes } = readiness({});
  await Promise.all([subject.ready(), subject.ready(), subject.ready()]);
  assert.equal(probes(), 1);
  await subject.ready();
  assert.equal(probes(), 2);
});

test('a router that others refuse for its password is not alone, but cut off', async () => {
  for (const error of ['wrong-password', 'password-only-theirs', 'password-only-ours']) {
    const { ok, text } = await readiness({ states: ['retrying'], error }).subject.ready();
    assert.deepEqual(
      [ok, /connect to 192\.0\.2\.2:6783: the peer has (a|no) [a-z ]*password/.test(text)],
      [false, true],
    );
    assert.equal(await readyOf({ states: ['established'], error }), true);
  }
  const { text } = await readiness({ states: ['retrying'], error: 'removed' }).subject.ready();
  assert.equal(text, 'this host was removed from the network');
});

test('not ready while starting or while the data plane hangs', async () => {
  assert.equal(await readyOf({ started: false, states: ['established'] }), false);
  assert.equal(await readyOf({ loopAgeMs: 11_000, states: ['established'] }), false);
  assert.equal(readiness({ started: false }).subject.live().ok, true);
  const hung = readiness({ loopAgeMs: 12_000 }).subject.live();
  assert.deepEqual(hung, { ok: false, text: 'the data plane has not responded for 12 s' });
  assert.equal(readiness({ loopAgeMs: Number.POSITIVE_INFINITY }).subject.live().ok, false);
});
