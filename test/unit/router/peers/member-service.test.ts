/**
 * Tests membership changes: waiting for peers to acknowledge them, and reclaiming the addresses of
 * removed hosts.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { RequestError } from '../../../../core/errors.js';
import { formatPeerName, type PeerName } from '../../../../core/peer-name.js';
import type { IpamStatus } from '../../../../ipam/interfaces.js';
import type { NetworkMembership } from '../../../../mesh/members/members.js';
import type { MeshStatus } from '../../../../mesh/status.js';
import { MemberService, type MemberServiceDeps } from '../../../../router/peers/member-service.js';
import type { RouterState } from '../../../../router/state/state-store.js';
import { testEnv } from '../../../support/env.js';
import { connection, mesh } from '../report/report-rig.js';

const [SELF, NEAR, OFF, ATTACKER] = [1, 2, 3, 4] as PeerName[] as [
  ...[PeerName, PeerName, PeerName, PeerName],
];

/**
 * Returns a fake allocator that calls `release` to take over a peer's addresses, as `weave rmpeer`
 * does.
 */
const allocator = (
  release: (peer: string) => Promise<number>,
  owners: readonly PeerName[] = [],
): MemberServiceDeps['ipam'] => ({
  runner: {
    status: () =>
      ({ owners: owners.map((peer) => ({ peer, nickname: '' })) }) as unknown as IpamStatus,
    takeOver: release,
  },
});

function service(
  changed: Partial<MemberServiceDeps> = {},
  status: Partial<MeshStatus> = {},
  gone: PeerName | null = null,
) {
  const waiting = new Set([NEAR, OFF]);
  let members = [SELF, NEAR, OFF, ATTACKER];
  let nowMs = 0;
  const calls: string[] = [];
  const made = new MemberService({
    members: {
      list: () => members.map((name) => ({ name, isMember: true })),
      remove: (names: readonly PeerName[]) => {
        members = members.filter((name) => !names.includes(name));
      },
      change: () => {
        calls.push('look');
        if (calls.length > 2) waiting.delete(NEAR);
        return { heard: [], awaited: [...waiting] };
      },
    } as unknown as NetworkMembership,
    mesh: {
      status: () => mesh({ name: SELF, ...status }),
      canReach: (peer) => peer !== OFF,
      hasLeftPermanently: (peer) => peer === gone,
      removePeer: () => false,
    },
    ipam: allocator(async () => 256),
    store: {
      state: { memberNicknames: { [formatPeerName(OFF)]: 'off' } } as unknown as RouterState,
      update: () => {},
      flush: async () => {},
    },
    passwordFile: null,
    nodeOf: () => null,
    env: testEnv({ clock: { nowMs: () => nowMs++, wallMs: () => 0 } }),
    ...changed,
  });
  return { made, calls };
}

test('a membership change waits for confirmation from all reachable hosts and lists the unreachable ones', async () => {
  const { made, calls } = service();
  const reply = await made.change({ remove: [formatPeerName(ATTACKER)], back: [] });
  assert.deepEqual(reply, { members: 3, awaited: ['off'], addresses: 256, faults: [] });
  assert.ok(calls.length > 2);
});

test('does not count a host that has left permanently as a member', async () => {
  const { made } = service({}, {}, ATTACKER);
  assert.equal((await made.change({ remove: [], back: [] })).members, 3);
});

test("releasing a removed host's addresses is retried until it succeeds or times out with a reason", async () => {
  let refusals = 2;
  const release = async (): Promise<number> => {
    if (refusals-- > 0) throw new RequestError('refused', 'it is alive', 409);
    return 7;
  };
  const request = { remove: [formatPeerName(ATTACKER)], back: [] };
  assert.equal((await service({ ipam: allocator(release) }).made.change(request)).addresses, 7);
  refusals = Number.POSITIVE_INFINITY;
  let nowMs = 0;
  const clock = { nowMs: () => (nowMs += 3000), wallMs: () => 0 };
  const { addresses, faults } = await service({
    ipam: allocator(release),
    env: testEnv({ clock }),
  }).made.change(request);
  assert.equal(addresses, 0);
  assert.match(
    faults.join(),
    /^the addresses of .* will be released once most other hosts are reachable/,
  );
});

test('any addresses that a removed member still owns are released by the host that removed it', async () => {
  const released: string[] = [];
  const one = (name: PeerName, removedBy: PeerName | null) => ({
    name,
    removedBy,
    isMember: removedBy === null,
  });
  const { made } = service({
    members: {
      // NEAR was removed and has since rejoined.
      list: () => [
        one(SELF, null),
        one(NEAR, null),
        one(NEAR, SELF),
        one(ATTACKER, SELF),
        one(OFF, NEAR),
      ],
    } as unknown as NetworkMembership,
    ipam: allocator(async (peer) => released.push(peer), [SELF, NEAR, OFF, ATTACKER]),
  });
  await made.check();
  assert.deepEqual(released, [formatPeerName(ATTACKER)]);
});

test('refuses to remove a host that is still a Kubernetes node', async () => {
  const request = { remove: [formatPeerName(ATTACKER)], back: [] };
  const { made, calls } = service({ nodeOf: () => 'node-d' });
  await assert.rejects(made.change(request), /kubectl delete node node-d/);
  assert.deepEqual(calls, []);
});

test('a host cannot remove itself from the network, and a removed host cannot remove other hosts', async () => {
  const request = { remove: [formatPeerName(SELF)], back: [] };
  await assert.rejects(service().made.change(request), /can't remove itself/);
  const refused = connection({ state: 'failed', lastError: { code: 'removed', text: '' } });
  assert.ok(service({}, { connections: [refused] }).made.isExcluded());
  assert.ok(!service({}, { connections: [refused, connection({})] }).made.isExcluded());
  const out = service({}, { connections: [refused] });
  const others = { remove: [formatPeerName(ATTACKER)], back: [] };
  await assert.rejects(out.made.change(others), /^RequestError: this host was removed from the/);
  assert.deepEqual(out.calls, [], 'nobody would hear of it');
});
