/** Tests when a host automatically assigns itself an overlay address. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { ExposedAddressRecord } from '../../../host/routes/exposed-address-manager.ts';
import { parseIp } from '../../../lib/core/ip.ts';
import { fromNumericIpv4Cidr, parseIpv4Cidr } from '../../../lib/core/numeric-ipv4.ts';
import type { AddressService } from '../../../workloads/addresses/address-service.ts';
import {
  decideHostAddressAssignment,
  HostAddressAssigner,
  type MeshPeerCounts,
} from '../../../workloads/host-address-assigner.ts';
import { fake, testContext } from '../../support/context.ts';
import { problemLines } from '../../support/problems.ts';

const ipam = (range: string, subnet = range) => ({
  universe: parseIpv4Cidr(range),
  defaultSubnet: parseIpv4Cidr(subnet),
});
const ALONE: MeshPeerCounts = { dialTargetCount: 0, hostCount: 1, hasLegacyPeers: false };

/** Creates the assigner of a host that talks to 10.32.0.9 on the underlay. */
function createAssigner({ hostCount, hasLegacyPeers }: MeshPeerCounts) {
  const status = {
    targets: [],
    peers: Array(hostCount),
    connections: [{ isLegacy: hasLegacyPeers }],
  };
  const context = testContext({
    runner: { status: () => status },
    peers: { hostnameResolver: { texts: [] } },
  });
  const range = ipam('10.32.0.0/24');
  const service = fake<AddressService>({
    defaultSubnet: fromNumericIpv4Cidr(range.defaultSubnet),
    client: { status: () => range },
  });
  const assigner = new HostAddressAssigner({ ...context, ipam: service }, () => [
    parseIp('10.32.0.9'),
  ]);
  return { ...context, assigner };
}

test('a new host gets an overlay address unless legacy peers are present or the range is too small', () => {
  const kind = (facts: Partial<MeshPeerCounts>, range = '10.32.0.0/12', subnet = range): string =>
    decideHostAddressAssignment(null, ipam(range, subnet), { ...ALONE, ...facts }).kind;
  assert.equal(kind({}), 'take');
  // Wait for a connection, because another peer may own the whole range.
  assert.equal(kind({ dialTargetCount: 1 }), 'wait');
  assert.equal(kind({ dialTargetCount: 1, hostCount: 2 }), 'take');
  assert.equal(kind({ hostCount: 2, hasLegacyPeers: true }), 'rest');
  // Hosts may use at most one in 16 addresses.
  assert.equal(kind({ hostCount: 16 }, '10.32.0.0/24'), 'take');
  assert.equal(kind({ hostCount: 17 }, '10.32.0.0/24'), 'rest');
  assert.equal(kind({ hostCount: 17 }, '10.32.0.0/12', '10.32.0.0/24'), 'rest');
});

test('a host gets no automatic overlay address if it has saved settings from weave expose or weave hide', () => {
  const exposure = { cidr: '10.32.0.1/12', masquerade: false, automatic: true, open: false };
  // `weave hide` leaves an empty list.
  for (const stored of [[], [exposure]]) {
    assert.equal(decideHostAddressAssignment(stored, ipam('10.32.0.0/12'), ALONE).kind, 'rest');
  }
});

test('the assigner says why it withholds an address, unless the user has run weave hide', async () => {
  const explain = async (facts: Partial<MeshPeerCounts>, exposures: [] | null = null) => {
    const { assigner, store } = createAssigner({ ...ALONE, ...facts });
    store.update({ exposures });
    await assigner.check();
    return assigner.warning;
  };
  assert.match(`${await explain({ hasLegacyPeers: true })}`, /Weave Net 2 peers.*weave expose/);
  assert.match(`${await explain({ hostCount: 17 })}`, /the subnet is small.*weave expose/);
  assert.equal(await explain({ hasLegacyPeers: true }, []), null);
});

test('the warning about an overlap with the underlay ends when the host gets an address', async () => {
  const { assigner, env, store } = createAssigner(ALONE);
  await assigner.check();
  assert.match(problemLines(env.health).join(), /10\.32\.0\.9 is in use on the underlay/);
  assert.deepEqual(problemLines(env.health), [assigner.warning]);
  store.update({ exposures: [fake<ExposedAddressRecord>({ cidr: '10.40.0.1/24' })] });
  assert.deepEqual([problemLines(env.health), assigner.warning], [[], null]);
});
