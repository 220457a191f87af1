/** Checks that what a later version publishes grants nothing here, and ends no protection. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { decodeRuleNameNotices } from '../../../features/access/names/rule-name-notices.ts';
import { RuleSource } from '../../../features/access/rules/rule-source.ts';
import { listEnforcedRules } from '../../../features/access/rules/saved-rules.ts';
import { accessStateSchema } from '../../../features/access/state.ts';
import { NetworkDirectory } from '../../../features/docker/network-directory.ts';
import { encodeNetworkEntries } from '../../../features/docker/network-entry.ts';
import { RouteApprovals } from '../../../features/gateway/lan/route-approvals.ts';
import { gatewayStateSchema } from '../../../features/gateway/state.ts';
import { ByteWriter, concatBytes, encodeUtf8 } from '../../../lib/core/bytes.ts';
import { SigningKey } from '../../../lib/core/crypto/host-key.ts';
import { parseCidr, parseIp } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { hostHolder } from '../../../mesh/members/grants.ts';
import type { NetworkMembership } from '../../../mesh/members/network-membership.ts';
import { decodeTrustRecord } from '../../../mesh/members/trust-record.ts';
import { testContext } from '../../support/context.ts';
import { testEnv } from '../../support/env.ts';
import { networkPassword } from '../../support/members.ts';
import {
  authorityOf,
  createAdmin,
  MemoryState,
  POLICY_PASSWORD,
} from '../../support/policy-authority.ts';
import { problemLines } from '../../support/problems.ts';
import { rulesContext } from '../../support/rules-context.ts';

const CA = new SigningKey(networkPassword(POLICY_PASSWORD).caSeed);
const [RULE, ROUTE] = [3, 4];
const GRANT = 'web [db]:80/TCP';

function encodeEntry(type: number, text: string, flags = 1, trailer = ''): Uint8Array {
  const header = new ByteWriter().u48be(2).u8(flags).u48be(1).u8(text.length);
  const content = header.bytes(encodeUtf8(text + trailer)).finish();
  return new ByteWriter().u8(type).u16be(content.length).bytes(content).finish();
}

function sign(entries: readonly Uint8Array[], flags = 0, key = CA) {
  const header = new ByteWriter().bytes(CA.publicKey).u8(flags).u48be(1).finish();
  const unsigned = concatBytes(header, ...entries);
  return decodeTrustRecord(concatBytes(unsigned, key.sign('weave-net 3 trust record', unsigned)));
}

function openRules(members: NetworkMembership, saved: unknown = {}) {
  const store = new MemoryState(accessStateSchema.parse(saved));
  const env = testEnv();
  const authority = authorityOf(members, () => false);
  const source = new RuleSource(rulesContext({ store, env }), authority);
  const enforced = (): string[] => {
    env.scheduler.catchUp();
    return [...listEnforcedRules(store.state.signedRules)];
  };
  return { source, store, enforced, warnings: () => problemLines(env.health).join() };
}

const replaceGrant = (text: string, type = RULE) =>
  sign([encodeEntry(RULE, GRANT, 0), encodeEntry(type, text)]);

for (const [what, record, target] of [
  ['source', replaceGrant('web@h2 [db]:80/TCP'), 'db'],
  ['protocol', replaceGrant('web [db]:80/QUIC'), 'db'],
  ['condition', replaceGrant(`${GRANT} on Mondays`), 'db'],
  ['flag', sign([encodeEntry(RULE, GRANT, 0x03)]), 'db'],
  ['flag in its removal', sign([encodeEntry(RULE, GRANT, 0x02)]), 'db'],
  ['field', sign([encodeEntry(RULE, GRANT, 1, 'more')]), 'db'],
  ['target', replaceGrant('web [db@h2]:80/TCP'), 'any'],
  ['second target', replaceGrant('web [cache] [db]'), 'any'],
  ['action', replaceGrant('deny evil [db]'), 'any'],
  ['entry type', replaceGrant(GRANT, 127), 'any'],
  ['record flag', sign([encodeEntry(RULE, GRANT, 0)], 0x02), 'any'],
] as const) {
  test(`a rule with an unknown ${what} closes ${target} until an admin removes it`, () => {
    const admin = createAdmin(1);
    const { source, store, enforced, warnings } = openRules(admin);
    source.set([{ text: GRANT, isActive: true }]);
    admin.receive([record], 'gossip');
    const text = `nobody [${target}]`;
    assert.deepEqual(enforced(), [text]);
    assert.match(warnings(), /needs a newer version.*upgrade Weave Net/);
    assert.deepEqual(openRules(createAdmin(1), store.state).enforced(), [text], 'without records');
    admin.prepareRotation().apply();
    assert.deepEqual(enforced(), [text], 'after a rotation');
    assert.ok(source.isNeeded({ text, isActive: false }));
    source.set([{ text, isActive: false }]);
    assert.deepEqual([enforced(), warnings()], [[], '']);
  });
}

test('neither an optional entry nor a record that the CA did not sign closes anything', () => {
  const admin = createAdmin(1);
  const forged = sign([encodeEntry(127, GRANT)], 0, new SigningKey(new Uint8Array(32)));
  admin.receive([sign([encodeEntry(128, GRANT)]), forged], 'gossip');
  assert.deepEqual(openRules(admin).enforced(), []);
});

for (const [what, replace] of Object.entries({
  condition: (text: string) => [encodeEntry(ROUTE, text, 0), encodeEntry(ROUTE, `${text} tcp`)],
  gateway: (text: string) => [
    encodeEntry(ROUTE, text, 0),
    encodeEntry(ROUTE, text.replace(/ .*/, ' tag:home')),
  ],
  flag: (text: string) => [encodeEntry(ROUTE, text, 0x03)],
  field: (text: string) => [encodeEntry(ROUTE, text, 1, 'more')],
})) {
  test(`a route with an unknown ${what} approves no gateway, and its network stays blocked`, () => {
    const lan = '192.168.1.0/24';
    const admin = createAdmin(1);
    const env = testEnv();
    const store = new MemoryState(gatewayStateSchema.parse({}));
    const approvals = new RouteApprovals(testContext({ store, env }), authorityOf(admin));
    approvals.approve(lan, 'host1');
    admin.receive([sign(admin.policies('route').flatMap(({ text }) => replace(text)))], 'gossip');
    admin.prepareRotation().apply();
    approvals.update();
    assert.deepEqual([approvals.has(lan, admin.name), approvals.networks()], [false, [lan]]);
    assert.match(problemLines(env.health).join(), /192.168.1.0.24 needs a newer version/);
    approvals.revoke(lan, 'host1');
    assert.deepEqual([approvals.networks(), problemLines(env.health)], [[], []]);
  });
}

