/** When a host takes an address by itself, and when it gives one up. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseCidr } from '../../../../core/ipv4.js';
import { type MeshFacts, nextStep } from '../../../../workloads/addresses/host-address.js';

const ipam = (range: string, subnet = range) => ({
  universe: parseCidr(range),
  defaultSubnet: parseCidr(subnet),
});
const ALONE: MeshFacts = { targets: 0, hosts: 1, hasOriginals: false };

test('a new host takes one unless others would miss it', () => {
  const kind = (facts: Partial<MeshFacts>, range = '10.32.0.0/12', subnet = range): string =>
    nextStep(null, ipam(range, subnet), { ...ALONE, ...facts }).kind;
  assert.equal(kind({}), 'take');
  // One of the others may own the whole range.
  assert.equal(kind({ targets: 1 }), 'wait');
  assert.equal(kind({ targets: 1, hosts: 2 }), 'take');
  assert.equal(kind({ hosts: 2, hasOriginals: true }), 'rest');
  // Workloads keep 15 of 16 addresses.
  assert.equal(kind({ hosts: 16 }, '10.32.0.0/24'), 'take');
  assert.equal(kind({ hosts: 17 }, '10.32.0.0/24'), 'rest');
  assert.equal(kind({ hosts: 17 }, '10.32.0.0/12', '10.32.0.0/24'), 'rest');
});

test('what was decided once stays', () => {
  const exposure = { cidr: '10.32.0.1/12', masquerade: false, automatic: true };
  // `weave hide` leaves an empty list.
  for (const stored of [[], [exposure]]) {
    assert.equal(nextStep(stored, ipam('10.32.0.0/12'), ALONE).kind, 'rest');
  }
});
