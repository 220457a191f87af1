/** Tests that the router's peers and the network's members follow the cluster's nodes. */

import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import {
  type Annotations,
  addPeerToClusterRecord,
  decodeClusterRecord,
  encodeClusterRecord,
} from '../../../../../features/kubernetes/node/cluster-record.ts';
import { watchCheck } from '../../../../../features/kubernetes/node/context.ts';
import { ClusterMembershipController } from '../../../../../features/kubernetes/node/membership-controller.ts';
import { systemClock } from '../../../../../lib/core/clock.ts';
import { HealthTracker } from '../../../../../lib/core/health-tracker.ts';
import { parseIp } from '../../../../../lib/core/ip.ts';
import { silentLogger } from '../../../../../lib/core/log.ts';
import { fake } from '../../../../support/context.ts';

test('a restarted router is given the nodes that were added since the pod started', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const deps = {
    api: { readRecord: () => new Promise<never>(() => {}) },
    env: {
      clock: systemClock,
      random: { float: () => 0 },
      log: silentLogger,
    },
  };
  const kubernetes = { nodeName: 'a', connectsToNodes: true };
  const controller = new ClusterMembershipController(fake({ ...deps, kubernetes, otherPeers: [] }));
  const sink = controller.watchedResources[0]?.sink;
  sink?.replaceAll([{ metadata: { name: 'a' } }]);
  assert.deepEqual(await controller.peers(0), []);
  const addresses = [{ type: 'InternalIP', address: '192.0.2.2' }];
  sink?.set({ metadata: { name: 'b' }, status: { addresses } });
  for (const peer of ['7a:00:00:00:00:01', '7a:00:00:00:00:02']) {
    const dialled: string[] = [];
    const connect = async (peers: readonly string[]): Promise<string[]> => {
      dialled.push(...peers);
      return [];
    };
    controller.join(
      peer,
      { connect, handleRecord: async () => {}, removePeer: async () => ({ addresses: 0 }) },
      null,
    );
    t.mock.timers.tick(5_000);
    await new Promise(setImmediate);
    controller.leave();
    assert.deepEqual(dialled, ['192.0.2.2'], peer);
  }
});

test("the API server's address is dialled once it can be read, and is then not requested again", async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const replies = [new Error('refused'), [], ['203.0.113.1']];
  const apiServerAddresses = async () => {
    const reply = replies.shift() ?? ['203.0.113.99'];
    if (reply instanceof Error) throw reply;
    return reply.map((ip) => parseIp(ip));
  };
  const deps = {
    api: { readRecord: () => new Promise<never>(() => {}), apiServerAddresses },
    env: { clock: systemClock, random: { float: () => 0 }, log: silentLogger },
  };
  const kubernetes = { nodeName: 'home', connectsToNodes: true };
  const controller = new ClusterMembershipController(fake({ ...deps, kubernetes, otherPeers: [] }));
  const labels = { 'node-role.kubernetes.io/control-plane': '' };
  const addresses = [{ type: 'InternalIP', address: '10.0.0.4' }];
  const sink = controller.watchedResources[0]?.sink;
  sink?.replaceAll([{ metadata: { name: 'cloud', labels }, status: { addresses } }]);
  assert.deepEqual(await controller.peers(1_000), ['10.0.0.4']);
  const dialled: (readonly string[])[] = [];
  const connect = async (peers: readonly string[]) => dialled.push(peers);
  controller.join(
    A,
    { connect, handleRecord: async () => {}, removePeer: async () => ({ addresses: 0 }) },
    null,
  );
  for (let round = 0; round < 4; round++) {
    t.mock.timers.tick(10_000);
    await new Promise(setImmediate);
    if (round === 2) sink?.set({ metadata: { name: 'new' } });
  }
  controller.leave();
  assert.deepEqual(dialled, [['203.0.113.1']]);
});

const A = '7a:00:00:00:00:0a';
const B = '7a:00:00:00:00:0b';
const OWN_ADDRESS = '192.0.2.1';

