/** Tests reading recorded Weave Net 2 databases, including corrupt ones. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DecodeError } from '../../../../../lib/core/errors.ts';
import { formatIpv4, formatIpv4Cidr, type Ipv4 } from '../../../../../lib/core/numeric-ipv4.ts';
import { formatPeerName } from '../../../../../lib/core/peer-name.ts';
import { readBoltBucket } from '../../../../../router/state/legacy/boltdb-reader.ts';
import {
  type LegacyRouterState,
  readLegacyRouterState,
} from '../../../../../router/state/legacy/decode-state.ts';
import { fc } from '../../../../support/fast-check.ts';
import { legacyDatabase } from '../../../../support/original-database.ts';

/** Byte offsets of the two BoltDB meta records in the recorded files. */
const META_AT = [16, 4096 + 16] as const;

function read(file: Uint8Array): LegacyRouterState {
  const state = readLegacyRouterState(file);
  assert.ok(state);
  return state;
}

const addressesByOwner = ({ allocations }: LegacyRouterState): Record<string, string[]> =>
  Object.fromEntries(allocations.map(({ ident, cidrs }) => [ident, cidrs.map(formatIpv4Cidr)]));

test('the peer name, addresses, IPAM ring and configured peers are read from a Weave Net 2 database', () => {
  const state = read(legacyDatabase('small'));
  assert.equal(formatPeerName(state.peer), '02:00:00:00:00:0a');
  assert.deepEqual(addressesByOwner(state), {
    c1: ['10.36.0.1/16'],
    c3: ['10.36.0.3/16'],
    c4: ['10.36.0.4/16'],
    '10.36.1.1': ['10.36.1.1/24'],
    'weave:expose': ['10.36.0.5/16'],
  });
  const { ring } = state;
  assert.ok(ring);
  assert.deepEqual(
    ring.entries.map(({ token, peer }) => [formatIpv4(token), formatPeerName(peer)]),
    [
      ['10.36.0.0', '02:00:00:00:00:0a'],
      ['10.36.128.0', '02:00:00:00:00:0b'],
    ],
  );
  assert.equal(formatIpv4(ring.start), '10.36.0.0');
  assert.equal(formatIpv4(ring.end as Ipv4), '10.37.0.0');
  assert.deepEqual([...state.targets].sort(), ['10.9.9.9:6784', '192.168.77.10', '192.168.77.9']);
});

test('reads the latest state from a database that contains many old transactions', () => {
  const holders = addressesByOwner(read(legacyDatabase('grown')));
  assert.equal(Object.keys(holders).length, 65);
  assert.ok(holders['many60']);
});

test('reads BoltDB branch pages and overflow pages, and skips nested buckets', () => {
  const values = readBoltBucket(legacyDatabase('wide'), 'top');
  assert.equal(values.size, 401);
  for (let n = 0; n < 400; n++) {
    const text = `value ${n} ${String(n).padStart(40, '0')}`;
    const value = values.get(`key-${String(n).padStart(3, '0')}`);
    assert.equal(Buffer.from(value ?? []).toString(), text);
  }
  assert.deepEqual(Buffer.from(values.get('long') ?? []), Buffer.alloc(9000));
  assert.equal(readBoltBucket(legacyDatabase('wide'), 'other').size, 0);
});

test('a BoltDB file can be read with one corrupt meta page but not with two', () => {
  for (const at of META_AT) {
    const file = legacyDatabase('small');
    file.fill(0xff, at, at + 64);
    // The surviving meta record may be one transaction older, but it already has the peer name.
    assert.equal(formatPeerName(read(file).peer), '02:00:00:00:00:0a');
    for (const both of META_AT) file.fill(0xff, both, both + 64);
    assert.throws(() => readLegacyRouterState(file), { code: 'bolt-damaged' });
  }
});

test('a randomly corrupted database either decodes or fails with a DecodeError', async () => {
  for (const which of ['small', 'wide'] as const) {
    const whole = legacyDatabase(which);
    const changes = fc.array(fc.tuple(fc.nat(whole.length - 1), fc.nat(255)), { maxLength: 8 });
    await fc.assert(
      fc.property(fc.nat(whole.length), changes, (length, changed) => {
        const file = Buffer.from(whole);
        for (const [at, value] of changed) file[at] = value;
        for (const input of [file, file.subarray(0, length)]) {
          try {
            readLegacyRouterState(input);
          } catch (error) {
            assert.ok(error instanceof DecodeError, String(error));
          }
        }
      }),
      { numRuns: 200 },
    );
  }
});
