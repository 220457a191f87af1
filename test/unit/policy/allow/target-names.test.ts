/** Tests whose DNS names may select the target of a rule. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Ip } from '../../../../core/ip.js';
import { Ipv4ToIpv6Mapping } from '../../../../core/ipv6-mapping.js';
import type { PeerName } from '../../../../core/peer-name.js';
import type { DnsNameEntry } from '../../../../dns/name-entry.js';
import { DnsNameTable } from '../../../../dns/name-table.js';
import { parseRule } from '../../../../policy/allow/rule.js';
import { RuleEvaluator } from '../../../../policy/allow/rule-evaluator.js';
import { TargetNameAuthority } from '../../../../policy/allow/target-names.js';
import { MemoryState } from '../../../support/policy-authority.js';

const [SELF, ADMIN, WORKER] = [1, 2, 3] as [PeerName, PeerName, PeerName];
const [DB, OTHER] = ['10.32.0.5', '10.32.0.6'] as [Ip, Ip];
const RULES = [parseRule('web', 'db'), parseRule('any', 'public')];
const mapping = new Ipv4ToIpv6Mapping(null);

/** Starts a router with an empty name table. */
function start(store = new MemoryState({ targetNames: [] as string[] })) {
  const names = { table: new DnsNameTable(SELF), domain: 'weave.local.' };
  const admins = new Set([ADMIN]);
  const authority = new TargetNameAuthority(store, () => mapping);
  authority.connect({ self: SELF, hasRole: (origin) => admins.has(origin) });
  const publish = (origin: PeerName, name: string, data: string, tombstone = 0): void => {
    const record = /^\d/.test(data)
      ? { type: 'A', data }
      : { type: 'CNAME', data: `${data}.weave.local.` };
    const hostname = `${name}.weave.local.`;
    const entry = { ...record, hostname, origin, containerId: 'c', version: 0, tombstone };
    names.table.merge([entry as DnsNameEntry], true);
  };
  const targetsOf = (address: Ip): string[] => {
    authority.remember(RULES, names);
    const evaluator = new RuleEvaluator(RULES, names, mapping, (one) => authority.accepts(one));
    return evaluator.targetsOf({ addresses: [address], labels: [] });
  };
  return { store, admins, publish, targetsOf };
}

test("ignores a worker's address records and CNAMEs for another host's workload", () => {
  const { publish, targetsOf } = start();
  publish(SELF, 'db', DB);
  publish(WORKER, 'public', DB);
  publish(WORKER, 'public', 'db');
  publish(WORKER, 'db', OTHER);
  assert.deepEqual([targetsOf(DB), targetsOf(OTHER)], [['db'], []]);
  publish(ADMIN, 'public', 'db');
  assert.deepEqual([targetsOf(DB), targetsOf(OTHER)], [['db', 'public'], []]);
});

test("follows an admin's CNAME even if a worker floods the name with its own", () => {
  const { publish, targetsOf } = start();
  for (let count = 0; count < 20; count++) publish(WORKER, 'db', `decoy${count}`);
  publish(ADMIN, 'db', 'postgres');
  publish(SELF, 'postgres', DB);
  assert.deepEqual(targetsOf(DB), ['db']);
});

test('keeps the names of a demoted admin across a restart, but ignores its new names', () => {
  const before = start();
  before.publish(ADMIN, 'db', DB);
  assert.deepEqual(before.targetsOf(DB), ['db']);

  const { admins, publish, targetsOf } = start(before.store);
  assert.deepEqual(targetsOf(DB), []);
  admins.clear();
  publish(ADMIN, 'public', DB);
  publish(ADMIN, 'db', OTHER);
  assert.deepEqual(targetsOf(DB), []);
  publish(ADMIN, 'db', DB);
  assert.deepEqual([targetsOf(DB), targetsOf(OTHER)], [['db'], []]);
});

test('a demoted admin cannot bring back a name that it deleted as an admin', () => {
  const { admins, publish, targetsOf } = start();
  publish(ADMIN, 'public', DB);
  assert.deepEqual(targetsOf(DB), ['public']);
  publish(ADMIN, 'public', DB, 1);
  assert.deepEqual(targetsOf(DB), []);
  admins.clear();
  publish(ADMIN, 'public', DB);
  assert.deepEqual(targetsOf(DB), []);
});
