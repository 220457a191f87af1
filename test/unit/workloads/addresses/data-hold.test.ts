/** Tests that traffic is held while a host renumbers its workloads. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseIpv4Cidr } from '../../../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import type { Mesh } from '../../../../mesh/mesh.ts';
import { AddressService } from '../../../../workloads/addresses/address-service.ts';
import { fake, testContext } from '../../../support/context.ts';
import { waitFor } from '../../../support/wait.ts';

test('workload traffic stays blocked until conflicting addresses have been replaced, even if a later check finds no conflicts', async () => {
  const mesh = fake<Mesh>({
    dataHoldReason: () => null,
    onPending: () => {},
    topology: { peers: new Map() },
    canReach: () => false,
    mayHaveNameConflict: () => false,
    isExpectedAbsent: () => false,
  });
  const clock = { nowMs: () => 0, wallMs: () => 0 };
  const context = testContext({
    config: { dbPrefix: '/nowhere/' },
    env: { clock },
    mesh,
    arpProber: { onLateReply: () => {} },
    hostDeps: {},
  });
  assert.ok(context.config.ipam);
  const service = new AddressService(context, {
    ...context.config.ipam,
    init: { mode: 'consensus', peers: 1 },
  });
  let finish = (): void => {};
  const replaceAddresses = (): Promise<void> => new Promise((resolve) => (finish = resolve));
  await service.startRenumbering({
    replaceAddresses,
    recentlyRenumbered: [],
  });
  const stray = { ident: 'blue', cidr: parseIpv4Cidr('10.32.0.5/12'), owner: 2 as PeerName };
  service.runner.onConflictCheckDone([stray]);
  service.runner.onConflictCheckDone([]);
  assert.notEqual(mesh.dataHoldReason(), null);
  finish();
  await waitFor('the traffic hold to end', 1000, () => mesh.dataHoldReason() === null, 1);
});
