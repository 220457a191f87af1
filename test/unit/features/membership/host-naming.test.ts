/** Tests when an admin confirms its own host name, and which names it withholds from new hosts. */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { HostNaming } from '../../../../features/membership/host-naming.js';
import {
  type MembershipContext,
  type MembershipPeers,
  startMembership,
} from '../../../../features/membership/start-membership.js';
import { encodeUtf8 } from '../../../../lib/core/bytes.js';
import { networkPassword } from '../../../support/members.js';
import { MemberRig, nameOf, peerOf, replicate } from './member-rig.js';

/** Starts the membership feature on a host that has no configured peers. */
function start(t: TestContext, { env, members, deps, online }: MemberRig) {
  const every = t.mock.method(env.scheduler, 'every', () => {});
  const naming = new HostNaming(members);
  const peering = {
    runner: deps.mesh,
    mesh: { topology: { peers: online } },
    targetCount: () => 0,
    isInitialSyncDone: () => true,
  };
  startMembership(
    { env, store: deps.store, membershipStore: deps.membersStore } as unknown as MembershipContext,
    {
      members,
      hostNaming: naming,
      connectionService: peering,
      joinService: {},
    } as unknown as MembershipPeers,
    deps,
  );
  const timer = every.mock.calls.find((call) => call.arguments[1] === 'name of this host');
  return { naming, poll: timer?.arguments[2] ?? assert.fail() };
}

test('the first host of a network confirms its name while it is alone', async (t) => {
  const rig = new MemberRig();
  await start(t, rig).poll();
  assert.equal(rig.members.hostNames.ownerOf('host'), nameOf(1));
});

test('a renamed host that missed a rotation keeps its name when it starts alone', async (t) => {
  const rig = new MemberRig();
  const other = rig.addAdmin(2);
  other.rename(nameOf(1), 'db');
  other.prepareRotation().apply();
  rig.online.delete(nameOf(2));
  Object.assign(rig.deps.store.state, {
    neighbours: [{ name: peerOf(2), address: '192.0.2.2:6783' }],
  });
  rig.wallMs += 1_000;
  rig.members.setPassword(networkPassword(encodeUtf8(other.password() ?? '')));
  await start(t, rig).poll();
  replicate(other, rig.members);
  assert.equal(rig.members.hostNames.nameOf(nameOf(1)), 'db');
});

test("a Weave Net 2 host's name is withheld from all other joining hosts", (t) => {
  const rig = new MemberRig();
  rig.online.set(nameOf(2), 'Old.example.org');
  const { naming } = start(t, rig);
  assert.equal(naming.isNameWithheld('old', nameOf(3)), true);
  assert.equal(naming.isNameWithheld('old', nameOf(2)), false);
  assert.equal(naming.isNameWithheld('new', nameOf(3)), false);
});
