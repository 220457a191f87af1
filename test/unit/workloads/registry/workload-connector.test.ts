/**
 * Tests identifying a workload's veth pair, and that concurrent attaches yield to the event loop and
 * share their nftables transaction.
 */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { HostFacts } from '../../../../host/facts.ts';
import {
  derivePodVethName,
  deriveWorkloadVethName,
} from '../../../../host/linux/interface-names.ts';
import type { LinkState } from '../../../../host/linux/link-state.ts';
import type { NetnsHandle } from '../../../../host/linux/netns-manager.ts';
import { PortSecurity } from '../../../../host/port-security.ts';
import {
  WorkloadConnector,
  type WorkloadConnectorDeps,
} from '../../../../workloads/registry/workload-connector.ts';
import { fake } from '../../../support/context.ts';
import { testEnv } from '../../../support/env.ts';
import { hostNetworkContext } from '../../../support/fakes/host-store.ts';
import { netnsHandle } from '../../../support/fakes/netns-handle.ts';
import { createTableReconciler, withFakeNftables } from '../../../support/fakes/nftables.ts';
import { link } from '../../host/linux/links.ts';

const handle = (inode: number): NetnsHandle => netnsHandle(null, inode);
const HOST = handle(1);
const WORKLOAD = handle(4026532177);

function connector(inside: LinkState | null, port: LinkState | null): WorkloadConnector {
  const deps = {
    ip: {
      link: (netns: NetnsHandle, which: string | number) => {
        if (netns === HOST) return port !== null && which === port.index ? port : null;
        return inside?.name === which ? inside : null;
      },
    },
    netns: { host: HOST, idOf: () => 1 },
    env: testEnv(),
  };
  return new WorkloadConnector('weave', fake<WorkloadConnectorDeps>(deps));
}

const veth = (fields: Partial<LinkState>): LinkState => link({ kind: 'veth', ...fields });
const inner = veth({ name: 'ethwe', index: 2, peerIndex: 9, peerNetnsId: 0 });
const portWith = (fields: Partial<LinkState> = {}): LinkState => {
  const name = deriveWorkloadVethName(WORKLOAD.inode);
  return veth({ name, index: 9, peerIndex: 2, peerNetnsId: 1, ...fields });
};

test('a workload interface is recognised by its bridge or by its port name', () => {
  const find = (port: LinkState | null, inside: LinkState | null = inner, alias = 'c1') =>
    connector(inside, port).find(WORKLOAD, 'ethwe', alias)?.port.name ?? null;
  assert.equal(find(portWith()), deriveWorkloadVethName(WORKLOAD.inode));
  const original = portWith({ name: 'vethwepl4711', master: 'weave' });
  assert.equal(find(original), 'vethwepl4711');
  assert.equal(find(null, null), null);
  assert.equal(find(null), null);
  for (const fields of [
    { name: 'veth7' },
    { master: 'docker0' },
    { peerIndex: 3 },
    // The interface indexes match, but the peer is in a different namespace.
    { peerNetnsId: 2, master: 'weave' },
    { peerNetnsId: null, peerName: 'here' },
  ]) {
    assert.equal(find(portWith(fields)), null, JSON.stringify(fields));
  }
  assert.equal(find(portWith(), { ...inner, kind: 'dummy', peerIndex: null }), null);
});

test("a pod's interface is found only by its CNI attachment ID, while other interfaces are found by any workload identifier", () => {
  const pod = 'cni:net:c1:ethwe';
  const find = (port: Partial<LinkState>, alias: string) =>
    connector(inner, portWith({ master: 'weave', ...port })).find(WORKLOAD, 'ethwe', alias) !==
    null;
  for (const alias of [pod, '', 'uplink of c1']) {
    const port = { name: derivePodVethName(pod), alias };
    assert.equal(find(port, pod), true, alias);
    assert.equal(find(port, 'cni:other:c1:ethwe'), false, alias);
  }
  assert.equal(find({ name: derivePodVethName(pod), alias: pod }, '/run/netns/c1'), false);
  assert.equal(find({ alias: '/run/netns/c1' }, pod), false);
  assert.equal(
    find({ alias: '/run/netns/c1' }, '4711'),
    true,
    'another reference to the same namespace',
  );
});

