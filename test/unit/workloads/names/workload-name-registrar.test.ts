/** Tests how the DNS names of workloads and containers are derived, registered and removed. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { ContainerInfo } from '../../../../core/container-types.js';
import { parseCidr } from '../../../../core/ip.js';
import { Ipv4ToIpv6Mapping } from '../../../../core/ipv6-mapping.js';
import { silentLogger } from '../../../../core/log.js';
import { deriveContainerFqdn } from '../../../../workloads/names/container-fqdn.js';
import type { ContainerNamingRules } from '../../../../workloads/names/options.js';
import { WorkloadDnsNameRegistrar } from '../../../../workloads/names/workload-name-registrar.js';
import {
  type AttachSpec,
  EMPTY_ATTACH_SPEC,
} from '../../../../workloads/registry/workload-registry.js';
import { NamesFixture } from '../../dns/entries.js';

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

function rig() {
  const names = new NamesFixture();
  const engine = new Map<string, ContainerInfo>();
  const state = { attachSpec: null as AttachSpec | null };
  const workloads = new WorkloadDnsNameRegistrar(PLAIN, {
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
