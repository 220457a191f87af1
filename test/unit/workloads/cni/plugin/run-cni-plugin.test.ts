/**
 * Tests the CNI plugin binary: input validation, IPAM delegation, and behaviour when the router is
 * down.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { CniError, type CniReply, type CniRequest } from '../../../../../lib/api/cni-endpoint.ts';
import {
  CNI_ROUTER_RESTART_WAIT_MS,
  CNI_ROUTER_WAIT_MS,
} from '../../../../../lib/api/transport.ts';
import {
  type CniPluginDeps,
  runCniPlugin,
} from '../../../../../workloads/cni/plugin/run-cni-plugin.ts';
import { fc } from '../../../../support/fast-check.ts';

const ENV = {
  CNI_COMMAND: 'ADD',
  CNI_CONTAINERID: 'pod1',
  CNI_NETNS: '/run/netns/pod1',
  CNI_IFNAME: 'eth0',
};

interface Given {
  readonly env?: Readonly<Record<string, string>>;
  readonly config?: unknown;
  readonly stdin?: string;
  /** The router's reply, or null if the router is down. */
  readonly reply?: CniReply | null;
  /** The replies that precede `reply`. */
  readonly earlier?: readonly (CniReply | null)[];
  readonly isNodeSetUp?: boolean;
}

async function call({
  env = {},
  config = { name: 'net' },
  stdin,
  reply = null,
  earlier = [],
  isNodeSetUp = false,
}: Given) {
  let waitedMs = 0;
  const asked: CniRequest[] = [];
  const left: string[] = [];
  const delegated: string[] = [];
  const deps: CniPluginDeps = {
    env: { ...ENV, ...env },
    readStdin: async () => stdin ?? JSON.stringify(config),
    sendToRouter: async (request) => {
      asked.push(request);
      return asked.length > earlier.length ? reply : (earlier[asked.length - 1] ?? null);
    },
    isNodeSetUp: () => isNodeSetUp,
    nowMs: () => waitedMs,
    sleep: async (ms) => {
      waitedMs += ms;
    },
    spoolRequest: async (key) => void left.push(key),
    runDelegatedPlugin: async (type, command) => {
      delegated.push(`${command} ${type}`);
      return command === 'ADD' ? '{"ips":[{"address":"10.1.1.1/24"}]}' : '';
    },
  };
  const { stdout, exitCode } = await runCniPlugin('weave-net', deps);
  const output = stdout === '' ? null : (JSON.parse(stdout) as Record<string, unknown>);
  return { asked, left, delegated, output, exitCode, waitedMs };
}

test('the CNI plugin answers VERSION without a router, even with empty input', async () => {
  for (const stdin of ['', '{"cniVersion":"0.4.0"}']) {
    const { output, asked, exitCode } = await call({ env: { CNI_COMMAND: 'VERSION' }, stdin });
    assert.equal(exitCode, 0);
    assert.deepEqual(asked, []);
    const supported = output?.['supportedVersions'] as string[] | undefined;
    assert.equal(supported?.at(-1), '1.1.0');
  }
});

test('when the router is down, the CNI plugin queues DEL requests and fails all other commands', async () => {
  const deleted = await call({ env: { CNI_COMMAND: 'DEL' } });
  assert.deepEqual([deleted.exitCode, deleted.left], [0, ['cni:net:pod1:eth0']]);
  for (const [command, code] of [
    ['ADD', 11],
    ['CHECK', 11],
    ['STATUS', 50],
    ['GC', 11],
  ] as const) {
    const { output, exitCode, left } = await call({ env: { CNI_COMMAND: command } });
    assert.deepEqual([exitCode, output?.['code'], left], [1, code, []], command);
    assert.match(String(output?.['details']), /check its log/);
  }
});

