/** Tests how the DNS names of workloads and containers are derived, registered and removed. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { parseComposeReplica } from '../../../../lib/core/compose-labels.ts';
import type { ContainerInfo } from '../../../../lib/core/containers.ts';
import { parseCidr } from '../../../../lib/core/ip.ts';
import { Ipv4ToIpv6Mapping } from '../../../../lib/core/ipv6-mapping.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import { deriveContainerFqdn } from '../../../../workloads/names/container-fqdn.ts';
import type { ContainerNamingRules } from '../../../../workloads/names/options.ts';
import { WorkloadDnsNameRegistrar } from '../../../../workloads/names/workload-name-registrar.ts';
import {
  type AttachSpec,
  EMPTY_ATTACH_SPEC,
} from '../../../../workloads/registry/workload-registry.ts';
import { NamesFixture } from '../../dns/entries.ts';

const PLAIN: ContainerNamingRules = { label: null, match: '(.*)', replacement: '$1' };
const ID = 'ab'.repeat(32);

const container = (changed: Partial<ContainerInfo> = {}): ContainerInfo => ({
  id: ID,
  isRunning: true,
  name: 'web',
  hostname: ID.slice(0, 12),
  domainname: '',
  labels: {},
  ...changed,
});

test('the DNS name of a container comes from its FQDN, a label, its hostname or its container name', () => {
  const named = (changed: Partial<ContainerInfo>, naming = PLAIN) =>
    deriveContainerFqdn(container(changed), naming, 'weave.local.');
  assert.equal(named({}), 'web.weave.local.');
  // With --net=container:OTHER, the hostname is the other container's ID.
  assert.equal(named({ hostname: '0123456789ab' }), 'web.weave.local.');
  assert.equal(named({ hostname: 'h' }), 'h.weave.local.');
  assert.equal(named({ hostname: 'h', domainname: 'foo.bar' }), 'h.foo.bar.');
  assert.equal(named({ hostname: 'h.foo.bar' }), 'h.foo.bar.');
  const label = { ...PLAIN, label: 'app' };
  assert.equal(named({ labels: { app: 'shop' }, hostname: 'h' }, label), 'shop.weave.local.');
  assert.equal(named({ hostname: 'h' }, label), 'h.weave.local.');
  const rewritten = { ...PLAIN, match: '^aws-(\\d+)-(.*)$', replacement: `my-\${2}-$1` };
  assert.equal(named({ name: 'aws-12-foo' }, rewritten), 'my-foo-12.weave.local.');
  assert.equal(named({ name: 'other' }, rewritten), 'other.weave.local.');
  assert.equal(named({ name: 'a'.repeat(53) }), null, 'longer than a host name may be');
  assert.equal(named({ name: 'no name' }), null);
});

function rig(naming = PLAIN) {
  const names = new NamesFixture();
  const engine = new Map<string, ContainerInfo>();
  const state = { attachSpec: null as AttachSpec | null };
  const workloads = new WorkloadDnsNameRegistrar(naming, {
    names: names.names,
    inspect: async (target) => {
      if (target === 'broken') throw new Error('the engine is gone');
      return engine.get(target) ?? null;
    },
    registry: { getSpec: () => state.attachSpec },
    ipv6Mapping: new Ipv4ToIpv6Mapping(parseCidr('fd00::/96')),
    log: silentLogger,
  });
  const live = (): string[] =>
    names
      .live()
      .map(({ hostname, data }) => `${hostname} ${data}`)
      .sort();
  return { engine, workloads, live, names: names.names, state };
}

test('DNS names given at attach time are qualified with the domain and removed on detach', async () => {
  const { workloads, live } = rig();
  await workloads.handleAttached('broken', ['10.1.0.1/24', '10.2.0.1/24'], ['web.', 'x.example.']);
  assert.deepEqual(live(), ['web.weave.local. 10.1.0.1', 'web.weave.local. 10.2.0.1']);
  workloads.handleDetached('broken', ['10.1.0.1/24']);
  assert.deepEqual(live(), ['web.weave.local. 10.2.0.1']);
});

test('an attached container gets a DNS name only while it is running', async () => {
  const { engine, workloads, live } = rig();
  engine.set(ID, container());
  await workloads.handleAttached(ID, ['10.1.0.1/24'], []);
  assert.deepEqual(live(), ['web.weave.local. 10.1.0.1']);
  engine.set(ID, container({ isRunning: false }));
  assert.equal(await workloads.nameOf(ID), null);
});

test('an address attached with DNS disabled gets no automatic DNS name', async () => {
  const { engine, workloads, live, names, state } = rig();
  engine.set(ID, container());
  // The engine's container list may be processed before the attach request completes.
  await workloads.handleAttached(ID, ['10.1.0.1/24'], []);
  state.attachSpec = { ...EMPTY_ATTACH_SPEC, cidrsWithoutDns: ['10.1.0.1/24'] };
  await workloads.handleAttached(ID, ['10.1.0.1/24'], []);
  assert.deepEqual(live(), []);
  await workloads.handleAttached(ID, ['10.1.0.1/24', '10.2.0.1/24'], []);
  names.register('db.weave.local.', ID, { type: 'A', data: '10.1.0.1' });
  const named = ['db.weave.local. 10.1.0.1', 'web.weave.local. 10.2.0.1'];
  assert.deepEqual(live(), named, 'manual names and other subnets are unaffected');
});

test('a renamed container loses its old DNS name unless that name is also its alias or hostname', async () => {
  const { engine, workloads, live, names } = rig();
  const cidrs = ['10.1.0.1/24'];
  const rename = async (before: string, name: string, given: string[], hostname?: string) => {
    engine.set(ID, container({ name, ...(hostname === undefined ? {} : { hostname }) }));
    const former = { container: before, givenNames: [`${before}.`] };
    await workloads.handleAttached(ID, cidrs, given, former);
  };
  engine.set(ID, container());
  await workloads.handleAttached(ID, cidrs, ['web.', 'shop.']);
  names.register('web.weave.local.', ID, { type: 'A', data: '10.1.0.99' });
  await rename('web', 'old', ['old.', 'shop.']);
  const added = 'web.weave.local. 10.1.0.99';
  assert.deepEqual(live(), ['old.weave.local. 10.1.0.1', 'shop.weave.local. 10.1.0.1', added]);
  await rename('old', 'new', ['new.', 'shop.', 'OLD.']);
  assert.ok(live().includes('old.weave.local. 10.1.0.1'), 'an alias');
  await rename('new', 'next', ['next.'], 'new');
  assert.ok(live().includes('new.weave.local. 10.1.0.1'), 'the host name');
});

const SHORT_ID = ID.slice(0, 12);
const composeLabels = (service: string, oneoff = 'False') => ({
  'com.docker.compose.project': 'shop',
  'com.docker.compose.service': service,
  'com.docker.compose.oneoff': oneoff,
});
const DB = { name: 'shop-db-1', labels: composeLabels('db') };
const DB_ENDPOINT = parseComposeReplica(DB.labels) ?? undefined;

/** Returns the names in a rig without the domain. A name that PTR queries prefer has a star. */
const shortNames = ({ names }: ReturnType<typeof rig>): string =>
  names
    .listLocalEntries()
    .map(({ hostname, isAutomatic }) => hostname.replace('.weave.local.', isAutomatic ? '' : '*'))
    .sort()
    .join(' ')
    .replace(SHORT_ID, 'ID');

