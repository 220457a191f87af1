/** Tests concurrent and partly failed requests for the addresses of one workload or host. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { type Cidr, parseCidr } from '../../../../lib/core/ip.ts';
import { Ipv4ToIpv6Mapping } from '../../../../lib/core/ipv6-mapping.ts';
import { AddressAssigner } from '../../../../workloads/addresses/address-assigner.ts';
import { testContext } from '../../../support/context.ts';

test('a workload keeps its interface when one address is attached while another is detached', async () => {
  let present = ['10.2.1.1/24'];
  let finish = (): void => {};
  const addressing = new AddressAssigner(
    testContext({
      host: { routes: { describeConflicts: () => [] } },
      arpProber: { expectUnused: async () => {} },
      hostDeps: { ipv6Mapping: new Ipv4ToIpv6Mapping(null) },
      workloads: {
        expectWorkload: () => {},
        forgetPredecessor: () => {},
        identify: async () => ({ id: 'blue', portName: 'p1', addresses: present.map(parseCidr) }),
      },
      interfaceManager: {
        attach: async (_target: string, cidrs: readonly string[]) => {
          await new Promise<void>((resolve) => {
            finish = resolve;
          });
          present = [...present, ...cidrs];
          return { cidrs };
        },
        detach: async (_target: string, cidrs: readonly string[]) => {
          present = present.filter((cidr) => !cidrs.includes(cidr));
          return cidrs;
        },
      },
    }),
  );
  const attaching = addressing.attach('blue', ['10.2.1.2/24'], { multicastRoute: false });
  await new Promise(setImmediate);
  const detaching = addressing.detach('blue', ['10.2.1.1/24']);
  // Let the detach queue up behind the attach.
  await new Promise(setImmediate);
  finish();
  await attaching;
  assert.deepEqual(await detaching, {
    id: 'blue',
    cidrs: ['10.2.1.1/24'],
    changed: true,
    kept: ['10.2.1.2/24'],
  });
  assert.deepEqual(present, ['10.2.1.2/24']);
});

/** Creates an assigner for which 10.2.2.1/24 cannot be exposed, and `net:` requests wait. */
function rigWithAllocator() {
  const owners = new Map<string, string>();
  const configured: string[] = [];
  const waiting: ((error: Error) => void)[] = [];
  const assigner = new AddressAssigner(
    testContext({
      ipam: {
        client: {
          allocate: () => new Promise((_resolve, reject) => waiting.push(reject)),
          claim: async ({ ident, cidr }: { ident: string; cidr: Cidr }) => {
            const isFresh = !owners.has(cidr.address);
            owners.set(cidr.address, ident);
            return isFresh;
          },
          findOwner: (address: string) => owners.get(address) ?? null,
          rollBack: (_ident: string, { address }: Cidr) => owners.delete(address),
        },
      },
      host: {
        routes: { describeConflicts: () => [] },
        exposedCidrs: () => configured.map(parseCidr),
        expose: async (cidr: string) => {
          if (cidr === '10.2.2.1/24') throw new Error('network taken');
          configured.push(cidr);
          return true;
        },
      },
      hostDeps: { ipv6Mapping: new Ipv4ToIpv6Mapping(null) },
      workloads: {
        expectWorkload: () => {},
        forgetPredecessor: () => {},
        identify: async () => ({
          id: 'blue',
          portName: 'p1',
          addresses: configured.map(parseCidr),
        }),
      },
      interfaceManager: {
        attach: async (_target: string, cidrs: readonly string[]) => {
          const missing = cidrs.filter((cidr) => !configured.includes(cidr));
          await new Promise(setImmediate);
          configured.push(...missing);
          return { cidrs };
        },
      },
    }),
  );
  return { assigner, owners, waiting, configured };
}

test('if weave expose fails halfway, the addresses that are on the bridge stay allocated', async () => {
  const { assigner, owners } = rigWithAllocator();
  const exposing = assigner.expose(['10.2.1.1/24', '10.2.2.1/24'], { masquerade: false });
  await assert.rejects(exposing, /network taken/);
  assert.deepEqual([...owners.keys()], ['10.2.1.1']);
});

test('two attaches of one workload at the same time add its address once', async () => {
  const { assigner, configured } = rigWithAllocator();
  const attach = () => assigner.attach('blue', ['10.2.1.1/24'], { multicastRoute: false });
  await Promise.all([attach(), attach()]);
  assert.deepEqual(configured, ['10.2.1.1/24']);
});