test('each workload is attached in a separate event loop iteration', async () => {
  const turns: number[] = [];
  let turn = 0;
  const ip = {
    link: () => {
      turns.push(turn);
      throw new Error('it has ended');
    },
  };
  const connector = new WorkloadConnector(
    'weave',
    fake<WorkloadConnectorDeps>({ ip, env: testEnv() }),
  );
  const plan = {
    netns: WORKLOAD,
    interfaceName: 'eth0',
    alias: '',
    addresses: [],
    routes: [],
    mac: null,
    mtu: null,
    hairpin: false,
    pod: null,
    guardsMulticast: false,
  };
  const attaches = Array.from({ length: 50 }, () => assert.rejects(connector.attach(plan)));
  const all = Promise.all(attaches).then(() => true);
  const next = (): Promise<boolean> => new Promise((resolve) => setImmediate(resolve, false));
  while (!(await Promise.race([all, next()]))) turn += 1;
  assert.equal(new Set(turns).size, 50);
});

test("a failed attach removes the LAN routes of a workload, but not the host's", async () => {
  for (const netns of [HOST, WORKLOAD]) {
    const emptied: NetnsHandle[] = [];
    let created: LinkState | null = null;
    const deps = {
      ip: {
        link: () => created,
        addVethPair: () => {
          created = veth({ index: 5 });
          return created;
        },
        remove: async () => {},
        syncLanRoutes: (where: NetnsHandle) => emptied.push(where) > 0,
      },
      offloadGuard: { attach: () => assert.fail('no memory') },
      netns: { host: HOST },
      ipv6Mapping: { withoutDerived: () => [] },
      portSecurity: { delete: async () => {} },
      beforePortOpens: async () => {},
      env: testEnv(),
    };
    const plan = { netns, interfaceName: 'eth0', alias: '', addresses: [], routes: [] };
    const settings = { mac: null, mtu: null, hairpin: false, pod: null, guardsMulticast: false };
    const connector = new WorkloadConnector('weave', fake<WorkloadConnectorDeps>(deps));
    await assert.rejects(connector.attach({ ...plan, ...settings }), /no memory/);
    assert.deepEqual(emptied, netns === HOST ? [] : [WORKLOAD]);
  }
});

test('20 concurrent pods share one nftables transaction, before which no port comes up', async (t) => {
  const events: string[] = [];
  const host = withFakeNftables(testEnv(), {
    changeElements: (_, { added }) => {
      events.push(`block ${added.filter(({ set }) => set === 'closed').length} ports`);
    },
  });
  const reconciler = createTableReconciler(host);
  t.after(() => reconciler.stop());
  const context = hostNetworkContext(host, { portSecurity: true, expectNpc: true });
  const portSecurity = new PortSecurity(context, { reconciler, facts: new HostFacts() }, () => {});
  await portSecurity.setUp(async () => []);
  const links = new Map<NetnsHandle, LinkState>();
  const ip = {
    link: (netns: NetnsHandle) => links.get(netns) ?? null,
    addVethPair: ({ netns }: { netns: NetnsHandle }) => {
      const created = veth({ index: netns.inode, mac: `02:00:00:00:00:${netns.inode}` });
      links.set(netns, created);
      return created;
    },
    change: () => void events.push('port up'),
  };
  const connector = new WorkloadConnector(
    'weave',
    fake<WorkloadConnectorDeps>({ ...host, ip, portSecurity, offloadGuard: { attach: () => {} } }),
  );
  const plan = { interfaceName: 'eth0', addresses: [], routes: [], guardsMulticast: false };
  const settings = { mac: null, mtu: null, hairpin: false };
  const pods = Array.from({ length: 20 }, (_, n) => ({
    netns: handle(10 + n),
    alias: `cni:weave:c${n}:eth0`,
    pod: `uid-${n}`,
  }));
  await Promise.all(pods.map((pod) => connector.attach({ ...plan, ...settings, ...pod })));
  assert.deepEqual(events, ['block 20 ports', ...pods.map(() => 'port up')]);
});
