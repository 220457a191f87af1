/** Tests the periodic checks that repair a node after other software has changed it. */

import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { type RunContext, watchCheck } from '../../../../../features/kubernetes/node/context.ts';
import type { NodeFileManager } from '../../../../../features/kubernetes/node/node-file-manager.ts';
import type { NodeState } from '../../../../../features/kubernetes/node/node-list.ts';
import {
  NodeMaintenance,
  recreateDetachedPods,
} from '../../../../../features/kubernetes/node/node-maintenance.ts';
import { CNI_CONFIG_EDITED, CNI_NOT_IN_USE } from '../../../../../features/kubernetes/problems.ts';
import { CriClient } from '../../../../../features/kubernetes/runtime/cri-client.ts';
import { parseIp, toHostCidr } from '../../../../../lib/core/ip.ts';
import { silentLogger } from '../../../../../lib/core/log.ts';
import type { Problem } from '../../../../../lib/core/problem.ts';
import { fake } from '../../../../support/context.ts';
import { newHealth } from '../../../../support/env.ts';
import { problemLines } from '../../../../support/problems.ts';

const FORMER = '10.40.0.0/12';
const NOW = '10.50.0.1/16';
const NODE_IP = parseIp('192.0.2.1');
const HEALTHY: NodeState = {
  uid: 'uid-1',
  families: [4],
  isReady: true,
  bootId: '',
  isIsolated: null,
  networkUnavailableReason: null,
  runtimeError: null,
  internalIps: [NODE_IP],
  externalIps: [parseIp('203.0.113.1')],
  announcedIps: [NODE_IP],
  bridgeAddress: '10.50.0.1',
  podCidrs: [],
  isSetUp: true,
};

class FakeNode {
  damagedFiles: string[] = [];
  restored = 0;
  isReadOnly = false;
  precedenceProblem: Problem | null = null;
  invalid: string | null = null;
  conflistProblems: Problem | null = null;
  noted: readonly string[] = [NOW];
  onBridge = [NOW];
  isReady = true;
  workloads: readonly string[] = [];
  readonly hidden: string[] = [];
  object: NodeState | undefined = HEALTHY;
  isTokenStale = false;
  readonly announced: string[] = [];
  readonly board = newHealth();
  readonly deps;
  readonly #checks: readonly (() => Promise<void>)[];

  constructor() {
    this.deps = {
      files: fake<NodeFileManager>({
        damagedFiles: async () => this.damagedFiles,
        restoreFiles: async () => {
          if (this.isReadOnly) throw new Error('EROFS');
          this.restored += 1;
          this.damagedFiles = [];
        },
        precedenceProblem: async () => this.precedenceProblem,
        invalidConfig: async () => this.invalid,
        conflistProblems: async () => this.conflistProblems,
        bridgeAddresses: {
          load: () => this.noted,
          replace: async (addresses) => {
            if (this.isReadOnly) throw new Error('EROFS');
            this.noted = addresses;
          },
        },
      }),
      health: { checkReadiness: async () => ({ ok: this.isReady, text: 'no connection' }) },
      attachments: fake<RunContext['attachments']>({
        list: async () => [{ target: 'pod', cidrs: this.workloads }],
        exposures: async () => this.onBridge.map((cidr) => ({ cidr })),
        expose: async () => ({ addresses: this.onBridge }),
        hide: async (cidrs) => {
          this.hidden.push(...cidrs);
          return {};
        },
      }),
      membership: {
        ownNode: () => this.object,
        markNetworkAvailable: async (address: string, announcedIps: readonly string[]) => {
          if (this.isTokenStale) throw new Error('denied');
          this.announced.push(address);
          this.object = { ...HEALTHY, announcedIps: announcedIps.map(parseIp) };
        },
      },
    };
    const { files, health, attachments, membership } = this.deps;
    const { signal } = new AbortController();
    const context = fake<RunContext>({
      attachments,
      membership,
      hostDeps: { ip: { links: () => [{ addresses: [toHostCidr(NODE_IP)] }] }, netns: {} },
      reporter: { health },
      signal,
      env: { log: silentLogger },
    });
    const { checks } = new NodeMaintenance(context, files, [NOW]);
    this.#checks = Object.entries(checks).map(([name, run]) => watchCheck(this.board, name, run));
  }