/** Runs the controller of node a, in a cluster with the nodes a and b. */
async function startController(t: TestContext) {
  t.mock.timers.enable({ apis: ['setTimeout', 'Date'] });
  const clock = { nowMs: () => Date.now(), wallMs: () => Date.now() };
  const health = new HealthTracker({ clock, log: silentLogger });
  const uids = new Map<string, string>();
  let annotations: Annotations = {};
  const stored = () => ({ annotations, resourceVersion: '1', uid: 'uid' });
  const failing = new Set<string>();
  const call = <T>(name: string, result: T): T => {
    if (failing.has(name)) throw new Error(`${name} failed`);
    return result;
  };
  const api = {
    readRecord: async () => stored(),
    peekRecord: async () => call('peekRecord', annotations),
    writeRecord: async (written: Annotations) => {
      annotations = written;
      return stored();
    },
    nodeUid: async (name: string) => call('nodeUid', uids.get(name) ?? null),
  };
  const controller = new ClusterMembershipController(
    fake({
      kubernetes: { nodeName: 'a', connectsToNodes: false },
      api,
      onListed: () => {},
      localAddresses: () => [parseIp(OWN_ADDRESS)],
      env: { clock, random: { float: () => 0 }, log: silentLogger },
    }),
  );
  const sink = controller.watchedResources[0]?.sink;
  const isMember = () => true;
  const removed: string[] = [];
  health.watch(() => controller.findReplacementProblem());
  const removeDeletedNodes = watchCheck(health, 'remove deleted nodes', () =>
    controller.removeDeletedNodes(
      isMember,
      async (peers) => void removed.push(...call('rotate', peers)),
    ),
  );
  const rig = {
    controller,
    failing,
    removed,
    problems: () => health.list().map(({ code }) => code),
    ownEntry: () => decodeClusterRecord(annotations).peers.find(({ peer }) => peer === A),
    setNode(name: string, uid: string, ...ips: string[]): void {
      uids.set(name, uid);
      const addresses = ips.map((address) => ({ type: 'InternalIP', address }));
      const conditions = [{ type: 'Ready', status: 'True' }];
      sink?.set({ metadata: { name, uid }, status: { addresses, conditions } });
    },
    register(peer: string, node: string, nodeUid: string): void {
      const record = addPeerToClusterRecord(decodeClusterRecord(annotations), {
        peer,
        node,
        nodeUid,
      });
      annotations = encodeClusterRecord(annotations, record);
    },
    async run(seconds: number): Promise<void> {
      for (let second = 0; second < seconds; second += 10) {
        t.mock.timers.tick(10_000);
        await new Promise(setImmediate);
        controller.checkOwnNode();
        await removeDeletedNodes();
      }
    },
  };
  sink?.replaceAll([]);
  rig.setNode('a', 'a1', OWN_ADDRESS);
  rig.setNode('b', 'b1', '192.0.2.2');
  rig.register(B, 'b', 'b1');
  controller.join(
    A,
    {
      connect: async () => {},
      handleRecord: async () => {},
      removePeer: async () => ({ addresses: 0 }),
    },
    isMember,
  );
  t.after(() => controller.leave());
  await rig.run(10);
  return rig;
}

test("a router does not adopt another machine's Node, and reports a fault", async (t) => {
  const rig = await startController(t);
  for (const ips of [[], ['192.0.2.9']]) {
    rig.setNode('a', 'a2', ...ips);
    await rig.run(20);
    assert.equal(rig.controller.ownNode(), undefined);
    assert.equal(rig.ownEntry()?.nodeUid, 'a1');
    assert.deepEqual(rig.problems(), ips.length === 0 ? [] : ['node-replaced']);
  }
  rig.setNode('a', 'a3', OWN_ADDRESS);
  await rig.run(20);
  assert.equal(rig.controller.ownNode()?.uid, 'a3');
  assert.equal(rig.ownEntry()?.nodeUid, 'a3');
  assert.deepEqual(rig.problems(), []);
});

test('a router gives its Node up to a new machine, even if the Node shows its own address', async (t) => {
  const rig = await startController(t);
  rig.register('7a:00:00:00:00:0c', 'a', 'a2');
  for (const ip of [OWN_ADDRESS, '192.0.2.9', OWN_ADDRESS]) {
    rig.setNode('a', 'a2', ip);
    if (rig.problems().length > 0) assert.equal(rig.controller.ownNode(), undefined);
    await rig.run(20);
    assert.deepEqual(rig.problems(), ['node-replaced']);
  }
});

test('a machine that registers again after the record was last read is not removed', async (t) => {
  const rig = await startController(t);
  rig.setNode('b', 'b2', '192.0.2.2');
  await rig.run(20);
  rig.register(B, 'b', 'b2');
  await rig.run(100);
  assert.deepEqual(rig.removed, []);
  rig.setNode('b', 'b3', '192.0.2.9');
  await rig.run(80);
  assert.deepEqual(rig.removed, [B]);
});

for (const name of ['peekRecord', 'nodeUid', 'rotate']) {
  test(`a deleted node is reported while ${name} fails, by a node that could remove it`, async (t) => {
    const rig = await startController(t);
    rig.failing.add(name);
    rig.setNode('b', 'b2', '192.0.2.9');
    await rig.run(80);
    assert.deepEqual(rig.problems(), ['deleted-nodes-admitted']);
    rig.setNode('a', 'a2');
    await rig.run(10);
    assert.deepEqual(rig.problems(), []);
    rig.setNode('a', 'a1', OWN_ADDRESS);
    rig.failing.clear();
    await rig.run(20);
    assert.deepEqual([rig.problems(), rig.removed], [[], [B]]);
  });
}
