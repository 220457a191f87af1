/** Tests which gateways are approved for a route. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { RouteApprovals } from '../../../../../features/gateway/lan/route-approvals.ts';
import { gatewayStateSchema } from '../../../../../features/gateway/state.ts';
import { encodeUtf8 } from '../../../../../lib/core/bytes.ts';
import { parseCidr } from '../../../../../lib/core/ip.ts';
import type { PeerName } from '../../../../../lib/core/peer-name.ts';
import type { PolicyAuthority } from '../../../../../mesh/members/enforced-policies.ts';
import { testContext } from '../../../../support/context.ts';
import { testEnv } from '../../../../support/env.ts';
import { hostKeyOf } from '../../../../support/members.ts';
import {
  authorityOf,
  createAdmin,
  MemoryState,
  shareRecords,
} from '../../../../support/policy-authority.ts';
import { problemLines } from '../../../../support/problems.ts';

const LAN = '192.168.1.0/24';
const GATEWAY = 2 as PeerName;

function open(authority: PolicyAuthority, store = new MemoryState(gatewayStateSchema.parse({}))) {
  const env = testEnv();
  const approvals = new RouteApprovals(testContext({ store, env }), authority);
  approvals.update();
  return { approvals, store, health: env.health };
}

/** Returns an admin that has admitted a worker with the peer name GATEWAY. */
function adminWithWorker() {
  const admin = createAdmin(1);
  const admit = (keyNumber: number): void => {
    const { publicKey } = hostKeyOf(keyNumber as PeerName);
    admin.admit({ name: GATEWAY, publicKey }, { isAdmin: false, tokenId: null, label: 'host2' });
  };
  admit(2);
  return { admin, admit };
}

test('a route approval covers only the given subnet, and lasts until it is revoked', () => {
  const { approvals } = open(authorityOf(adminWithWorker().admin));
  const approver = () => approvals.describe(LAN, [GATEWAY]).map(({ approvedBy }) => approvedBy);
  assert.deepEqual(approver(), [null]);
  assert.throws(() => approvals.revoke(LAN, 'host2'), /is not approved/);
  assert.deepEqual(
    [approvals.approve(LAN, 'host2'), approvals.approve(LAN, 'host2')],
    [true, false],
  );
  assert.deepEqual(approver(), ['host1']);
  assert.deepEqual(approvals.listLans(), [{ cidr: parseCidr(LAN), gateways: [GATEWAY] }]);
  assert.ok(!approvals.has('192.168.0.0/16', GATEWAY));
  approvals.revoke(LAN, '00:00:00:00:00:02');
  assert.deepEqual([approvals.has(LAN, GATEWAY), approvals.networks()], [false, []]);
  assert.equal(approvals.revoke(LAN, 'host2'), false);
  assert.throws(() => approvals.approve(LAN, 'host9'), /no member is called host9/);
});

test("a new host that reuses a removed gateway's peer name does not inherit its route approval", () => {
  const { admin, admit } = adminWithWorker();
  const { approvals, health } = open(authorityOf(admin));
  approvals.approve(LAN, 'host2');
  admin.removeWorkers([GATEWAY]);
  admit(7);
  approvals.update();
  assert.deepEqual(
    [approvals.has(LAN, GATEWAY), approvals.networks(), problemLines(health)],
    [false, [], []],
  );
});

test('a worker can neither approve nor revoke a route', () => {
  const admin = createAdmin(1);
  const worker = createAdmin(2);
  shareRecords(admin, worker);
  open(authorityOf(admin)).approvals.approve(LAN, 'host2');
  admin.prepareRotation().apply();
  shareRecords(admin, worker);
  const { approvals } = open(authorityOf(worker));
  assert.throws(() => approvals.approve('10.9.0.0/16', 'host2'), { code: 'not-admin' });
  assert.throws(() => approvals.revoke(LAN, 'host2'), { code: 'not-admin' });
  assert.equal(approvals.setOwnApproval('10.9.0.0/16', true), false);
  assert.deepEqual([approvals.has(LAN, GATEWAY), approvals.networks()], [true, [LAN]]);
});

test('after the network password is replaced, traffic to a routed subnet is blocked until its route is approved again', () => {
  const before = open(authorityOf(adminWithWorker().admin));
  before.approvals.approve(LAN, 'host2');
  const password = encodeUtf8('another password of the policy tests');
  const admin = createAdmin(1, password);
  const gateway = createAdmin(2, password);
  shareRecords(admin, gateway);
  const { approvals, health } = open(authorityOf(admin), before.store);
  assert.deepEqual([approvals.has(LAN, GATEWAY), approvals.networks()], [false, [LAN]]);
  assert.match(
    problemLines(health).join(),
    /'weave route approve 192.168.1.0\/24 00:00:00:00:00:02'/,
  );
  approvals.approve(LAN, '00:00:00:00:00:02');
  approvals.update();
  assert.deepEqual([approvals.has(LAN, GATEWAY), problemLines(health)], [true, []]);
});

test('a gateway is listed by its certified name, whatever nickname it announces', () => {
  for (const nickname of ['host1', 'x;reboot']) {
    const nicknameOf = (name: PeerName): string => (name === GATEWAY ? nickname : 'host1');
    const { approvals } = open({ ...authorityOf(adminWithWorker().admin), nicknameOf });
    assert.equal(approvals.describe(LAN, [GATEWAY])[0]?.gateway, 'host2');
  }
});
