/**
 * Tests the admission checks that the full-mesh tests (`sim/mesh/`, `hostile-peer`) do not cover.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseCidr } from '../../../../lib/core/ip.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { CLOSE_CODE_LEGACY_PEER_OVER_IPV6 } from '../../../../mesh/peer/close-reasons.ts';
import {
  type AdmissionMeshState,
  type AdmissionRequest,
  decideAdmission,
} from '../../../../mesh/peer/decide-admission.ts';
import {
  buildOpenConnectionsHandshakeField,
  hasInitiatorLostConnection,
  OPEN_CONNECTIONS_FEATURE_KEY,
  parseOpenConnectionsHandshakeField,
} from '../../../../mesh/peer/detect-stale-connection.ts';
import { CIPHERS } from '../../../../mesh/peer/negotiate-cipher.ts';
import { isTrustedAddress } from '../../../../mesh/peer/trusted-subnets.ts';

const request: AdmissionRequest = {
  name: 2 as PeerName,
  nickname: 'two',
  uid: 20n,
  connectionUid: 500n,
  namePriorityMs: 1000,
  transportNames: ['fastdp', 'sleeve'],
  ciphers: ['aes-256-gcm', 'nacl'],
  isDataUnencrypted: false,
  remoteAddr: '10.0.0.2:6783',
  localAddr: '10.0.0.1:40000',
  mayBeUnknown: true,
};
const view: AdmissionMeshState = {
  localPeer: { name: 1 as PeerName, nickname: 'one', uid: 10n },
  isPeerKnown: false,
  isTopologyFull: false,
  existingConnection: null,
  connectionCount: 0,
  connLimit: 200,
  needsLink: false,
  transportNames: ['sleeve'],
  ciphers: ['aes-256-gcm', 'nacl'],
};

function refusal(overrides: Partial<AdmissionRequest>, state: Partial<AdmissionMeshState> = {}) {
  const decision = decideAdmission({ ...request, ...overrides }, { ...view, ...state });
  assert.equal(decision.type, 'refuse');
  return decision.type === 'refuse' ? { ...decision.reason, closes: decision.closes } : null;
}

test('a new peer that supports a common transport is admitted', () => {
  assert.deepEqual(decideAdmission(request, view), {
    type: 'admit',
    replacedConnectionReason: null,
    cipher: 'aes-256-gcm',
  });
});

test('a Weave Net 2 peer is rejected over IPv6 because its data path supports only IPv4', () => {
  const remoteAddr = '[2001:db8::2]:6783';
  assert.equal(decideAdmission({ ...request, remoteAddr }, view).type, 'admit');
  assert.equal(
    refusal({ remoteAddr, namePriorityMs: null })?.code,
    CLOSE_CODE_LEGACY_PEER_OVER_IPV6,
  );
  assert.equal(decideAdmission({ ...request, namePriorityMs: null }, view).type, 'admit');
});

test("a new connection uses the best common cipher, or fails with an error that lists both peers' ciphers", () => {
  const ciphers = (
    theirs: readonly string[] | null,
    ours: AdmissionMeshState['ciphers'],
    isDataUnencrypted = false,
  ) =>
    decideAdmission({ ...request, ciphers: theirs, isDataUnencrypted }, { ...view, ciphers: ours });
  for (const [theirs, ours, expected] of [
    [['nacl', 'aes-256-gcm'], ['aes-256-gcm', 'nacl'], 'aes-256-gcm'],
    [['nacl', 'aes-256-gcm', 'aegis-256'], CIPHERS, 'aegis-256'],
    [['aes-256-gcm', 'nacl'], CIPHERS, 'aes-256-gcm'],
    [['chacha-of-tomorrow', 'nacl'], ['aes-256-gcm', 'nacl'], 'nacl'],
    [null, ['aes-256-gcm', 'nacl'], 'nacl'],
    [['aes-256-gcm', 'nacl'], ['nacl'], 'nacl'],
  ] as const) {
    const decision = ciphers(theirs, ours);
    assert.equal(decision.type === 'admit' && decision.cipher, expected);
  }
  for (const [theirs, ours, lists] of [
    [null, ['aes-256-gcm'], '(theirs: nacl; ours: aes-256-gcm)'],
    [['aes-256-gcm'], ['nacl'], '(theirs: aes-256-gcm; ours: nacl)'],
    [[], ['nacl'], '(theirs: none; ours: nacl)'],
  ] as const) {
    const decision = ciphers(theirs, ours);
    const reason = decision.type === 'refuse' ? decision.reason : null;
    assert.equal(reason?.text, `no cipher in common with peer ${lists}`);
    assert.equal(reason?.code, 'no-common-cipher');
    const clear = ciphers(theirs, ours, true);
    assert.equal(clear.type === 'admit' && clear.cipher, 'none');
  }
});

test('a connection to a gossiped address is rejected if the peer that answers is not in the topology', () => {
  const found = refusal({ mayBeUnknown: false });
  assert.equal(found?.text, 'Found unknown remote name: 00:00:00:00:00:02 at 10.0.0.2:6783');
  const known = decideAdmission(
    { ...request, mayBeUnknown: false },
    { ...view, isPeerKnown: true },
  );
  assert.equal(known.type, 'admit');
});

test('the error for a peer name collision identifies both hosts and suggests --name if one runs Weave Net 2', () => {
  const found = refusal({ name: 1 as PeerName }, { isPeerKnown: true });
  assert.equal(found?.code, 'name-taken');
  assert.match(
    found?.text ?? '',
    /two \(10\.0\.0\.2:6783\) .* this host \(one, 10\.0\.0\.1:40000\)/,
  );
  const original = refusal({ name: 1 as PeerName, namePriorityMs: null }, { isPeerKnown: true });
  assert.match(`${original?.code} ${original?.text}`, /^name-collision .*another --name$/);
});

test('a peer with the same name and UID as the local router is rejected as a connection to itself', () => {
  for (const mayBeUnknown of [true, false]) {
    const found = refusal({ name: 1 as PeerName, uid: 10n, mayBeUnknown }, { isPeerKnown: true });
    assert.equal(found?.text, 'cannot connect to ourself');
  }
});

test('a peer is rejected if it advertises no transport that the local router supports', () => {
  assert.match(
    refusal({ transportNames: ['fastdp'] })?.text ?? '',
    /^no overlays in common with peer/,
  );
  assert.equal(refusal({ transportNames: [] })?.code, 'no-common-overlay');
  assert.equal(refusal({ transportNames: [] })?.code, 'no-common-overlay');
  const long = refusal({ transportNames: ['x'.repeat(100_000)] });
  assert.ok((long?.text.length ?? 0) < 300, 'text from the peer is truncated');
});

test('a new connection always replaces an existing connection that the remote peer has already lost', () => {
  const existingConnection = { connId: 7, connectionUid: 400n, isLost: true };
  const decision = decideAdmission(request, { ...view, existingConnection });
  assert.equal(
    decision.type === 'admit' && decision.replacedConnectionReason?.code,
    'replaced-by-peer',
  );
});

test('an existing connection is treated as stale if the peer reconnects and does not list it among its open connections', () => {
  const uids = [1n, 2n ** 63n + 5n];
  const advertised = parseOpenConnectionsHandshakeField(
    buildOpenConnectionsHandshakeField(uids)[OPEN_CONNECTIONS_FEATURE_KEY],
  );
  const isLost = (connectionUid: bigint, establishedMs: number | null, connections = advertised) =>
    hasInitiatorLostConnection({ connectionUid, establishedMs }, connections, 10_000);
  assert.deepEqual(
    [isLost(1n, 0), isLost(2n ** 63n + 5n, 0), isLost(2n, 0), isLost(2n, 10_000), isLost(2n, null)],
    [false, false, true, false, false],
  );
  assert.equal(
    isLost(2n, 0, parseOpenConnectionsHandshakeField(undefined)),
    false,
    'a legacy router',
  );
  const none = parseOpenConnectionsHandshakeField(
    buildOpenConnectionsHandshakeField([])[OPEN_CONNECTIONS_FEATURE_KEY],
  );
  assert.equal(isLost(2n, 0, none), true);
  assert.deepEqual(buildOpenConnectionsHandshakeField(new Array(257).fill(1n)), {});
});

test('the connection limit does not apply to a replacement connection or to a peer with no other link', () => {
  const full = { connLimit: 3, connectionCount: 3 };
  assert.equal(refusal({}, full)?.code, 'connection-limit');
  const existingConnection = { connId: 7, connectionUid: 501n, isLost: false };
  assert.equal(decideAdmission(request, { ...view, ...full, existingConnection }).type, 'admit');
  assert.equal(decideAdmission(request, { ...view, ...full, connLimit: 0 }).type, 'admit');
  // Rejecting this peer would leave it disconnected from the mesh.
  assert.equal(decideAdmission(request, { ...view, ...full, needsLink: true }).type, 'admit');
});

test('a remote address is trusted only if it is inside a trusted subnet', () => {
  const subnets = ['10.0.0.0/8', '192.168.1.7/24', '2001:db8:1::/48'].map(parseCidr);
  const trusted = ['10.2.3.4:6783', '10.255.255.255', '192.168.1.200:1', '[::ffff:10.1.1.1]:6783'];
  trusted.push('[2001:db8:1:2::3]:6783', '2001:db8:1::9');
  for (const address of trusted) assert.equal(isTrustedAddress(subnets, address), true, address);
  const others = ['11.0.0.1:6783', '192.168.2.1:1', '[2001:db8::1]:6783', 'nonsense', ''];
  for (const address of others) assert.equal(isTrustedAddress(subnets, address), false, address);
  assert.equal(isTrustedAddress([], '10.2.3.4:6783'), false);
});
