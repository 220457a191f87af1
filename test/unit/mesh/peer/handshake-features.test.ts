/** Tests the handshake feature map against vectors that Weave Net 2 accepted or rejected. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ProtocolError } from '../../../../lib/core/errors.ts';
import { formatPeerName, parsePeerName } from '../../../../lib/core/peer-name.ts';
import {
  buildHandshakeFeatureMap,
  decodeFeatures,
  encodeFeatures,
  parseFeatures,
} from '../../../../mesh/peer/handshake-features.ts';
import { loadVectors } from '../../../support/vectors.ts';

interface Case {
  name: string;
  features: Record<string, string>;
  local_conn_id: string;
  result: {
    ok: boolean;
    name?: string;
    nickname?: string;
    uid?: string;
    short_id: number;
    has_short_id: boolean;
    remote_trusts_us: boolean;
    connection_uid?: string;
  };
}

const { cases } = loadVectors<{ cases: Case[] }>('features.json');

for (const item of cases) {
  test(`the handshake feature list is parsed the same way as in Weave Net 2: ${item.name}`, () => {
    const received = decodeFeatures(encodeFeatures(new Map(Object.entries(item.features))));
    const { result } = item;
    if (!result.ok) {
      assert.throws(() => parseFeatures(received), ProtocolError);
      return;
    }
    const parsed = parseFeatures(received);
    assert.equal(formatPeerName(parsed.name), result.name);
    assert.equal(parsed.nickname, result.nickname ?? '');
    assert.equal(String(parsed.uid), result.uid);
    assert.equal(parsed.shortId, result.has_short_id ? result.short_id : null);
    assert.equal(parsed.trustsUs, result.remote_trusts_us);
    assert.equal(String(parsed.connectionId ^ BigInt(item.local_conn_id)), result.connection_uid);
    assert.deepEqual(parsed.transportNames, item.features['Overlays']?.split(' ') ?? []);
  });
}

test('rejects the reserved all-zero peer name', () => {
  const [first] = cases;
  const features = new Map(Object.entries({ ...first?.features, Name: '00:00:00:00:00:00' }));
  assert.throws(() => parseFeatures(features), { code: 'feature-name' });
  assert.equal(parseFeatures(features.set('Name', '00:00:00:00:00:01')).name, 1);
});

const identity = {
  name: parsePeerName('82:00:00:00:00:01'),
  nickname: 'alpha',
  uid: 11111111111111111111n,
  shortId: 291,
};

test('the handshake feature list contains both the Weave Net 2 keys and the v3 keys, in sorted order', () => {
  const features = buildHandshakeFeatureMap({
    identity,
    connectionId: 81985529216486895n,
    trustsRemote: false,
    transportNames: ['fastdp', 'sleeve'],
    ciphers: ['aes-256-gcm', 'nacl'],
    maxVersion: 3,
    extraFeatures: { Zebra: '1' },
  });
  assert.deepEqual(
    [...features],
    Object.entries({
      ...cases[0]!.features,
      Ciphers: 'aes-256-gcm nacl',
      Digests: '4',
      Zebra: '1',
    }).sort(),
  );
});

test('the handshake omits the ShortID and Ciphers fields if there is no short ID and the router is limited to protocol 2', () => {
  const features = buildHandshakeFeatureMap({
    identity: { ...identity, shortId: null },
    connectionId: 1n,
    trustsRemote: true,
    transportNames: ['sleeve'],
    ciphers: ['nacl'],
    maxVersion: 2,
    extraFeatures: {},
  });
  assert.ok(!features.has('ShortID'));
  assert.ok(!features.has('Ciphers'));
  assert.ok(!features.has('Lanes'));
  assert.equal(parseFeatures(features).trustsUs, true);
});

test('gossip digests are enabled only if the peer supports the local digest version', () => {
  const required = { PeerNameFlavour: 'mac', Name: '::1', NickName: '', UID: '1', ConnID: '1' };
  const compares = (Digests: string): boolean =>
    parseFeatures(new Map(Object.entries({ ...required, Digests }))).supportsDigestSync;
  assert.deepEqual(['4', '5 4', '5', '44'].map(compares), [true, true, false, false]);
});
