/** Tests which records count, and which addresses the data plane is told to guard. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { HostNameGuard } from '../../../../dns/host-name-guard.ts';
import { DnsNameTable } from '../../../../dns/name-table.ts';
import type { AddressGuardTable } from '../../../../fastdp/address-guard.ts';
import { GrantService } from '../../../../features/access/guards/grant-service.ts';
import type { GrantsContext } from '../../../../features/access/guards/guarded-names.ts';
import type { ApprovedLan } from '../../../../features/facts.ts';
import { EXTERNAL_ADDRESS_ID } from '../../../../lib/core/containers.ts';
import { OwnedFact } from '../../../../lib/core/facts.ts';
import { cidrContains, parseCidr, parseIp } from '../../../../lib/core/ip.ts';
import { Ipv4ToIpv6Mapping } from '../../../../lib/core/ipv6-mapping.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { fake, testContext } from '../../../support/context.ts';
import { hostKeyOf } from '../../../support/members.ts';
import { authorityOf } from '../../../support/policy-authority.ts';
import { createMember } from '../../properties/order/trust-consumers.ts';

const [HOME, CABIN, SERVER, OTHER] = [1, 2, 3, 4] as [PeerName, PeerName, PeerName, PeerName];
const DOMAIN = 'weave.local.';
const NETWORKS = ['front', 'private'].map((network, index) => ({
  origin: CABIN,
  network,
  subnet: parseCidr(`10.48.${index}.0/24`),
}));

function setUp(lans: ApprovedLan[] = [], localPeer = HOME) {
  const members = createMember(HOME);
  for (const [name, label] of [
    [CABIN, 'cabin'],
    [SERVER, 'server'],
    [OTHER, 'other'],
  ] as const)
    members.admit(
      { name, publicKey: hostKeyOf(name).publicKey },
      { isAdmin: name === CABIN, tokenId: null, label },
    );
  const table = new DnsNameTable(HOME, new HostNameGuard(DOMAIN, () => members.hostNames));
  const state = {
    guard: null as AddressGuardTable | null,
  };
  const rules = new OwnedFact<string[]>([]);
  const context = fake<GrantsContext>({
    ...testContext({
      localPeer,
      names: { table, domain: DOMAIN },
      host: { exposedCidrs: () => [parseCidr('10.32.0.1/12')] },
      mesh: { admitsLegacyPeers: () => false },
      hostDeps: { ipv6Mapping: new Ipv4ToIpv6Mapping(parseCidr('fd00::/96')) },
    }),
    sleeve: { setAddressGuard: (guard) => void Object.assign(state, { guard }) },
    enforcement: {
      get rules() {
        return { sourceNames: rules.value, names: rules.value };
      },
    },
  });
  context.facts.approvedLans.provide(() => lans);
  context.facts.dockerClaims.provide(() => NETWORKS);
  context.facts.ownDockerSubjects.provide(() => ['network:shop']);
  const service = new GrantService(context, authorityOf(members));
  const update = (): void => service.guard([]);
  members.subscribe(update);
  update();
  let version = 0;
  return {
    facts: context.facts,
    service,
    members,
    rules,
    table,
    publish(origin: PeerName, name: string, data: string, fields = {}) {
      const type = data.endsWith('.') ? 'CNAME' : 'A';
      const record = { hostname: `${name}.${DOMAIN}`, type, data, origin } as const;
      table.merge([{ ...record, containerId: 'c1', version: ++version, tombstone: 0, ...fields }]);
      update();
    },
    addRule(name: string): string[] {
      const granted = service.grantToHolders([name]);
      rules.value = [...rules.value, name];
      update();
      return granted;
    },
    resolve: (name: string) => [...table.lookUp(`${name}.${DOMAIN}`)].map(({ data }) => data),
    /** Returns the workers that may use an address. */
    usersOf: (address: string) =>
      [SERVER, OTHER].filter((host) =>
        state.guard?.groups.every(
          ({ cidrs, workers }) =>
            workers.includes(host) || !cidrs.some((cidr) => cidrContains(cidr, parseIp(address))),
        ),
      ),
  };
}

test("a rule's name, and the name behind its CNAME, count only with a grant", () => {
  const { publish, addRule, resolve, usersOf } = setUp();
  publish(HOME, 'clients', `web.${DOMAIN}`, { containerId: EXTERNAL_ADDRESS_ID });
  publish(SERVER, 'web', '10.32.0.3');
  assert.deepEqual(addRule('clients'), ['web on server']);
  publish(OTHER, 'WEB', '10.32.0.4');
  assert.deepEqual(resolve('web'), ['10.32.0.3']);
  for (const address of ['10.32.0.3', 'fd00::a20:3']) assert.deepEqual(usersOf(address), [SERVER]);
  assert.deepEqual(usersOf('10.32.0.4'), [SERVER, OTHER]);
});

