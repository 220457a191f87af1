/** Tests how hosts agree on the subnets of Docker networks, and what they do if they don't. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  explainConflict,
  findConflicts,
} from '../../../../../features/docker/network-conflicts.ts';
import type { SubnetClaim } from '../../../../../features/docker/network-directory.ts';
import {
  decodeNetworkRecord,
  encodeNetworkEntries,
  type NetworkEntry,
  type NetworkKind,
} from '../../../../../features/docker/network-entry.ts';
import {
  chooseSubnet,
  type SubnetChoiceInput,
  toAllocatedAddress,
} from '../../../../../features/docker/networks/automatic-subnets.ts';
import { cidrContains, formatCidr, parseCidr } from '../../../../../lib/core/ip.ts';
import { formatIpv4, type Ipv4, parseIpv4 } from '../../../../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../../../../lib/core/peer-name.ts';
import { formatProblem } from '../../../../../lib/core/problem.ts';
import { MAX_RECORD_CONTENT_BYTES } from '../../../../../mesh/records/signed-record.ts';
import { fc } from '../../../../support/fast-check.ts';

const [A, B] = [1, 2] as [PeerName, PeerName];
const START = parseIpv4('10.32.0.0');
/** B owns 10.32.0.0 to 10.32.2.127, and A the rest. */
const B_SIZE = 640;

function choose(network: string, reachable: PeerName[], change: Partial<SubnetChoiceInput> = {}) {
  const ranges = [
    { token: START, size: B_SIZE, peer: B },
    { token: START + B_SIZE, size: 2 ** 20 - B_SIZE, peer: A },
  ].map((range) => ({ ...range, free: range.size, known: reachable.includes(range.peer) }));
  const subnet = chooseSubnet(network, {
    localPeer: reachable[0] as PeerName,
    universe: parseCidr('10.32.0.0/12'),
    ranges,
    claims: [],
    isRouted: () => false,
    ...change,
  });
  return subnet && formatCidr(subnet);
}

const claim = (
  origin: PeerName,
  network: string,
  subnet: string,
  kind: NetworkKind = 'automatic',
): SubnetClaim => ({ origin, network, subnet: parseCidr(subnet), kind, isInUse: true });

test('connected hosts choose the same subnet for a name, and partitioned hosts never share one', async () => {
  await fc.assert(
    fc.property(fc.string(), fc.string(), (first, second) => {
      assert.equal(choose(first, [A, B]), choose(first, [B, A]));
      assert.match(`${choose(first, [B])}`, /^10\.48\.[01]\.0\/24$/);
      assert.doesNotMatch(`${choose(second, [A])}`, /^10\.48\.[012]\.0|null/);
    }),
  );
});

test("a new subnet avoids other networks, full blocks and the host's routes", () => {
  const claims = [claim(A, 'blog', '10.48.0.0/24')];
  assert.equal(choose('shop', [B], { claims }), '10.48.1.0/24');
  assert.equal(choose('shop', [B], { claims: [claim(A, 'x', '10.48.0.0/23', 'explicit')] }), null);
  const ranges = [10, 256].map((free, at) => ({
    token: START + 256 * at,
    size: 256,
    free,
    peer: B,
    known: true,
  }));
  assert.equal(choose('shop', [B], { ranges }), '10.48.1.0/24');
  const isRouted = ({ address }: { address: string }): boolean => address === '10.48.0.0';
  for (const name of ['shop', 'blog', 'wiki'])
    assert.equal(choose(name, [B], { isRouted }), '10.48.1.0/24');
  const hasRouteToTen = ({ address }: { address: string }): boolean => address.startsWith('10.');
  assert.match(`${choose('shop', [A], { isRouted: hasRouteToTen })}`, /^172\.16\./);
});

test("no new subnet lies in Tailscale's range, but a network that has one there keeps it", () => {
  assert.equal(choose('shop', [A], { isRouted: () => true }), choose('shop', [A]));
  const ranges = [{ token: parseIpv4('10.0.0.0'), size: 2 ** 24, free: 2 ** 24, known: true }];
  const universe = parseCidr('10.0.0.0/8');
  assert.match(`${choose('shop', [A], { universe, ranges })}`, /^172\.16\./);
  const claims = [claim(B, 'shop', '100.112.7.0/24')];
  assert.equal(choose('shop', [A, B], { claims }), '100.112.7.0/24');
});

