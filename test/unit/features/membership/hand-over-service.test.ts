/** Tests the hand-over of a network from host 2, its founder, to host 1. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { findHandOverObstacle } from '../../../../features/membership/hand-over-conditions.ts';
import { HandOverService } from '../../../../features/membership/hand-over-service.ts';
import type { MemberChangeContext } from '../../../../features/membership/member-change-plan.ts';
import { computeHostId } from '../../../../lib/core/crypto/host-key.ts';
import type { PartialGossipChannel } from '../../../../mesh/gossip/gossip-channel.ts';
import { hostHolder } from '../../../../mesh/members/grants.ts';
import { fake } from '../../../support/context.ts';
import { testEnv } from '../../../support/env.ts';
import { memberContext } from '../../../support/member-context.ts';
import { identityOf, MemberRig, nameOf, replicate } from './member-rig.ts';

function setUp() {
  const rig = new MemberRig();
  const founder = rig.addAdmin(2);
  const world = {
    /** Whether trust records pass between the two hosts. */
    replicates: true,
    canErase: true,
    alterReply: (payload: Uint8Array): Uint8Array => payload,
  };
  const channels = new Map<number, PartialGossipChannel>();
  const registerAt = (host: number) => (channel: PartialGossipChannel) => {
    channels.set(host, channel);
    const unicast = (_peer: unknown, payload: Uint8Array): boolean => {
      if (world.replicates) replicate(founder, rig.members);
      if (world.replicates) replicate(rig.members, founder);
      const sent = host === 2 ? world.alterReply(payload) : payload;
      channels.get(3 - host)?.onGossipUnicast?.(sent, nameOf(host), rig.nowMs);
      return true;
    };
    return { unicast };
  };
  const text = `web ${hostHolder(identityOf(2))}`;
  new HandOverService(
    fake<MemberChangeContext>({
      ...memberContext(founder, { env: testEnv(), mesh: { registerChannel: registerAt(2) } }),
      isReady: () => true,
      joinTokens: { isSuccessor: (name) => name === nameOf(1) },
      facts: { ownGrants: { value: [{ type: 'grant', text, isActive: true }] } },
      membershipStore: {
        erasePassword: async () => assert.ok(world.canErase),
      },
    }),
  );
  const mesh = fake<MemberChangeContext['mesh']>({
    ...rig.context.mesh,
    registerChannel: registerAt(1),
  });
  const store = Object.assign(rig.context.store, { commit: async () => {} });
  const service = new HandOverService({ ...rig.context, mesh, store });
  const request = {
    issuer: computeHostId(nameOf(2), identityOf(2).publicKey).toHex(),
    caKey: founder.caKey,
  };
  rig.tickMs = 2_000;
  return { rig, founder, world, complete: () => service.complete(request) };
}

test('the founder keeps what it runs, but neither the password nor the grant *', async () => {
  const { rig, founder, complete } = setUp();
  rig.addWorker(3);
  assert.deepEqual(await complete(), { demoted: 'host2' });
  assert.equal(founder.password(), null);
  assert.deepEqual(rig.members.grants.subjectsOf(nameOf(2)), ['web']);
  assert.deepEqual(rig.acceptedHosts(), [1, 2, 3]);
  assert.deepEqual(await complete(), { demoted: null });
});

test('a founder that once joined as a worker does not get the grants of that token back', async () => {
  const { rig, complete } = setUp();
  rig.members.admit(identityOf(2), { isAdmin: false, tokenId: '0123456789abcdef' });
  rig.members.setPolicies([{ type: 'grant', text: 'db token:0123456789abcdef', isActive: true }]);
  await complete();
  assert.deepEqual(rig.members.grants.subjectsOf(nameOf(2)), ['web']);
});

test("the password is not rotated before all of the founder's records have arrived", async () => {
  const { rig, founder, world, complete } = setUp();
  world.replicates = false;
  await assert.rejects(complete, /host2 has not answered, and is still an admin.*repeat this/);
  assert.equal(rig.members.caKey, founder.caKey);
  world.replicates = true;
  assert.deepEqual(await complete(), { demoted: 'host2' });
});

test('a hand-over fails until the founder confirms, and rotates only once', async () => {
  const { rig, world, complete } = setUp();
  world.canErase = false;
  await assert.rejects(complete, /host2 has not confirmed that it has deleted its password/);
  const { caKey } = rig.members;
  world.canErase = true;
  world.alterReply = (payload) => payload.map((byte, at) => (at === 50 ? ~byte : byte));
  await assert.rejects(complete, /has not confirmed/, 'a forged confirmation counts');
  world.alterReply = (payload) => payload;
  assert.deepEqual(await complete(), { demoted: 'host2' });
  assert.equal(rig.members.caKey, caKey);
});

test('an unconfirmed hand-over does not demote a founder that is an admin again', async () => {
  const { rig, world, complete } = setUp();
  world.canErase = false;
  await assert.rejects(complete, /has not confirmed/);
  rig.members.admit(identityOf(2), { isAdmin: true, tokenId: null });
  assert.deepEqual(await complete(), { demoted: null });
  assert.ok(rig.members.hasAdminCertificate(nameOf(2)));
});

test('a hand-over never demotes a third admin', async () => {
  const { rig, complete } = setUp();
  const third = rig.addAdmin(3);
  await assert.rejects(complete, /host3 is an admin too/);
  assert.equal(rig.members.caKey, third.caKey);
});

const OBSTACLES: Readonly<Record<string, (rig: MemberRig) => unknown>> = {
  'host2 is an admin too': (rig) => rig.addAdmin(2),
  'host2 runs Weave Net 2': (rig) => rig.online.set(nameOf(2), 'host2'),
  Kubernetes: (rig) => Object.assign(rig.context.config, { kubernetes: {} }),
  'not in a file': (rig) => {
    rig.passwordFile = null;
  },
};

for (const [reason, arrange] of Object.entries(OBSTACLES)) {
  test(`no hand-over is offered for the reason "${reason}"`, () => {
    const rig = new MemberRig();
    rig.addWorker(4);
    assert.equal(findHandOverObstacle(rig.context, null), null);
    arrange(rig);
    assert.match(`${findHandOverObstacle(rig.context, null)}`, new RegExp(reason));
  });
}
