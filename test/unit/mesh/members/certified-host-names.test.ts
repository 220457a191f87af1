/** Tests how host names are certified, how conflicts are decided, and what DNS then resolves. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { HostNameGuard } from '../../../../dns/host-name-guard.ts';
import { DnsNameTable } from '../../../../dns/name-table.ts';
import { parseDnsRecordData } from '../../../../dns/record-data.ts';
import { isNameWithheld } from '../../../../features/membership/host-naming.ts';
import { encodeUtf8 } from '../../../../lib/core/bytes.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { NetworkMembership } from '../../../../mesh/members/network-membership.ts';
import { SeededRandom } from '../../../sim/world/seeded-random.ts';
import { memberContext } from '../../../support/member-context.ts';
import { hostKeyOf, networkPassword } from '../../../support/members.ts';

const [A, B, C, D] = [1, 2, 3, 4] as [PeerName, PeerName, PeerName, PeerName];
const DOMAIN = 'weave.local.';
const password = networkPassword(encodeUtf8(`weave3-${'A'.repeat(64)}`));

const launch = (name: PeerName, nickname: string, wallMs = 1000): NetworkMembership =>
  new NetworkMembership(
    { name, nickname, hostKey: hostKeyOf(name), password },
    { random: new SeededRandom(name), wallMs: () => wallMs },
  );

function admit(admin: NetworkMembership, name: PeerName, nickname: string, keyOwner = name): void {
  const context = memberContext(admin);
  const label = admin.chooseHostName(name, nickname, (text) => isNameWithheld(context, text, name));
  const { publicKey } = hostKeyOf(keyOwner);
  admin.admit({ name, publicKey }, { isAdmin: false, tokenId: null, label });
}

function sync(a: NetworkMembership, b: NetworkMembership): void {
  a.receive([...b.store.records.values()].reverse(), 'gossip');
  b.receive([...a.store.records.values()], 'gossip');
}

test('a joining host gets a valid name that no member or rule uses', () => {
  for (const [nickname, expected] of [
    ['Web_1.example.org', 'web-1'],
    ['10.0.0.7', '10-0-0-7'],
    ['???', 'host'],
    ['any', 'any-0002'],
    ['backup', 'backup-0002'],
    ['db', 'db-0002'],
    ['x'.repeat(70), `${'x'.repeat(53)}-0002`],
  ] as const) {
    const admin = launch(A, 'x'.repeat(70));
    admin.setPolicies([{ type: 'rule', text: 'backup [db]:5432/TCP', isActive: true }]);
    admit(admin, B, nickname);
    assert.equal(admin.hostNames.nameOf(B), expected);
  }
});

test('an established host keeps its name against a new admin whose clock is behind', () => {
  const established = launch(B, 'localhost');
  const newcomer = launch(A, 'localhost', 5);
  established.confirmOwnName(() => false);
  sync(established, newcomer);
  assert.equal(established.hostNames.peerNamed('localhost'), B);
  newcomer.confirmOwnName(() => false);
  sync(established, newcomer);
  const owners = ['localhost', 'localhost-0001'].map((label) =>
    established.hostNames.ownerOf(label),
  );
  assert.deepEqual(owners, [B, A]);
});

test('the earlier of two concurrent certificates wins, and the loser never inherits the name', () => {
  for (const free of [
    (admin: NetworkMembership) => admin.removeWorkers([D]),
    (admin: NetworkMembership) => admin.rename(D, 'other'),
    (admin: NetworkMembership) =>
      admin.prepareRotation({ keepsMember: ({ name }) => name !== D }).apply(),
  ]) {
    const a = launch(A, 'a');
    const b = launch(B, 'b', 2000);
    admit(a, D, 'web');
    admit(b, C, 'web');
    sync(a, b);
    assert.deepEqual([a.hostNames.ownerOf('web'), b.hostNames.ownerOf('web')], [D, D]);
    free(a);
    assert.deepEqual([a.hostNames.ownerOf('web'), a.hostNames.nameOf(C)], [null, 'web-0003']);
  }
});

test('a new name survives a slow clock, another join, a new key and a rotation', () => {
  const a = launch(A, 'a');
  const b = launch(B, 'b', 5);
  admit(a, C, 'old');
  sync(a, b);
  b.rename(C, 'new');
  sync(a, b);
  admit(a, C, 'old');
  admit(a, C, 'old', D);
  a.prepareRotation().apply();
  assert.equal(a.hostNames.nameOf(C), 'new');
});

test('a certificate hides the records of every type that another peer has for its name', () => {
  const admin = launch(A, 'a');
  const table = new DnsNameTable(A, new HostNameGuard(DOMAIN, () => admin.hostNames));
  const common = {
    hostname: `Web.${DOMAIN}`,
    origin: D,
    containerId: 'c',
    version: 0,
    tombstone: 0,
  };
  const records = {
    A: '10.32.0.9',
    AAAA: 'fd00::9',
    CNAME: 'x.weave.local.',
    SRV: '0 0 80 x.weave.local.',
  };
  table.merge(
    Object.entries(records).map(([type, data]) => ({
      ...common,
      ...parseDnsRecordData(type, data),
    })),
  );
  const counts = () =>
    [table.lookUp(`web.${DOMAIN}`), table.lookUpReverse('9.0.32.10.in-addr.arpa.')].map(
      (found) => [...found].length,
    );
  assert.deepEqual(counts(), [4, 1]);
  admit(admin, C, 'web');
  assert.deepEqual(counts(), [0, 0]);
  admin.removeWorkers([C]);
  assert.deepEqual(counts(), [4, 1]);
});

test('a hidden name is not among the last-seen names of a publisher that has gone offline', () => {
  const admin = launch(A, 'a');
  const table = new DnsNameTable(A, new HostNameGuard(DOMAIN, () => admin.hostNames));
  const common = { origin: D, containerId: 'c', version: 0, tombstone: 0 };
  const record = parseDnsRecordData('A', '10.32.0.9');
  table.merge(
    ['db', 'nas', 'web'].map((label) => ({ ...common, ...record, hostname: `${label}.${DOMAIN}` })),
  );
  admit(admin, B, 'nas');
  table.dropPeer(D);
  const lastSeen = () => table.droppedPeerEntries.map(({ hostname }) => hostname.split('.')[0]);
  assert.deepEqual(lastSeen(), ['db', 'web']);
  admit(admin, C, 'web');
  assert.deepEqual(lastSeen(), ['db']);
});

test('a reinstalled admin inherits its name, whichever of its two keys sorts first', () => {
  for (const [formerKey, newKey] of [
    [C, D],
    [D, C],
  ] as const) {
    const admin = launch(A, 'a');
    admit(admin, newKey, 'db', formerKey);
    const reinstalled = launch(newKey, 'localhost', 2000);
    sync(admin, reinstalled);
    reinstalled.confirmOwnName(() => false);
    reinstalled.takeOverName();
    assert.equal(reinstalled.hostNames.nameOf(newKey), 'db');
  }
});

test('the loser of a name conflict does not inherit the name when the winner is downgraded', () => {
  const a = launch(A, 'a');
  const b = launch(B, 'b', 2000);
  admit(a, D, 'web');
  admit(b, C, 'web');
  sync(a, b);
  a.admitLegacyPeer(D);
  assert.equal(a.hostNames.nameOf(C), 'web-0003');
});