  /** Runs every periodic check once and returns the current warnings. */
  async look(): Promise<string> {
    for (const check of this.#checks) await check();
    return problemLines(this.board).join();
  }
}

test('a node announces those of its addresses that are on an interface, once', async () => {
  const node = new FakeNode();
  node.object = { ...HEALTHY, announcedIps: [] };
  await node.look();
  await node.look();
  assert.deepEqual([node.announced.length, node.object.announcedIps], [1, [NODE_IP]]);
});

test('deleted CNI files are restored after the deletions have stopped', async () => {
  const node = new FakeNode();
  node.damagedFiles = ['weave-net'];
  assert.match(await node.look(), /CNI files have been deleted or changed: weave-net/);
  node.damagedFiles = ['weave-net', 'weave-ipam'];
  await node.look();
  assert.equal(node.restored, 0);
  assert.equal(await node.look(), '');
  assert.equal(node.restored, 1);
  node.isReadOnly = true;
  node.damagedFiles = ['weave-net'];
  await node.look();
  assert.match(await node.look(), /^failed to maintain the CNI files: EROFS;/);
});

const CAUSES: readonly Partial<FakeNode>[] = [
  { precedenceProblem: CNI_NOT_IN_USE.create('pods', 'cause: another plugin comes first') },
  { conflistProblems: CNI_CONFIG_EDITED.create('pods', 'cause: host ports are ignored') },
  { object: { ...HEALTHY, runtimeError: 'cause: cni plugin not initialized' } },
  { object: { ...HEALTHY, bridgeAddress: null }, isTokenStale: true },
];

test('each problem ends with its cause, whichever call keeps failing', async () => {
  const repaired = { precedenceProblem: null, conflistProblems: null, object: HEALTHY };
  for (const cause of CAUSES) {
    for (const part of ['files', 'health', 'attachments', 'membership'] as const) {
      for (const call of Object.keys(new FakeNode().deps[part])) {
        const node = Object.assign(new FakeNode(), cause);
        await node.look();
        assert.match(await node.look(), /cause: |denied/);
        const original = { ...node.deps[part] };
        Object.assign(node, repaired);
        Object.assign(node.deps[part], {
          [call]: call === 'ownNode' ? () => undefined : async () => assert.fail('broken'),
        });
        assert.doesNotMatch(await node.look(), /cause: |denied/, call);
        Object.assign(node.deps[part], original);
        assert.equal(await node.look(), '', call);
      }
    }
  }
});

test('when the container runtime reports that its network is not initialised, the warning suggests a fix', async () => {
  const node = new FakeNode();
  node.object = { ...HEALTHY, runtimeError: 'cni plugin not initialized' };
  assert.equal(await node.look(), '', 'the router may have just started');
  assert.match(await node.look(), /pods cannot start.*restart the runtime/);
  node.invalid = '05-old.conf';
  assert.match(await node.look(), /correct the invalid file 05-old\.conf/);
  node.object = HEALTHY;
  assert.equal(await node.look(), '');
});

test('clears the NetworkUnavailable condition once the router is ready', async () => {
  const node = new FakeNode();
  await node.look();
  assert.deepEqual(node.announced, []);
  node.object = { ...HEALTHY, networkUnavailableReason: 'NoRouteCreated' };
  node.isReady = false;
  await node.look();
  assert.deepEqual(node.announced, [], 'not cleared while the router is not ready');
  node.isReady = true;
  await node.look();
  assert.deepEqual(node.announced, ['10.50.0.1']);
  // The Node object was deleted and recreated.
  node.object = { ...HEALTHY, bridgeAddress: null };
  await node.look();
  assert.equal(node.announced.length, 2);
  node.object = undefined;
  await node.look();
  assert.equal(node.announced.length, 2);
});

test('shows a warning while a recreated Node cannot get its bridge address', async () => {
  const node = new FakeNode();
  node.object = { ...HEALTHY, bridgeAddress: null };
  node.isTokenStale = true;
  assert.match(await node.look(), /recognise this node's traffic: denied; .*delete this Weave/);
  node.isTokenStale = false;
  assert.equal(await node.look(), '');
});

test('an old bridge address is removed only after the last pod in its subnet is deleted', async () => {
  const node = new FakeNode();
  node.noted = [FORMER];
  node.onBridge = [FORMER, NOW];
  node.workloads = ['10.40.0.7/12', '10.50.0.2/16'];
  node.isReadOnly = true;
  await node.look();
  node.isReadOnly = false;
  await node.look();
  assert.deepEqual(node.noted, [NOW, FORMER]);
  assert.deepEqual(node.hidden, []);
  node.workloads = ['10.50.0.2/16'];
  await node.look();
  assert.deepEqual(node.hidden, [FORMER]);
  assert.deepEqual(node.noted, [NOW]);
});

test('the published address follows a renumbered bridge, even if the router is not ready', async () => {
  const node = new FakeNode();
  Object.assign(node, { onBridge: ['10.50.7.1/16'], workloads: ['10.50.7.2/16'], isReady: false });
  await node.look();
  assert.deepEqual([node.announced, node.noted], [['10.50.7.1'], node.onBridge]);
});

test('only a running pod without its interface is restarted', async (t) => {
  const proc = mkdtempSync(join(tmpdir(), 'proc-'));
  t.after(() => rmSync(proc, { recursive: true }));
  const cache = join(proc, '1/root/var/lib/cni/results');
  mkdirSync(cache, { recursive: true });
  mkdirSync(join(proc, '1/root/run/crio/crio.sock'), { recursive: true });
  symlinkSync('1', join(proc, 'self'));
  const list = { cniVersion: '1.0.0', name: 'weave', plugins: [{ type: 'weave-net' }] };
  const config = btoa(JSON.stringify(list));
  for (const containerId of ['detached', 'migrated', 'ended']) {
    const entry = { containerId, ifName: 'eth0', config, result: {} };
    writeFileSync(join(cache, containerId), JSON.stringify(entry));
  }
  const running = ['detached', 'migrated', 'foreign', 'uninstalled'].map((id) => ({ id }));
  const stopped: string[] = [];
  t.mock.method(CriClient.prototype, 'sandboxes', async () => running);
  t.mock.method(CriClient.prototype, 'sandboxNetns', async (id: string) => id);
  t.mock.method(CriClient.prototype, 'stopSandbox', async (id: string) => void stopped.push(id));
  const interfaceNames = (netns: string) =>
    ['migrated', 'foreign'].includes(netns) ? ['lo', 'eth0'] : ['lo'];
  const context = fake<RunContext>({
    cni: { connectedPods: () => [], interfaceNames },
    config: { procPath: proc },
    env: { log: silentLogger },
  });
  await recreateDetachedPods(context, true);
  assert.deepEqual(stopped.splice(0), ['detached', 'uninstalled']);
  await recreateDetachedPods(context, false);
  assert.deepEqual(stopped, ['detached']);
});
