/** Tests the topology codec against Weave Net 2 payloads and invalid input. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DecodeError } from '../../../../lib/core/errors.ts';
import { GobEncoder, gob } from '../../../../lib/core/gob/index.ts';
import { splitGobValues } from '../../../../lib/core/gob/split-stream.ts';
import { decodeTopology, encodeTopology } from '../../../../mesh/topology/legacy-topology-codec.ts';
import { fc } from '../../../support/fast-check.ts';
import {
  comparable,
  entry,
  fromVector,
  link,
  linkMap,
  type VectorPeer,
} from '../../../support/topology.ts';
import { loadVectors } from '../../../support/vectors.ts';

interface GossipVectors {
  readonly cases: readonly {
    readonly name: string;
    readonly hex: string;
    readonly peers: readonly VectorPeer[];
  }[];
}

for (const { name, hex, peers } of loadVectors<GossipVectors>('topology-gossip.json').cases) {
  test(`decodes and re-encodes the Weave Net 2 topology payload ${name}`, () => {
    const expected = peers.map(fromVector);
    const decoded = decodeTopology(Uint8Array.fromHex(hex));
    assert.deepEqual(
      decoded.map((peer) => peer.name),
      expected.map((peer) => peer.name),
    );
    assert.deepEqual(comparable(decoded), comparable(expected));
    assert.deepEqual(comparable(decodeTopology(encodeTopology(expected))), comparable(expected));
    const parts = [...splitGobValues(Uint8Array.fromHex(hex), 1, 2)];
    assert.equal(parts.length, expected.length);
    assert.deepEqual(comparable(parts.flatMap(decodeTopology)), comparable(expected));
    if (expected.length === 0) assert.equal(encodeTopology(expected).length, 0);
  });
}

test('the encoding of a peer with one connection matches the example in the wire protocol reference', () => {
  // Source: spec/weave-net-2/wire-protocol.md, section 2.3.
  const expected =
    '62ff81030101' +
    '0b7065657253756d6d617279' +
    '01ff820001060108' +
    '4e616d6542797465' +
    '010a000108' +
    '4e69636b4e616d65' +
    '010c000103' +
    '554944' +
    '010600' +
    '0107' +
    '56657273696f6e' +
    '0106000107' +
    '53686f72744944' +
    '010600010a' +
    '48617353686f72744944' +
    '0102000000' +
    '17ff82' +
    '0106820000000001' +
    '01026861' +
    '010101010101010100' +
    '0dff850201' +
    '02ff860001ff840000' +
    '5bff8303010111' +
    '636f6e6e656374696f6e53756d6d617279' +
    '01ff8400010401084e616d6542797465010a00010d' +
    '52656d6f746554435041646472' +
    '010c000108' +
    '4f7574626f756e64' +
    '010200010b' +
    '45737461626c6973686564' +
    '01020000001fff860001' +
    '0106820000000002' +
    '010e3139322e302e322e323a36373833' +
    '010100';
  const links = [
    link(0x82_00_00_00_00_02, { remoteTcpAddr: '192.0.2.2:6783', established: false }),
  ];
  const peer = entry(0x82_00_00_00_00_01, {
    nickname: 'ha',
    shortId: 1,
    connections: linkMap(links),
  });
  assert.equal(encodeTopology([peer]).toHex(), expected);
});

const peerArbitrary = fc.record({
  name: fc.integer({ min: 0, max: 2 ** 48 - 1 }),
  nickname: fc.stringMatching(/^(\w[\w.%-]{0,20})?$/),
  uid: fc.bigInt({ min: 0n, max: 2n ** 64n - 1n }),
  version: fc.bigInt({ min: 0n, max: 2n ** 64n - 1n }),
  shortId: fc.option(fc.integer({ min: 0, max: 65535 })),
  links: fc.array(
    fc.record({
      remotePeer: fc.integer({ min: 0, max: 2 ** 48 - 1 }),
      remoteTcpAddr: fc.oneof(
        fc.constant(''),
        fc.ipV4().map((ip) => `${ip}:6783`),
        fc.ipV6().map((ip) => `[${ip}].1`),
      ),
      outbound: fc.boolean(),
      established: fc.boolean(),
    }),
    { maxLength: 5 },
  ),
});

test('any valid topology survives an encode and decode round trip', async () => {
  await fc.assert(
    fc.property(fc.array(peerArbitrary, { maxLength: 6 }), (records) => {
      const peers = records.map(({ name, links, ...rest }) =>
        entry(name, {
          ...rest,
          connections: linkMap(
            links.map(({ remotePeer, ...seen }) => link(remotePeer, { ...seen })),
          ),
        }),
      );
      assert.deepEqual(comparable(decodeTopology(encodeTopology(peers))), comparable(peers));
    }),
    { numRuns: 200 },
  );
});

const code = (wanted: string) => (error: unknown) =>
  error instanceof DecodeError && error.code === wanted;

test('the topology decoder rejects a peer entry without a connection list, unlike Weave Net 2', () => {
  const summary = gob.struct('peerSummary', { NameByte: gob.bytes });
  const payload = new GobEncoder().encode(summary, { NameByte: new Uint8Array(6) }).finish();
  assert.throws(() => decodeTopology(payload), code('gob-end'));
});

test('rejects peer names that are not six bytes long', () => {
  const summary = gob.struct('peerSummary', { NameByte: gob.bytes });
  const list = gob.slice(gob.struct('connectionSummary', { NameByte: gob.bytes }));
  for (const bytes of [0, 5, 7]) {
    const name = new Uint8Array(bytes);
    const asPeer = new GobEncoder().encode(summary, { NameByte: name }).encode(list, []);
    assert.throws(() => decodeTopology(asPeer.finish()), code('peer-name-invalid'));
    const asTarget = new GobEncoder()
      .encode(summary, { NameByte: new Uint8Array(6) })
      .encode(list, [{ NameByte: name }]);
    assert.throws(() => decodeTopology(asTarget.finish()), code('peer-name-invalid'));
  }
});

test('an overlong nickname is truncated and an overlong address is cleared', () => {
  const connections = linkMap([link(2, { remoteTcpAddr: '1'.repeat(1_000_000) })]);
  const nickname = 'n'.repeat(1_000_000);
  const [peer] = decodeTopology(encodeTopology([entry(1, { nickname, connections })]));
  assert.equal(peer?.nickname, 'n'.repeat(253));
  assert.equal([...(peer?.connections.values() ?? [])][0]?.remoteTcpAddr, '');
});
