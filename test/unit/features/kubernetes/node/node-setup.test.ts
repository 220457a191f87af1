/** Tests that node setup ends with its router, and is reported while it is stuck. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as settle } from 'node:timers/promises';
import type { RunContext } from '../../../../../features/kubernetes/node/context.ts';
import { NodeSetup } from '../../../../../features/kubernetes/node/set-up-node.ts';
import type { SecondNetworkController } from '../../../../../features/kubernetes/second-network/second-network-controller.ts';
import { Ipv6ForwardingChecker } from '../../../../../host/routes/host-route-manager.ts';
import { type Family, parseCidr } from '../../../../../lib/core/ip.ts';
import { fake } from '../../../../support/context.ts';
import { testEnv } from '../../../../support/env.ts';
import { problemLines } from '../../../../support/problems.ts';
import { waitFor } from '../../../../support/wait.ts';

const succeed = async () => null;
const HOST = {
  conflistProblems: succeed,
  hostPorts: { run: succeed },
  isAwaitingSetup: () => false,
  installForMultus: succeed,
  installPlugin: succeed,
  writeConflist: succeed,
  precedenceProblem: succeed,
};

/** Starts a setup, which waits for the container runtime until `resolveHost` is called. */
async function startSetup(
  isSecondNetwork: boolean,
  env = testEnv(),
  families: readonly Family[] = [4],
  sysctls: Readonly<Record<string, string>> = {},
) {
  const started: string[] = [];
  let resolveHost = (_host: object): void => {};
  const every = (_intervalMs: number, name: string) => {
    started.push(name);
    return () => {};
  };
  const aborter = new AbortController();
  const hostDeps = {
    sysctl: { read: (_netns: unknown, key: string) => sysctls[key] ?? '1' },
    ip: { routes: () => [{ destination: parseCidr('::/0'), device: 'eth0' }], links: () => [] },
    netns: {},
  };
  const follow = (name: string) => {
    started.push(name);
    return { catchUp: () => {} };
  };
  const context = fake<RunContext>({
    signal: aborter.signal,
    cni: { counters: () => ({}) },
    nodeFiles: new Promise<object>((resolve) => {
      resolveHost = resolve;
    }),
    kubernetes: { nodeName: 'node1', exposeCidr: null },
    founding: { join: () => null },
    membership: {
      nodes: { states: null },
      notListedReason: () => null,
      nameConflict: () => null,
      ownNode: () => ({ families }),
      markNetworkAvailable: async () => {},
    },
    config: { ipam: null },
    hostDeps,
    host: {
      ipv6Forwarding: new Ipv6ForwardingChecker(fake(hostDeps)),
      exposures: () => [],
      settleFirewall: async () => {},
    },
    client: {},
    readinessFile: { write: (reason: string | null) => void started.push(reason ?? 'ready') },
    env: { ...env, scheduler: { every, follow } },
    reporter: {
      health: {
        checkReadiness: async () => ({ ok: true }),
        checkLocalReadiness: () => ({ ok: true }),
      },
    },
    attachments: {
      exposures: async () => [],
      expose: async () => ({ changed: true, addresses: ['10.32.0.1/12'] }),
    },
  });
  const setup = new NodeSetup(context);
  const second = fake<SecondNetworkController>({ begin: () => void started.push('attach pods') });
  void setup.run(fake({}), isSecondNetwork ? second : null);
  await settle();
  started.length = 0;
  return { setup, aborter, started, resolveHost };
}

/** Lists what a setup starts after its wait for the container runtime. */
async function listLateTasks(isSecondNetwork: boolean, isStopped: boolean): Promise<string[]> {
  const { aborter, started, resolveHost } = await startSetup(isSecondNetwork);
  if (isStopped) aborter.abort();
  resolveHost(HOST);
  await settle();
  return started;
}

test('a setup that is stuck is a problem, with the reason that a waiting pod is given', async (t) => {
  let nowMs = 0;
  const env = testEnv({ clock: { nowMs: () => nowMs, wallMs: () => nowMs } });
  const { setup, aborter, started, resolveHost } = await startSetup(false, env);
  t.after(() => aborter.abort());
  const problems = (): string => problemLines(env.health).join();
  assert.equal(problems(), '', 'a normal start takes a moment');
  nowMs = 10_000;
  assert.match(problems(), /waiting for the container runtime/);
  let isDiskFull = true;
  const installPlugin = async (): Promise<void> => {
    if (isDiskFull) throw new Error('the disk is full');
  };
  resolveHost({ ...HOST, installPlugin });
  await settle();
  const reason = 'failed to install the CNI plugin: the disk is full';
  assert.ok(problems().startsWith(`node setup has not finished: ${reason}; `), problems());
  assert.equal(await setup.delayReason(), reason);
  isDiskFull = false;
  await waitFor('the setup', 20_000, () => started.includes('ready'));
  assert.doesNotMatch(problems(), /node setup/);
});

for (const isSecondNetwork of [false, true]) {
  test(`the setup of a ${isSecondNetwork ? 'second' : 'primary'} network starts nothing after the router has stopped`, async () => {
    assert.equal((await listLateTasks(isSecondNetwork, false)).at(-1), 'ready');
    assert.deepEqual(await listLateTasks(isSecondNetwork, true), []);
  });
}

test("disabled forwarding is a fault in exactly the IP families of the node's pods", async () => {
  const sysctls = { 'net/ipv4/ip_forward': '0', 'net/ipv6/conf/all/forwarding': '0' };
  const ipv4 = 'net.ipv4.ip_forward=1';
  // Without accept_ra=2, the node would lose a default route that a router has advertised.
  const ipv6 = 'net/ipv6/conf/eth0/accept_ra=2 net/ipv6/conf/all/forwarding=1';
  for (const [families, disabled, expected] of [
    [[4], sysctls, ipv4],
    [[6], sysctls, ipv6],
    [[4, 6], sysctls, `${ipv6} ${ipv4}`],
    [[4, 6], {}, undefined],
  ] as const) {
    const env = testEnv();
    const { aborter } = await startSetup(false, env, families, disabled);
    assert.equal(/sysctl -w (.*) \| tee/.exec(problemLines(env.health).join())?.[1], expected);
    aborter.abort();
  }
});
