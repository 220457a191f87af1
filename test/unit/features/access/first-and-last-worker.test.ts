/** The data plane's guards are in force whenever a worker can have a link. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Enforcement } from '../../../../features/access/enforcement.ts';
import { GUARD_AFTER_LAST_WORKER_MS } from '../../../../features/access/guards/after-last-worker.ts';
import { connectRules } from '../../../../features/access/index.ts';
import { systemClock } from '../../../../lib/core/clock.ts';
import { doubtAllFacts } from '../../../../lib/core/facts.ts';
import { Ipv4ToIpv6Mapping } from '../../../../lib/core/ipv6-mapping.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { fake, testContext } from '../../../support/context.ts';
import { IDLE_RECONCILER } from '../../../support/fakes/nftables.ts';
import { hostKeyOf } from '../../../support/members.ts';
import { authorityOf } from '../../../support/policy-authority.ts';
import { createMember } from '../../properties/order/trust-consumers.ts';

const [HOME, SERVER] = [1, 2] as [PeerName, PeerName];

test('the guards start with the first worker, and outlast the removal of the last', (t) => {
  let skippedMs = 0;
  const members = createMember(HOME);
  const authority = authorityOf(members);
  const context = testContext({
    authority,
    members,
    env: { clock: { ...systemClock, nowMs: () => systemClock.nowMs() + skippedMs } },
    config: { dns: null, ipam: null, socketPath: null },
    host: {
      exposedCidrs: () => [],
      routes: { exposedCidrs: () => [], overlayNetworkOf: () => null },
      reconciler: {
        add: (...args: Parameters<typeof IDLE_RECONCILER.add>) => ({
          ...IDLE_RECONCILER.add(...args),
          guard: (update: () => void) => context.env.scheduler.follow('the guards', update),
        }),
      },
    },
    hostDeps: { ipv6Mapping: new Ipv4ToIpv6Mapping(null) },
    mesh: { records: { subscribe() {}, publish() {}, publishesRecords: () => true } },
  });
  const { scheduler } = context.env;
  t.after(() => scheduler.stop());
  const inForce = { gate: false, addresses: false };
  const sleeve = {
    setWorkerGate: (gate: unknown) => void Object.assign(inForce, { gate: gate !== null }),
    setAddressGuard: (table: unknown) => void Object.assign(inForce, { addresses: table !== null }),
  };
  connectRules(fake({ ...context, sleeve }), authority, new Enforcement(context));
  scheduler.catchUp();
  assert.deepEqual(inForce, { gate: false, addresses: false });

  const { publicKey } = hostKeyOf(SERVER);
  members.admit({ name: SERVER, publicKey }, { isAdmin: false, tokenId: null });
  assert.deepEqual(inForce, { gate: true, addresses: true });

  members.removeWorkers([SERVER], []);
  scheduler.catchUp();
  assert.deepEqual(inForce, { gate: true, addresses: true });

  skippedMs = GUARD_AFTER_LAST_WORKER_MS;
  doubtAllFacts();
  scheduler.catchUp();
  assert.deepEqual(inForce, { gate: false, addresses: false });
});
