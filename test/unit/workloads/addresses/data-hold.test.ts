/** Tests that traffic is held while a host renumbers its workloads. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { fromNumericIpv4Cidr, parseIpv4Cidr } from '../../../../lib/core/numeric-ipv4.js';
import type { PeerName } from '../../../../lib/core/peer-name.js';
import type { Mesh } from '../../../../mesh/mesh.js';
import {
  AddressService,
  type AddressServiceDeps,
} from '../../../../workloads/addresses/address-service.js';
import type { WorkloadRenumberer } from '../../../../workloads/addresses/workload-renumberer.js';
import { testEnv } from '../../../support/env.js';
import { waitFor } from '../../../support/wait.js';

test('workload traffic stays blocked until conflicting addresses have been replaced, even if a later check finds no conflicts', async () => {
  const subnet = parseIpv4Cidr('10.32.0.0/12');
  const mesh = {
    dataHoldReason: () => null,
    onPending: () => {},
    topology: { peers: new Map() },
    canGossipWith: () => false,
    mayHaveNameConflict: () => false,
    isAbsenceExpected: () => false,
  } as unknown as Mesh;
  const clock = { nowMs: () => 0, wallMs: () => 0 };
  const deps = { mesh, env: testEnv({ clock }) };
  const init = { mode: 'consensus', peers: 1 };
  const config = {
    universe: fromNumericIpv4Cidr(subnet),
    defaultSubnet: fromNumericIpv4Cidr(subnet),
    init,
    reclaimAfterMs: null,
  };
  const service = new AddressService(
    {
      config: config as never,
      localPeer: 1 as PeerName,
      nickname: 'a',
      dbPrefix: '/nowhere/',
      keepSources: false,
    },
    { ...deps, arpProber: {}, hostDeps: {} } as unknown as AddressServiceDeps,
  );
  let finish = (): void => {};
  const replaceAddresses = (): Promise<void> => new Promise((resolve) => (finish = resolve));
  await service.setRenumberer({
    replaceAddresses,
    recentlyRenumbered: [],
  } as unknown as WorkloadRenumberer);
  const stray = { ident: 'blue', cidr: parseIpv4Cidr('10.32.0.5/12'), owner: 2 as PeerName };
  service.runner.onConflictCheckDone([stray]);
  service.runner.onConflictCheckDone([]);
  assert.notEqual(mesh.dataHoldReason(), null);
  finish();
  await waitFor('the traffic hold to end', 1000, () => mesh.dataHoldReason() === null, 1);
});