for (const [what, encode] of Object.entries({
  flag: (text: string) => encodeEntry(8, text, 0x03),
  field: (text: string) => encodeEntry(8, text, 1, 'more'),
  condition: (text: string) => encodeEntry(8, `${text} on Mondays`),
})) {
  test(`a grant with an unknown ${what} grants nothing, even after a rotation`, () => {
    const admin = createAdmin(1);
    const name = 5 as PeerName;
    const worker = { name, publicKey: new Uint8Array(64) };
    admin.admit(worker, { isAdmin: false, tokenId: null });
    const holder = hostHolder(worker);
    admin.receive([sign([encodeEntry(8, `web ${holder}`), encode(`db ${holder}`)])], 'gossip');
    assert.deepEqual(admin.grants.subjectsOf(name), ['web']);
    admin.prepareRotation().apply();
    assert.deepEqual(admin.grants.subjectsOf(name), ['web']);
  });
}

const SHOP = { network: 'shop', kind: 'explicit', subnet: parseCidr('10.40.0.0/24') } as const;
const DB = concatBytes(
  ...encodeNetworkEntries([
    { ...SHOP, address: parseIp('10.40.0.2'), containerId: 'c', names: ['db'] },
  ]),
);

for (const [what, contents, resolves] of [
  ['kind', [Uint8Array.of(9, ...DB.subarray(1))], false],
  ['last entry', [Uint8Array.of(...DB, 9, 9)], true],
  ['layout', [DB, Uint8Array.of(9), Uint8Array.of(8)], false],
] as const) {
  test(`a Docker subnet stays closed if its record has an unknown ${what}`, () => {
    const origin = 2 as PeerName;
    const header = { origin, recordType: 132, number: 0, version: 1, signature: null };
    let isReported = false;
    const directory = new NetworkDirectory({
      localPeer: 1 as PeerName,
      listOwnEntries: () => [],
      isGranted: () => true,
      isProtectedName: () => false,
      listDnsNames: () => [],
      records: {
        publish() {},
        recordsFrom: () => [],
        subscribe(_, { decode, isPartial, onRecords }) {
          for (const content of contents) {
            const record = decode(content, { ...header, content });
            isReported = isPartial?.(record) === true;
            onRecords(origin, [record]);
          }
        },
      },
    });
    assert.deepEqual(directory.claims, [{ ...SHOP, origin, isInUse: true }]);
    assert.deepEqual([directory.findByName('shop', 'db').length > 0, isReported], [resolves, true]);
  });
}

test('the deletion of a protected name does not count if it has an unknown field', () => {
  const deleted = { name: 'db', data: '10.32.0.9' };
  const content = JSON.stringify([{ deleted: { ...deleted, after: 'Monday' } }, { deleted }]);
  assert.deepEqual(
    decodeRuleNameNotices(encodeUtf8(content)).map((notice) => notice.deleted),
    [undefined, deleted],
  );
});
