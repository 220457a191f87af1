/** The data plane's guards are in force whenever a worker can have a link. */

import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { Enforcement } from '../../../../features/access/enforcement.ts';
import { GUARD_AFTER_LAST_WORKER_MS } from '../../../../features/access/guards/after-last-worker.ts';
import { connectRules } from '../../../../features/access/index.ts';
import { systemClock } from '../../../../lib/core/clock.ts';
import { doubtAllFacts } from '../../../../lib/core/facts.ts';
import { Ipv4ToIpv6Mapping } from '../../../../lib/core/ipv6-mapping.ts';
import { formatPeerName, type PeerName } from '../../../../lib/core/peer-name.ts';
import { fake, testContext } from '../../../support/context.ts';
import { IDLE_RECONCILER } from '../../../support/fakes/nftables.ts';
import { hostKeyOf } from '../../../support/members.ts';
import { authorityOf } from '../../../support/policy-authority.ts';
import { createMember } from '../../properties/order/trust-consumers.ts';

const [HOME, SERVER] = [1, 2] as [PeerName, PeerName];

function setUp(t: TestContext) {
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
  const { grants } = connectRules(
    fake({ ...context, sleeve }),
    authority,
    new Enforcement(context),
  );
  scheduler.catchUp();
  assert.deepEqual(inForce, { gate: false, addresses: false });
  const admit = () =>
    members.admit(
      { name: SERVER, publicKey: hostKeyOf(SERVER).publicKey },
      { isAdmin: false, tokenId: null },
    );
  const advance = (ms: number) => {
    skippedMs += ms;
    doubtAllFacts();
    scheduler.catchUp();
  };
  return { members, grants, inForce, admit, advance };
}

test('the guards start with the first worker, and outlast the removal of the last', (t) => {
  const { members, inForce, admit, advance } = setUp(t);
  admit();
  assert.deepEqual(inForce, { gate: true, addresses: true });
  members.removeWorkers([SERVER], []);
  advance(0);
  assert.deepEqual(inForce, { gate: true, addresses: true });
  advance(GUARD_AFTER_LAST_WORKER_MS);
  assert.deepEqual(inForce, { gate: false, addresses: false });
});

test('the gate opens as soon as the last worker has every grant', (t) => {
  const { grants, inForce, admit, advance } = setUp(t);
  admit();
  grants?.change(formatPeerName(SERVER), ['*'], true);
  advance(0);
  assert.deepEqual(inForce, { gate: false, addresses: true });
});
