/** Tests whose records take effect, and that nothing from a removed host stays in effect. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DnsNameTable } from '../../../dns/name-table.ts';
import { createNameFacts } from '../../../features/access/names/name-facts.ts';
import { toNameEntry } from '../../../features/access/names/target-record-trust.ts';
import { parseRule } from '../../../features/access/rules/rule.ts';
import { EMPTY_RULE_NAMES } from '../../../features/access/state.ts';
import type { Ip } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { HOST_RECORD_TYPE } from '../../../mesh/records/signed-record.ts';
import { authorityOf, MemoryState } from '../../support/policy-authority.ts';
import { createRuleNames, rulesContext } from '../../support/rules-context.ts';
import { type MemberNode, MembersWorld } from '../world/members-world.ts';
import { SeededRandom } from '../world/seeded-random.ts';

const ADDRESS = '10.32.0.5' as Ip;

function start() {
  const world = new MembersWorld(new SeededRandom(1));
  const [admin, publisher, observer] = world.build(2, 1) as [MemberNode, MemberNode, MemberNode];
  const rotate = (removed?: PeerName): void => {
    admin.input(() =>
      admin.members.prepareRotation({ keepsMember: ({ name }) => name !== removed }).apply(),
    );
    world.run(30_000);
  };
  const store = new MemoryState({ ruleNames: EMPTY_RULE_NAMES });
  /** Returns whether the rules for `db` apply to ADDRESS, which `origin` publishes if given. */
  const isTarget = ({ name, mesh, members }: MemberNode, origin?: PeerName): boolean => {
    const table = new DnsNameTable(name);
    const domain = 'weave.local.';
    const rules = [parseRule('web', 'db')];
    if (origin) table.merge([toNameEntry({ name: 'db', data: ADDRESS, origin }, domain)], true);
    const context = rulesContext({ mesh, localPeer: name, names: { table, domain } });
    const facts = createNameFacts(context, authorityOf(members));
    const names = createRuleNames({ store, rules: () => rules, facts: () => facts });
    names.save();
    // A removed host's address stays closed, which also makes it a target, but not this rule's.
    return names.enforced.targetsOf({ addresses: [ADDRESS], labels: [] }).includes('db');
  };
  return { world, admin, publisher, observer, rotate, isTarget };
}

test('each record type takes effect only with the required role, and ends with a removal', () => {
  const { world, publisher, observer, rotate } = start();
  const inEffect = new Set<string>();
  for (const [name, type] of Object.entries(HOST_RECORD_TYPE)) {
    observer.mesh.records.subscribe(type, {
      decode: (content) => content,
      onRecords: (origin, records) => {
        if (origin === publisher.name) inEffect[records.length > 0 ? 'add' : 'delete'](name);
      },
    });
    publisher.input(() => publisher.mesh.records.publish(type, 9, Uint8Array.of(1)));
  }
  const listIgnored = () => Object.keys(HOST_RECORD_TYPE).filter((name) => !inEffect.has(name));
  world.run(5_000);
  assert.deepEqual(listIgnored(), []);
  rotate();
  assert.deepEqual(listIgnored(), ['podPorts', 'absent', 'rollCall']);
  rotate(publisher.name);
  assert.deepEqual([...inEffect], []);
});

test('a name from a peer without a certificate selects no target, even if legacy peers are admitted', () => {
  const { observer, isTarget } = start();
  assert.ok(observer.mesh.admitsLegacyPeers());
  assert.equal(isTarget(observer, 99 as PeerName), false);
});

for (const rejoins of [false, true]) {
  test(`a saved name ends on a host that was offline while its publisher was removed${rejoins ? ' and joined again' : ''}`, () => {
    const { world, admin, publisher, observer, rotate, isTarget } = start();
    assert.ok(isTarget(observer, publisher.name));
    publisher.kill();
    rotate();
    assert.ok(isTarget(observer), 'an outage and a demotion do not end the protection');
    observer.kill();
    rotate(publisher.name);
    if (rejoins) world.join(publisher.name, admin);
    const rebooted = world.reboot(observer);
    rebooted.connect([admin]);
    world.run(30_000);
    assert.equal(isTarget(rebooted), false);
    assert.equal(rebooted.mesh.peerState(publisher.name), rejoins ? 'missing' : 'removed');
  });
}

test('a saved name ends if a rotation drops a publisher that its author never saw', () => {
  const { world, admin, publisher, observer, isTarget } = start();
  const rotation = admin.members.prepareRotation();
  const hidden = world.join(9, publisher, { isAdmin: true });
  world.run(30_000);
  assert.ok(isTarget(observer, hidden.name));
  admin.input(() => rotation.apply());
  world.run(30_000);
  assert.equal(isTarget(observer), false);
});
