/** Tests the order of the node setup steps and the handling of failed steps. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { RunContext } from '../../../../../features/kubernetes/node/context.ts';
import type { NodeFileManager } from '../../../../../features/kubernetes/node/node-file-manager.ts';
import { setUpNode } from '../../../../../features/kubernetes/node/set-up-node.ts';
import { findServiceRangeOverlap } from '../../../../../features/kubernetes/node/startup-checks.ts';
import { CNI_NOT_IN_USE } from '../../../../../features/kubernetes/problems.ts';
import { HostFacts } from '../../../../../host/facts.ts';
import { WeaveError } from '../../../../../lib/core/errors.ts';
import { parseCidr, parseIp } from '../../../../../lib/core/ip.ts';
import { fake } from '../../../../support/context.ts';
import { testEnv } from '../../../../support/env.ts';

const OPTIONS = { nodeName: 'node-a', exposeCidr: null };

/** A fake node whose setup steps each fail a configurable number of times. */
class FakeNode {
  readonly calls: string[] = [];
  readonly waits: number[] = [];
  readonly logged: string[] = [];
  readonly failures: Map<string, number>;
  hasBooted = true;
  hasSilentPeer = (): boolean => false;

  constructor(failures: Record<string, number> = {}) {
    this.failures = new Map(Object.entries(failures));
  }

