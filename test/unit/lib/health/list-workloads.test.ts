/** Tests that attachments, container summaries and DNS records are merged into one list. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { fromServedReport } from '../../../../lib/api/report-layout.ts';
import type { WorkloadAttachmentInfo } from '../../../../lib/api/workload-endpoints.ts';
import { findEndpoint } from '../../../../lib/health/find-endpoint.ts';
import { listWorkloads } from '../../../../lib/health/list-workloads.ts';
import { nameOf, syntheticReport } from '../../../support/browser/synthetic-network.ts';
import {
  composeContainer,
  dnsEntry,
  withWorkloads,
} from '../../../support/fakes/workload-report.ts';
import type { ServedReport } from '../../../support/served-report.ts';

const [LOCAL, REMOTE, DEAD] = [0, 1, 2].map(nameOf) as [string, string, string];
const BASE = syntheticReport(3, { stopped: 2 });
const ID = 'ab'.repeat(32);

const attach = (target: string, ...cidrs: string[]): WorkloadAttachmentInfo => ({
  target,
  container: null,
  mac: '02:00:00:00:00:01',
  cidrs,
});

const rowsOf = (report: ServedReport, attachments: WorkloadAttachmentInfo[] = []) =>
  listWorkloads(fromServedReport(report), attachments).map(
    ({ name, project, peer, state, addresses, dnsNames }) => [
      name,
      project,
      peer,
      state,
      addresses.join(),
      dnsNames[0],
    ],
  );

test('a Compose container is listed once, however many names, networks and IP families it has', () => {
  const local = composeContainer(LOCAL, 'shop', 'web', ['10.32.0.1', '10.33.0.1', 'fd00::1']);
  const remote = composeContainer(REMOTE, 'shop', 'web', ['10.32.0.2', 'fd00::2'], 'unhealthy');
  const other = composeContainer(REMOTE, 'blog', 'web', ['10.32.0.3'], 'healthy');
  const container = { id: local.container.id, name: local.container.name };
  const attachments = [
    attach('weave:expose', '10.32.0.9/24'),
    { ...attach(container.id, '10.32.0.1/24', 'fd00::1/120'), container },
    { ...attach('/proc/7/ns/net', '10.33.0.1/24'), container },
  ];
  assert.deepEqual(rowsOf(withWorkloads(BASE, [local, remote, other]), attachments), [
    ['blog-web-1', 'blog', REMOTE, 'healthy', '10.32.0.3', 'web.blog.weave.local'],
    ['shop-web-1', 'shop', LOCAL, 'running', '10.32.0.1,10.33.0.1', 'web.shop.weave.local'],
    ['shop-web-1', 'shop', REMOTE, 'unhealthy', '10.32.0.2', 'web.shop.weave.local'],
  ]);
});

test("a container's networks are in the order of its addresses, even if their subnets are nested", () => {
  const web = composeContainer(REMOTE, 'shop', 'web', ['10.48.7.2', '10.40.0.1', '10.36.8.2']);
  const networks = Object.entries({
    back: '10.48.7.0/24',
    own: '10.36.8.0/24',
    weave: '10.32.0.0/12',
  }).map(([name, subnet]) => ({ name, subnet, isClosed: false, containers: [web.container] }));
  const report = withWorkloads(BASE, [web]);
  assert.ok(report.WeaveNet);
  const WeaveNet = {
    ...report.WeaveNet,
    docker: { containers: [], routedAddresses: [], networks },
  };
  const [workload] = listWorkloads(fromServedReport({ ...report, WeaveNet }), []);
  assert.deepEqual(workload?.addresses, ['10.36.8.2', '10.40.0.1', '10.48.7.2']);
  assert.deepEqual(workload.networks, ['own', 'weave', 'back']);
});

test('a container of Weave Net 2 is listed once, and records that name no workload are left out', () => {
  const entries = [
    dnsEntry(REMOTE, ID, ID.slice(0, 12), '10.32.0.2'),
    dnsEntry(REMOTE, ID, 'web', '10.32.0.2'),
    dnsEntry(REMOTE, ID, 'www', '10.32.0.2'),
    dnsEntry(REMOTE, ID, 'alias', 'CNAME web.weave.local.'),
    { ...dnsEntry(REMOTE, 'gone', 'gone', '10.32.0.3'), Tombstone: 1 },
    dnsEntry(REMOTE, 'six', 'six', 'fd00::6'),
    ...['weave:expose', 'weave:host', 'weave:extern'].map((id) =>
      dnsEntry(REMOTE, id, 'other', '10.32.0.4'),
    ),
  ];
  assert.deepEqual(rowsOf(withWorkloads(BASE, [{ entries }])), [
    ['six', null, REMOTE, 'running', 'fd00::6', 'six.weave.local'],
    ['web', null, REMOTE, 'running', '10.32.0.2', 'web.weave.local'],
  ]);
});

test('local namespaces, VMs and pods are listed once, with or without a DNS name', () => {
  const entries = [
    dnsEntry(LOCAL, 'blue', 'web', '10.32.0.1'),
    dnsEntry(LOCAL, 'mac:02:00:00:00:00:01', 'vm', '10.32.0.2'),
    dnsEntry(LOCAL, 'pod:1234', 'api.prod', '10.32.0.4'),
  ];
  const attachments = [
    attach('blue', '10.32.0.1/24'),
    attach('anycast', '10.32.0.1/24'),
    attach('vm', '10.32.0.2/24'),
    { ...attach('vm', '10.32.0.3/24'), mac: '02:00:00:00:00:02', isOff: true },
    { ...attach('cni:x', '10.32.0.4/24'), container: { id: ID, name: 'prod/api' } },
  ];
  assert.deepEqual(rowsOf(withWorkloads(BASE, [{ entries }]), attachments), [
    ['anycast', null, LOCAL, 'running', '10.32.0.1', undefined],
    ['blue', null, LOCAL, 'running', '10.32.0.1', 'web.weave.local'],
    ['prod/api', null, LOCAL, 'running', '10.32.0.4', 'api.prod.weave.local'],
    ['vm', null, LOCAL, 'running', '10.32.0.2', 'vm.weave.local'],
    ['vm', null, LOCAL, 'off', '10.32.0.3', undefined],
  ]);
});

test("a dead host's workloads are down, until it returns or leaves the network", () => {
  const workloads = [
    composeContainer(DEAD, 'shop', 'db', ['10.32.0.1'], 'healthy'),
    { entries: [dnsEntry(DEAD, 'blue', 'web', '10.32.0.2')] },
  ];
  const down = [
    ['web', null, DEAD, 'unreachable', '10.32.0.2', 'web.weave.local'],
    ['shop-db-1', 'shop', DEAD, 'unreachable', '10.32.0.1', 'db.shop.weave.local'],
  ];
  assert.deepEqual(rowsOf(withWorkloads(BASE, workloads)), down, 'before its names are dropped');
  assert.deepEqual(rowsOf(withWorkloads(BASE, [], workloads)), down);
  for (const hosts of [2, 3])
    assert.deepEqual(rowsOf(withWorkloads(syntheticReport(hosts), [], workloads)), []);
});

test('a lookup of a stopped container says that it has stopped, not that it does not exist', () => {
  const db = composeContainer(REMOTE, 'shop', 'db', [], 'stopped');
  const state = {
    report: fromServedReport(withWorkloads(BASE, [db])),
    attachments: [],
    podAddresses: () => [],
  };
  for (const name of ['db.shop', 'db.shop.weave.local', 'shop-db-1'])
    assert.throws(() => findEndpoint(name, state), { message: RegExp(`^${name} has stopped on `) });
  assert.throws(() => findEndpoint('db.blog', state), { message: /^(?!.*has stopped)/ });
});