/** Registers a container on a project's network, or with `weave attach` if `aliases` is null. */
async function composeNames(
  changed: Partial<ContainerInfo>,
  aliases: string[] | null,
  naming = PLAIN,
): Promise<string> {
  const fixture = rig(naming);
  const info = container({ ...DB, ...changed });
  fixture.engine.set(ID, info);
  const replica = parseComposeReplica(info.labels) ?? undefined;
  const given = aliases === null ? [] : [info.name, ...aliases].map((name) => `${name}.`);
  const endpoint = aliases === null ? undefined : replica;
  await fixture.workloads.handleAttached(ID, ['10.1.0.1/24'], given, null, endpoint);
  return shortNames(fixture);
}

test('a Compose container gets no name that another project could also have', async () => {
  const usual = 'ID.shop db.shop shop-db-1 shop-db-1.shop*';
  assert.equal(await composeNames({}, ['db']), usual);
  assert.equal(await composeNames({}, null), usual, 'attached with `weave attach`');
  assert.equal(
    await composeNames({ name: 'redis', hostname: 'cache' }, ['db', 'kv', 'kv.example.com']),
    'cache.shop db.shop kv.example.com.shop kv.shop redis.shop*',
  );
  assert.equal(
    await composeNames({ name: 'shop_db_run_1f', labels: composeLabels('db', 'True') }, []),
    'ID.shop db.shop shop_db_run_1f shop_db_run_1f.shop*',
    'a one-off container has no aliases, but the rules for its service must apply',
  );
  assert.equal(
    await composeNames({ name: 'shop-db.eu-1', labels: composeLabels('db.eu') }, ['db.eu']),
    'ID.shop db.eu.shop shop-db.eu-1.shop*',
  );
  const long = 'x'.repeat(60);
  assert.equal(
    await composeNames({ name: `shop-${long}-1`, labels: composeLabels(long) }, [long]),
    `ID.shop ${long}.shop`,
  );
});

test('a Compose container keeps a name that was chosen in the domain or with a label', async () => {
  const expected = 'db.shop main* main.shop shop-db-1 shop-db-1.shop';
  assert.equal(await composeNames({ hostname: 'main.weave.local' }, []), expected);
  assert.equal(await composeNames({ hostname: 'main', domainname: 'weave.local' }, []), expected);
  assert.equal(await composeNames({}, ['main.weave.local']), `ID.shop ${expected}`);
  assert.equal(
    await composeNames({ hostname: 'db.shop.weave.local' }, []),
    'db.shop* shop-db-1 shop-db-1.shop',
  );
  assert.equal(
    await composeNames({}, [], { ...PLAIN, label: 'com.docker.compose.service' }),
    'ID.shop db db.shop shop-db-1 shop-db-1.shop*',
  );
});

test("another container on a project's network does not become a part of the project", async () => {
  assert.equal(await composeNames({ name: 'debug', labels: {} }, ['tool']), 'debug* tool*');
});

test('a Compose container is named after its service even if it cannot be inspected', async () => {
  const fixture = rig();
  await fixture.workloads.handleAttached(ID, ['10.1.0.1/24'], ['redis.'], null, DB_ENDPOINT);
  assert.equal(shortNames(fixture), 'db.shop redis.shop');
});

test('a Compose container loses its temporary name when it is renamed', async () => {
  const fixture = rig();
  const temporary = '0123456789ab_shop-db-1';
  const attach = (name: string, former: string | null): Promise<boolean> => {
    fixture.engine.set(ID, container({ ...DB, name }));
    const before = former === null ? null : { container: former, givenNames: [`${former}.`] };
    return fixture.workloads.handleAttached(ID, ['10.1.0.1/24'], [`${name}.`], before, DB_ENDPOINT);
  };
  await attach(temporary, null);
  await attach('shop-db-1', temporary);
  assert.equal(shortNames(fixture), 'ID.shop db.shop shop-db-1 shop-db-1.shop*');
  await attach(temporary, 'shop-db-1');
  assert.equal(shortNames(fixture), `${temporary}.shop* ID.shop db.shop`);
});
