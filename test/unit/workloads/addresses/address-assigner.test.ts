/** Tests concurrent attach and detach requests for the same workload. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseCidr } from '../../../../core/ip.js';
import { Ipv4ToIpv6Mapping } from '../../../../core/ipv6-mapping.js';
import {
  AddressAssigner,
  type AddressAssignerDeps,
} from '../../../../workloads/addresses/address-assigner.js';
import { testEnv } from '../../../support/env.js';

test('a workload keeps its interface when one address is attached while another is detached', async () => {
  let present = ['10.2.1.1/24'];
  let finish = (): void => {};
  const addressing = new AddressAssigner({
    ipam: null,
    host: { routes: { conflicts: () => [] } },
    probes: { expectUnused: async () => {} },
    env: testEnv(),
    ipv6Mapping: new Ipv4ToIpv6Mapping(null),
    workloads: {
      expect: () => {},
      identify: async () => ({ id: 'blue', portName: 'p1', addresses: present.map(parseCidr) }),
    },
    weaveAttach: {
      attach: async (_target: string, cidrs: readonly string[]) => {
        await new Promise<void>((resolve) => {
          finish = resolve;
        });
        present = [...present, ...cidrs];
        return cidrs;
      },
      detach: async (_target: string, cidrs: readonly string[]) => {
        present = present.filter((cidr) => !cidrs.includes(cidr));
        return cidrs;
      },
    },
  } as unknown as AddressAssignerDeps);
  const attaching = addressing.attach('blue', ['10.2.1.2/24'], { multicastRoute: false });
  await new Promise(setImmediate);
  const detaching = addressing.detach('blue', ['10.2.1.1/24']);
  // Let the detach queue up behind the attach.
  await new Promise(setImmediate);
  finish();
  await attaching;
  assert.deepEqual(await detaching, { id: 'blue', cidrs: ['10.2.1.1/24'], isLast: false });
  assert.deepEqual(present, ['10.2.1.2/24']);
});