test("the names in rules and the admins' names are reserved, and no others", () => {
  const { publish, addRule, facts } = setUp();
  const reserved = (): string[] => [...facts.reservedNames.value].sort();
  publish(SERVER, 'blog', '10.32.0.3');
  publish(CABIN, 'DB', '10.32.0.4');
  publish(CABIN, '', '10.32.0.5', { hostname: 'elsewhere.' });
  assert.deepEqual(reserved(), ['db']);
  addRule('clients');
  publish(HOME, 'clients', `web.${DOMAIN}`, { containerId: EXTERNAL_ADDRESS_ID });
  assert.deepEqual(reserved(), ['clients', 'db', 'web']);
  publish(CABIN, 'DB', '10.32.0.4', { tombstone: 1 });
  assert.deepEqual(reserved(), ['clients', 'web']);
});

test("an address is open to a worker with a matching pattern, and to its name's host", () => {
  const { publish, addRule, service, usersOf } = setUp();
  publish(SERVER, 'server', '10.32.0.3', { containerId: EXTERNAL_ADDRESS_ID });
  addRule('server');
  service.change('other', ['web*'], true);
  assert.deepEqual(usersOf('10.32.0.3'), [SERVER]);
  service.change('other', ['ser*'], true);
  assert.deepEqual(usersOf('10.32.0.3'), [SERVER, OTHER]);
});

test("a worker gains nothing by giving its name to another's address", () => {
  const { publish, addRule, usersOf } = setUp();
  publish(SERVER, 'web', '10.32.0.3');
  publish(OTHER, 'backup', '10.32.0.4');
  publish(CABIN, 'wiki', '10.32.0.2');
  for (const name of ['web', 'backup']) addRule(name);
  for (const address of ['10.32.0.2', '10.32.0.4']) {
    publish(SERVER, 'web', address);
    assert.ok(!usersOf(address).includes(SERVER));
  }
});

test("a new rule does not grant a worker the name of an admin's workload", () => {
  const { publish, addRule, resolve } = setUp();
  publish(CABIN, 'db', '10.32.0.2');
  publish(SERVER, 'db', '10.32.0.3');
  assert.deepEqual(addRule('db'), []);
  assert.deepEqual(resolve('db'), ['10.32.0.2']);
});

test("an admin's names and addresses stay guarded while its records are withheld", () => {
  const { publish, table, resolve, usersOf } = setUp();
  publish(CABIN, 'db', '10.32.0.2');
  table.dropPeer(CABIN);
  publish(SERVER, 'db', '10.32.0.3');
  assert.deepEqual([resolve('db'), usersOf('10.32.0.2')], [[], []]);
});

test('an address is freed only after nftables has stopped trusting it', () => {
  const { publish, addRule, service, usersOf } = setUp();
  publish(SERVER, 'web', '10.32.0.3');
  addRule('web');
  const trusted = service.addresses;
  publish(SERVER, 'web', '10.32.0.3', { tombstone: 1 });
  const pending = service.addresses;
  service.guard([trusted, pending]);
  assert.deepEqual(usersOf('10.32.0.3'), [SERVER]);
  // The name goes again while tables that trust it are being written.
  service.guard([pending, trusted]);
  assert.deepEqual(usersOf('10.32.0.3'), [SERVER]);
  service.guard([pending]);
  assert.deepEqual(usersOf('10.32.0.3'), [SERVER, OTHER]);
});

test('withdrawing a name takes its address away, and a typo is refused', () => {
  const { publish, addRule, service, usersOf } = setUp();
  publish(SERVER, 'db', '10.32.0.3');
  addRule('db');
  assert.throws(() => service.change('server', ['bd'], false), /no grant for bd/);
  service.change('server', ['db'], false);
  assert.deepEqual(usersOf('10.32.0.3'), []);
  assert.match(service.explain('10.32.0.3')?.fix ?? '', /'weave grant server db'/);
});

