/** Tests when an admin confirms its own host name, and which names it withholds from new hosts. */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { DnsNameTable } from '../../../../dns/name-table.ts';
import {
  confirmOwnNameWhenSynced,
  isNameWithheld,
} from '../../../../features/membership/host-naming.ts';
import { encodeUtf8 } from '../../../../lib/core/bytes.ts';
import { networkPassword } from '../../../support/members.ts';
import { addRule, MemberRig, nameOf, peerOf, replicate } from './member-rig.ts';

/** Starts confirming the name of a host that has no configured peers. */
function start(t: TestContext, { env, context }: MemberRig) {
  const every = t.mock.method(env.scheduler, 'every', () => () => {});
  confirmOwnNameWhenSynced(context);
  env.scheduler.catchUp();
  const timer = every.mock.calls.find((call) => call.arguments[1] === 'name of this host');
  return { poll: timer?.arguments[2] ?? assert.fail() };
}

test('the first host of a network confirms its name while it is alone', async (t) => {
  const rig = new MemberRig();
  await start(t, rig).poll();
  assert.equal(rig.members.hostNames.ownerOf('host'), nameOf(1));
});

test('a host confirms its name only once a slow neighbour has sent the names in use', async (t) => {
  const rig = new MemberRig();
  rig.online.set(nameOf(2), 'other');
  const { poll } = start(t, rig);
  Object.assign(rig.context.mesh.catchUp, { isPending: true });
  for (let i = 0; i < 10; i++) await poll();
  assert.notEqual(rig.members.hostNames.ownerOf('host'), nameOf(1));
  Object.assign(rig.context.mesh.catchUp, { isPending: false });
  await poll();
  assert.equal(rig.members.hostNames.ownerOf('host'), nameOf(1));
});

test('a renamed host that missed a rotation keeps its name when it starts alone', async (t) => {
  const rig = new MemberRig();
  const other = rig.addAdmin(2);
  other.rename(nameOf(1), 'db');
  other.prepareRotation().apply();
  rig.online.delete(nameOf(2));
  rig.context.store.update({
    neighbours: [{ name: peerOf(2), address: '192.0.2.2:6783' }],
  });
  rig.wallMs += 1_000;
  rig.members.setPassword(networkPassword(encodeUtf8(other.password() ?? '')));
  await start(t, rig).poll();
  replicate(other, rig.members);
  assert.equal(rig.members.hostNames.nameOf(nameOf(1)), 'db');
});

test("a Weave Net 2 host's name is withheld from all other joining hosts", () => {
  const rig = new MemberRig();
  rig.online.set(nameOf(2), 'Old.example.org');
  assert.equal(isNameWithheld(rig.context, 'old', nameOf(3)), true);
  assert.equal(isNameWithheld(rig.context, 'old', nameOf(2)), false);
  assert.equal(isNameWithheld(rig.context, 'new', nameOf(3)), false);
});

test('the names in a rule are withheld, and so are those that its CNAMEs lead to', () => {
  const rig = new MemberRig();
  const table = new DnsNameTable();
  const alias = {
    hostname: 'clients.weave.local.',
    type: 'CNAME',
    data: 'nightly.weave.local.',
  } as const;
  table.merge([{ ...alias, origin: nameOf(1), containerId: 'c1', version: 0, tombstone: 0 }]);
  Object.assign(rig.context, { names: { table, domain: 'weave.local.' } });
  addRule(rig.members, 'clients [vault]');
  const withheld = ['nightly', 'vault', 'new'].map((name) =>
    isNameWithheld(rig.context, name, nameOf(3)),
  );
  assert.deepEqual(withheld, [true, true, false]);
});