test('an ADD for a Kubernetes pod waits for a limited time until the router is available', async () => {
  const env = { CNI_ARGS: 'K8S_POD_NAME=web;K8S_POD_UID=1' };
  const busy = { error: { code: 11, msg: 'not set up', details: 'no policies' } };
  const late = await call({ env, earlier: [null, busy], reply: { result: { done: true } } });
  assert.deepEqual([late.exitCode, late.output], [0, { done: true }]);
  const never = await call({ env, reply: busy });
  assert.deepEqual(
    [never.waitedMs, never.output?.['details']],
    [CNI_ROUTER_WAIT_MS, 'no policies'],
  );
  const immediate: Given[] = [
    { env, reply: { error: { code: 7, msg: 'invalid', details: '' } } },
    { env: { ...env, CNI_COMMAND: 'DEL' } },
    // Podman names the container but sets no UID.
    { env: { CNI_ARGS: 'K8S_POD_NAME=web' } },
  ];
  for (const given of immediate) assert.equal((await call(given)).waitedMs, 0);
});

test('an ADD waits long for a stopped router only until the node has been set up after a reboot', async () => {
  const env = { CNI_ARGS: 'K8S_POD_NAME=web;K8S_POD_UID=1' };
  assert.equal((await call({ env })).waitedMs, CNI_ROUTER_WAIT_MS);
  const stopped = await call({ env, isNodeSetUp: true });
  assert.deepEqual([stopped.waitedMs, stopped.output?.['code']], [CNI_ROUTER_RESTART_WAIT_MS, 11]);
  // A router that responds already has its room on the node, so it is worth waiting for.
  const busy = { error: { code: 11, msg: 'busy', details: '' } };
  const earlier = [...Array.from({ length: 20 }, () => busy), null];
  const restarted = await call({ env, isNodeSetUp: true, earlier, reply: { result: {} } });
  assert.equal(restarted.exitCode, 0);
});

test('if its request to the router fails, the CNI plugin releases the address that a third-party IPAM plugin allocated', async () => {
  const config = { name: 'net', ipam: { type: 'host-local' } };
  const good = await call({ config, reply: { result: { done: true } } });
  assert.deepEqual(good.delegated, ['ADD host-local']);
  assert.deepEqual(good.asked[0]?.ipamResult, { ips: [{ address: '10.1.1.1/24' }] });
  const bad = await call({ config });
  assert.deepEqual(bad.delegated, ['ADD host-local', 'DEL host-local']);
  assert.equal(bad.output?.['code'], 11);
  const own = await call({ config: { name: 'net', ipam: { type: 'weave-ipam' } } });
  assert.deepEqual(own.delegated, []);
});

test('the CNI plugin prints router errors in the format of the CNI specification', async () => {
  const error = { code: 101, msg: 'it is not there', details: 'delete the pod' };
  const { output, exitCode } = await call({
    config: { name: 'net', cniVersion: '1.0.0' },
    reply: { error },
  });
  assert.deepEqual([exitCode, output], [1, { cniVersion: '1.0.0', ...error }]);
});

test('the CNI plugin returns a result or a CNI error for any input and environment', async () => {
  const words = fc.oneof(fc.string(), fc.constantFrom('ADD', 'DEL', 'CHECK', 'GC', 'STATUS'));
  await fc.assert(
    fc.property(words, fc.string(), fc.string(), fc.json(), async (command, id, name, stdin) => {
      const env = { CNI_COMMAND: command, CNI_CONTAINERID: id, CNI_IFNAME: name };
      const { exitCode, output, asked } = await call({ env, stdin });
      assert.ok(exitCode === 0 || typeof output?.['code'] === 'number');
      for (const request of asked) assert.doesNotMatch(request.ifName, /\//);
    }),
  );
  assert.equal(new CniError(4, 'x').details, '');
});

test('during GC, a third-party IPAM plugin releases addresses only after the router has removed the interfaces', async () => {
  const given = {
    env: { CNI_COMMAND: 'GC' },
    config: { name: 'net', ipam: { type: 'host-local' } },
  };
  assert.deepEqual((await call(given)).delegated, []);
  assert.deepEqual((await call({ ...given, reply: { result: null } })).delegated, [
    'GC host-local',
  ]);
});