test('a published container is cut off while the grant for its second name is withdrawn', () => {
  const { facts, publish, addRule, service } = setUp([], SERVER);
  const ports = { protocol: 'udp', first: 81, last: 81 } as const;
  const ends = { server: { host: OTHER, ports }, target: { host: SERVER, ports, workload: 'web' } };
  facts.publications.provide(() => [{ text: 'text', ...ends, address: parseIp('10.32.0.3') }]);
  for (const name of ['web', 'db']) publish(SERVER, name, '10.32.0.3');
  addRule('db');
  assert.equal(facts.cutOffTargets.value.size, 0);
  service.change('server', ['db'], false);
  assert.equal(facts.cutOffTargets.value.get('text')?.reason, 'server has no grant for db');
});

test('a worker knows that a lost grant cuts its workload off, and one that it never had does not', () => {
  const { publish, addRule, service, usersOf } = setUp([], SERVER);
  publish(CABIN, 'db', '10.32.0.2');
  publish(SERVER, 'db', '10.32.0.3');
  addRule('db');
  assert.equal(service.explain('10.32.0.3')?.blocksTraffic, false);
  assert.deepEqual(usersOf('10.32.0.3'), []);
  service.change('server', ['db'], true);
  assert.equal(service.explain('10.32.0.3'), null);
  service.change('server', ['db'], false);
  assert.equal(service.explain('10.32.0.3')?.blocksTraffic, true);
});

test('a routed LAN is open only to its gateways, even if a rule names a machine there', () => {
  const { publish, addRule, usersOf } = setUp([
    { cidr: parseCidr('192.168.1.0/24'), gateways: [OTHER] },
  ]);
  publish(HOME, 'nas', '192.168.1.9', { containerId: EXTERNAL_ADDRESS_ID });
  addRule('nas');
  assert.deepEqual(usersOf('192.168.1.9'), [OTHER]);
});

test("a replica shares an admin's names only with a grant, on a common network", () => {
  const { publish, service, resolve } = setUp();
  service.change('server', ['network:front', 'db.shop'], true);
  for (const name of ['app', 'app.shop']) publish(CABIN, name, '10.48.0.1');
  for (const name of ['db', 'db.shop']) publish(CABIN, name, '10.48.1.1');
  for (const address of ['10.48.0.2', '10.48.1.2', '10.32.0.3', '203.0.113.5'])
    for (const name of ['app', 'db']) publish(SERVER, name, address);
  assert.deepEqual([resolve('app'), resolve('db')], [['10.48.0.1'], ['10.48.1.1']]);
  service.change('server', ['app.shop'], true);
  assert.deepEqual([resolve('app'), resolve('db')], [['10.48.0.1', '10.48.0.2'], ['10.48.1.1']]);
});

test('a worker cannot choose its grants with a CNAME, or by naming an address', () => {
  const { publish, addRule, resolve } = setUp([
    { cidr: parseCidr('192.168.1.0/24'), gateways: [] },
  ]);
  publish(SERVER, 'web', `backup.${DOMAIN}`);
  publish(SERVER, 'backup', '10.32.0.3');
  assert.deepEqual(addRule('web'), ['web on server']);
  publish(HOME, 'nas', '192.168.1.9', { containerId: EXTERNAL_ADDRESS_ID });
  publish(SERVER, 'nas', '10.32.0.3');
  publish(SERVER, 'decoy', '192.168.1.9');
  assert.deepEqual([resolve('nas'), addRule('nas')], [['192.168.1.9'], []]);
});

test('the gateway of one machine does not get the LAN around it', () => {
  const { usersOf } = setUp([
    { cidr: parseCidr('192.168.1.0/24'), gateways: [OTHER] },
    { cidr: parseCidr('192.168.1.9/32'), gateways: [SERVER] },
  ]);
  assert.deepEqual(usersOf('192.168.1.9'), [SERVER, OTHER]);
  for (const last of [0, 8, 10, 255]) assert.deepEqual(usersOf(`192.168.1.${last}`), [OTHER]);
});

test('an admin grants itself its networks, and only the rule names that it runs', () => {
  const { service, rules, publish } = setUp();
  publish(HOME, 'web', '10.32.0.2');
  publish(HOME, 'wiki', '10.32.0.3');
  publish(CABIN, 'db', '10.32.0.4');
  rules.value = ['web', 'db'];
  const subjects = service.listOwnGrants().map(({ text }) => text.split(' ')[0]);
  assert.deepEqual(subjects.sort(), ['network:shop', 'web']);
});

test('a CNAME that leaves the domain does not make a name in the domain need a grant', () => {
  const { publish, addRule, resolve } = setUp();
  publish(HOME, 'site', 'example.com.', { containerId: EXTERNAL_ADDRESS_ID });
  addRule('site');
  publish(SERVER, 'example.com', '10.32.0.3');
  assert.deepEqual(resolve('example.com'), ['10.32.0.3']);
});