test('every subnet stands for a part of the allocation range, whatever its size', async () => {
  await fc.assert(
    fc.property(fc.string(), fc.integer({ min: 8, max: 26 }), (name, prefixLength) => {
      const universe = parseCidr(`10.0.0.0/${prefixLength}`);
      const size = 2 ** (32 - prefixLength);
      const ranges = [{ token: parseIpv4('10.0.0.0'), size, free: size, peer: A, known: true }];
      const { address } = parseCidr(`${choose(name, [A], { universe, ranges })}`);
      assert.ok(!cidrContains(universe, address));
      assert.ok(cidrContains(universe, toAllocatedAddress(address, universe)));
    }),
  );
});

test('a network keeps its subnet while local containers use it, and otherwise follows the others', () => {
  const [own, theirs] = [claim(B, 'shop', '10.48.1.0/24'), claim(A, 'shop', '10.50.0.0/24')];
  assert.equal(choose('shop', [B, A], { claims: [theirs, own] }), '10.48.1.0/24');
  const claims = [{ ...own, isInUse: false }, theirs];
  assert.equal(choose('shop', [B, A], { claims }), '10.50.0.0/24');
  assert.equal(choose('shop', [B], { claims }), '10.48.1.0/24', 'the owner is unreachable');
  const hostile = [claim(A, 'shop', '10.32.0.0/24'), claim(A, 'shop', '10.49.0.0/16')];
  assert.equal(choose('shop', [B, A], { claims: hostile }), choose('shop', [B, A]));
});

test('exactly one of two networks that share addresses is blocked, and both hosts report it', () => {
  const kinds = (...claims: SubnetClaim[]) =>
    [A, B].map((host) => findConflicts(claims, host, () => true)[0]?.kind);
  const shop = claim(A, 'shop', '10.48.1.0/24');
  assert.deepEqual(kinds(shop, claim(B, 'blog', '10.48.1.0/24')), ['blocked', 'overlap']);
  assert.deepEqual(kinds(shop, claim(B, 'x', '10.48.0.0/16', 'explicit')), ['blocked', 'overlap']);
  assert.deepEqual(kinds(shop, claim(B, 'shop', '10.32.0.0/12', 'open')), ['split', 'split']);
  for (const other of [
    claim(B, 'shop', '10.48.1.0/24'),
    claim(B, 'weave', '10.0.0.0/8', 'open'),
    { ...claim(B, 'blog', '10.48.1.0/24'), isInUse: false },
  ])
    assert.deepEqual(kinds(shop, other), [undefined, undefined]);
  const [split] = findConflicts([shop, claim(B, 'shop', '10.48.2.0/24')], A, () => true);
  assert.match(
    formatProblem(explainConflict(split ?? assert.fail(), 'host2', ['a', 'b'])),
    /10\.48\.2\.0\/24 on host2.*'docker stop a b && docker start a b'/,
  );
});

test('a full bridge of containers with the longest names fits in records and decodes unchanged', () => {
  const entries = Array.from({ length: 1023 }, (_, at): NetworkEntry => {
    const count = at === 0 ? 120 : 4;
    const names = Array.from({ length: count }, (_, number) => `${number}`.padEnd(255, 'x'));
    const place = {
      network: 'n'.repeat(255),
      kind: 'open',
      subnet: parseCidr('10.32.0.0/12'),
    } as const;
    return {
      ...place,
      address: formatIpv4((START + at) as Ipv4),
      containerId: 'c'.repeat(64),
      names,
    };
  });
  const records = encodeNetworkEntries(entries);
  assert.ok(records.every(({ length }) => length <= MAX_RECORD_CONTENT_BYTES));
  assert.deepEqual(
    records.flatMap((content) => decodeNetworkRecord(content).entries),
    entries,
  );
});