test('a failed attach does not release an address that a concurrent attach has configured', async () => {
  const { assigner, owners, waiting } = rigWithAllocator();
  const options = { multicastRoute: false };
  const slow = assigner.attach('blue', ['10.2.1.1/24', '10.2.3.1/24', 'net:default'], options);
  await new Promise(setImmediate);
  await assigner.attach('blue', ['10.2.1.1/24'], options);
  for (const reject of waiting) reject(new Error('cancelled'));
  await assert.rejects(slow, /cancelled/);
  assert.deepEqual([...owners.keys()], ['10.2.1.1']);
});

test('a workload cannot prevent its detachment by configuring an IPv6 address with a short prefix', async () => {
  const addresses = ['10.32.0.1/12', 'fd00::a20:9/64'].map(parseCidr);
  const assigner = new AddressAssigner(
    testContext({
      ipam: {
        defaultSubnet: parseCidr('10.32.0.0/12'),
        client: { findOwner: () => 'blue', lookup: () => [], freeIfOwnedBy: async () => {} },
      },
      hostDeps: { ipv6Mapping: new Ipv4ToIpv6Mapping(parseCidr('fd00::/96')) },
      workloads: { identify: async () => ({ id: 'blue', addresses }) },
      interfaceManager: { detach: async (_target: string, cidrs: readonly string[]) => cidrs },
    }),
  );
  assert.deepEqual((await assigner.detach('blue', [])).cidrs, ['10.32.0.1/12']);
});

test("an address is not given to a container that took the target's name during the allocation", async () => {
  let named = { id: 'old', portName: 'p1', addresses: [] };
  const done: string[] = [];
  const assigner = new AddressAssigner(
    testContext({
      ipam: {
        client: {
          allocate: async () => {
            named = { id: 'new', portName: 'p2', addresses: [] };
            return { cidr: parseCidr('10.32.0.1/12'), fresh: true };
          },
          findOwner: () => 'old',
          rollBack: (ident: string, { address }: Cidr) => done.push(`free ${address} of ${ident}`),
        },
      },
      host: { routes: { describeConflicts: () => [] } },
      hostDeps: { ipv6Mapping: new Ipv4ToIpv6Mapping(null) },
      workloads: {
        expectWorkload: () => {},
        forgetPredecessor: () => {},
        identify: async () => named,
      },
      interfaceManager: {
        attach: async () => {
          done.push(`attach ${named.id}`);
          return {};
        },
      },
    }),
  );
  await assert.rejects(assigner.attach('web', [], { multicastRoute: false }), {
    code: 'name-in-use',
  });
  assert.deepEqual(done, ['free 10.32.0.1 of old']);
});

test("a waiting detach does not detach a container that took the target's name", async () => {
  const named = [
    { id: 'old', portName: 'p1', addresses: [parseCidr('10.2.1.1/24')] },
    { id: 'new', portName: 'p2', addresses: [parseCidr('10.2.1.2/24')] },
  ];
  const assigner = new AddressAssigner(
    testContext({
      hostDeps: { ipv6Mapping: new Ipv4ToIpv6Mapping(null) },
      workloads: { identify: async () => named.shift() ?? {} },
      interfaceManager: { detach: async (_target: string, cidrs: readonly string[]) => cidrs },
    }),
  );
  await assert.rejects(assigner.detach('web', ['10.2.1.2/24']), { code: 'name-in-use' });
});

test("only a restarted container's anycast addresses skip the conflict check", async () => {
  const probed: string[] = [];
  const assigner = new AddressAssigner(
    testContext({
      host: { routes: { describeConflicts: () => [] } },
      arpProber: { expectUnused: async ({ address }: Cidr) => void probed.push(address) },
      hostDeps: { ipv6Mapping: new Ipv4ToIpv6Mapping(null) },
      workloads: {
        expectWorkload: () => {},
        forgetPredecessor: () => {},
        identify: async () => ({ id: 'blue', addresses: [] }),
      },
      interfaceManager: {
        attach: async (_target: string, cidrs: readonly string[]) => ({ cidrs }),
      },
    }),
  );
  const spec = { multicastRoute: false, anycastCidrs: ['10.99.0.7/24'] };
  await assigner.attach('blue', ['10.2.1.1/24', '10.99.0.7/24'], spec);
  assert.deepEqual(probed, ['10.2.1.1']);
});