  setUp(onWait = (_text: string): void => {}) {
    const note = (text: string, fields = {}) => {
      this.logged.push(`${text} ${JSON.stringify(fields)}`);
    };
    const checkReadiness = async (awaitsPeers = true) => ({
      ok: !this.#fails('ready') && !(awaitsPeers && this.hasSilentPeer()),
      text: 'parts are starting',
    });
    const context = fake<RunContext>({
      kubernetes: OPTIONS,
      signal: new AbortController().signal,
      reporter: { health: { checkReadiness } },
      attachments: {
        expose: async () => {
          this.#step('expose');
          return { addresses: ['10.32.0.1/12'] };
        },
      },
      founding: { join: () => (this.#fails('join') ? 'no node has the network' : null) },
      env: testEnv(),
      host: { facts: new HostFacts(), settleFirewall: async () => this.#step('routes') },
      hostDeps: { ip: { links: () => [] }, netns: {} },
      membership: {
        nodes: { states: new Map() },
        ownNode: () => undefined,
        notListedReason: () => (this.#fails('listed') ? 'it was not written yet' : null),
        nameConflict: () =>
          this.#fails('nameConflict') ? 'another node has this peer name' : null,
        markNetworkAvailable: async (address) => this.#step(`condition ${address}`),
      },
    });
    const files = fake<NodeFileManager>({
      isAwaitingSetup: () => this.hasBooted,
      installPlugin: async () => this.#step('plugin'),
      writeConflist: async () => {
        this.#step('conflist');
        return true;
      },
      precedenceProblem: async () =>
        this.#fails('precedenceProblem')
          ? CNI_NOT_IN_USE.create('pods', 'another plugin comes first')
          : null,
    });
    const findIsolation = () => (this.#fails('reachable') ? 'it is cut off' : null);
    return setUpNode(context, files, findIsolation, {
      onWait,
      log: { error: note, warn: note, info: note, debug: note },
      sleep: async (ms) => {
        this.waits.push(ms);
      },
    });
  }

  #fails(step: string): boolean {
    const left = this.failures.get(step) ?? 0;
    this.failures.set(step, left - 1);
    this.calls.push(left > 0 ? `${step} failed` : step);
    return left > 0;
  }

  #step(step: string): void {
    if (this.#fails(step)) throw new WeaveError('step-failed', `${step} does not work`);
  }
}

test("node setup runs its steps in order and updates the node's network condition last", async () => {
  const node = new FakeNode();
  await node.setUp();
  const order =
    'ready,listed,nameConflict,join,expose,routes,reachable,plugin,conflist,precedenceProblem,condition 10.32.0.1';
  assert.equal(node.calls.join(), order);
  assert.deepEqual(node.waits, []);
});

test('node setup installs nothing before the router is ready', async () => {
  const node = new FakeNode({ ready: 3 });
  await node.setUp();
  const failed = ['ready failed', 'ready failed', 'ready failed'];
  const ready = [...failed, 'ready', 'listed', 'nameConflict', 'join', 'expose'];
  assert.deepEqual(node.calls.slice(0, 9), [...ready, 'routes']);
  // Each reason is logged once, not on every poll.
  assert.equal(node.logged.filter((line) => line.includes('parts are starting')).length, 1);
});

test('node setup retries a failed API server request with exponential backoff', async () => {
  const node = new FakeNode({ 'condition 10.32.0.1': 12 });
  await node.setUp();
  assert.equal(node.calls.at(-1), 'condition 10.32.0.1');
  assert.deepEqual(node.waits.slice(0, 3), [250, 500, 1000]);
  assert.equal(Math.max(...node.waits), 5_000);
  assert.equal(node.calls.filter((call) => call === 'conflist').length, 1);
  assert.equal(node.logged.filter((line) => line.includes('step-failed')).length, 1);
});

test('node setup names each step that it waits for, except for the router', async () => {
  const node = new FakeNode({ ready: 1, nameConflict: 1, plugin: 1 });
  const waits: string[] = [];
  await node.setUp((text) => void waits.push(text));
  assert.deepEqual(waits.slice(0, 5), [
    'waiting until this node has a unique peer name: another node has this peer name',
    'trying to assign an address to the bridge',
    'trying to install the routes to the other nodes',
    'trying to install the CNI plugin',
    'failed to install the CNI plugin: plugin does not work',
  ]);
});

test('a cut-off node installs nothing after a boot, but a restarted router does not wait', async () => {
  const booted = new FakeNode({ reachable: 1000 });
  const waits: string[] = [];
  await booted.setUp((text) => void waits.push(text));
  assert.equal(booted.calls.indexOf('plugin'), 1007);
  assert.ok(waits.includes('waiting until pods here would be reachable: it is cut off'));
  const restarted = new FakeNode({ reachable: 1000 });
  restarted.hasBooted = false;
  await restarted.setUp();
  assert.deepEqual(restarted.waits, []);
});

test('a silent peer delays a boot by 15 s at most, but keeps a replacement router unready', async () => {
  for (const [hasBooted, expectedMs] of [
    [true, 15_000],
    [false, 500_000],
  ] as const) {
    const node = new FakeNode();
    node.hasBooted = hasBooted;
    node.hasSilentPeer = () => node.waits.length < 1000;
    await node.setUp();
    assert.equal(
      node.waits.reduce((sum, ms) => sum + ms, 0),
      expectedMs,
    );
  }
});

test('node setup pauses while another node has the same peer name', async () => {
  const node = new FakeNode({ nameConflict: 1000 });
  await node.setUp();
  assert.equal(node.calls.slice(0, node.calls.indexOf('expose')).length, 1004);
  assert.match(node.logged.join('\n'), /another node has this peer name/);
});

test('node setup continues after about 30 seconds if the peer list cannot be written', async () => {
  const node = new FakeNode({ listed: 1000 });
  await node.setUp();
  assert.equal(node.calls.at(-1), 'condition 10.32.0.1');
  const waitedMs = node.waits.reduce((sum, ms) => sum + ms, 0);
  assert.ok(waitedMs > 20_000 && waitedMs < 40_000, `${waitedMs}`);
});

test('node setup detects a Service IP that falls inside the pod address range', () => {
  const fault = (service: string | undefined, network: string, own = '192.0.2.1') => {
    const ipv6Range = parseCidr('fd00:10::/48');
    const ipam = { defaultSubnet: parseCidr(network), ipv6Range, allowOverlap: false };
    return findServiceRangeOverlap(service, ipam, [parseIp(own)]);
  };
  // k3s with the default range instead of the documented one.
  assert.match(fault('10.43.0.1', '10.32.0.0/12') ?? '', /10\.43\.0\.1.* 10\.32\.0\.0\/12; set /);
  assert.equal(fault('10.43.0.1', '10.42.0.0/16'), null);
  const ipv6 = fault('fd00:10::a2b:1', '10.32.0.0/12') ?? '';
  assert.match(ipv6, /fd00:10::a2b:1.* fd00:10::a20:0\/108; set IPALLOC_RANGE6 /);
  assert.equal(fault('fd00:10::5:0:1', '10.32.0.0/12'), null, 'pods use a part of the range');
  assert.equal(fault('10.43.0.1', '10.32.0.0/12', '10.43.0.1'), null, 'the node answers');
  for (const other of ['10.96.0.1', 'fd00::1', 'api.test', undefined]) {
    assert.equal(fault(other, '10.32.0.0/12'), null);
  }
  assert.equal(findServiceRangeOverlap('10.43.0.1', null, []), null, 'IPAM is disabled');
});
