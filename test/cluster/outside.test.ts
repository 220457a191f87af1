/**
 * Follows "Hosts outside the cluster" in docs/kubernetes.md, and then tests network
 * policies.
 *
 *   control plane ──┬─ node-1: pod a
 *                   ├─ node-2: pod b
 *                   └─ outside: a host that joins, with the workload "client"
 *
 * @suite explore
 * @tools busybox iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { Cluster, KUBECTL_INTERVAL_MS, manifestText } from '../support/cluster/cluster.ts';
import type { ClusterNode } from '../support/cluster/node.ts';
import { requirePrograms } from '../support/cluster/programs.ts';
import { readyPods, WEB_PORT, webPod, webService } from '../support/cluster/web.ts';
import { Host } from '../support/lab/host.ts';
import { Lab } from '../support/lab/lab.ts';
import { WholeHost } from '../support/lab/whole-host.ts';
import { requireTun } from '../support/requirements.ts';
import { projectRoot } from '../support/vectors.ts';
import { waitFor } from '../support/wait.ts';

const LIMIT_MS = 30_000;
const OUTSIDE = '198.51.100.50';
const NODE_PORT = 30_080;
/** The command prefixes that run a client on the outside host and in its workload. */
const ON_HOST = '';
const IN_WORKLOAD = 'ip netns exec client';

/** Returns the commands of each `sh` block in the guide's section. */
function readGuideCommands(): string[] {
  const guide = readFileSync(join(projectRoot, 'docs/kubernetes.md'), 'utf8');
  const section = guide.split(/^## /m).find((text) => text.startsWith('Hosts outside the cluster'));
  return [...(section ?? '').matchAll(/```sh\n(.*?)```/gs)].map(([, block = '']) => block.trim());
}

const allowOnly = (name: string, cidrs: readonly string[]): object => ({
  apiVersion: 'networking.k8s.io/v1',
  kind: 'NetworkPolicy',
  metadata: { name },
  spec: {
    podSelector: { matchExpressions: [{ key: 'app', operator: 'Exists' }] },
    ingress: [{ from: cidrs.map((cidr) => ({ ipBlock: { cidr } })) }],
  },
});

test('a host outside the cluster reaches pods, and Services through node ports', async (t) => {
  const programs = requirePrograms(t);
  if (programs === null || !requireTun(t)) return;
  const lab = new Lab();
  t.after(() => lab.close());
  await lab.withLogsOnFailure(t, async () => {
    const cluster = await Cluster.start(lab, programs, { nodes: 2 });
    const [first, second] = cluster.nodes as [ClusterNode, ClusterNode];
    await cluster.apply(manifestText('base/weave-net.yaml'));
    await cluster.waitRollout();
    const ports = [{ port: 80, targetPort: WEB_PORT, nodePort: NODE_PORT }];
    await cluster.apply([
      webPod('a', first),
      webPod('b', second),
      webService('b', { type: 'NodePort', ports }),
    ]);
    const pods = await readyPods(cluster, ['a', 'b']);
    const podAddress = (name: string): string => pods.get(name)?.status.podIP ?? '';

    const netns = cluster.addMachine('outside', OUTSIDE);
    const host = await WholeHost.boot(new Host(lab, 50, netns, [OUTSIDE]), {});
    lab.sysctl(netns, 'net/ipv4/ip_forward', '0');
    const expectOutput = (command: string, pattern: RegExp): Promise<string> =>
      waitFor(
        `${pattern} from: ${command}`,
        LIMIT_MS,
        async () => {
          const { output } = await host.type(command);
          assert.match(output, pattern);
          return output;
        },
        KUBECTL_INTERVAL_MS,
      );
    /** Returns a command that prints the responding pod and the client address, or "failed". */
    const request = (where: string, address: string, port = WEB_PORT): string =>
      `printf 'GET /cgi-bin/who HTTP/1.0\\r\\n\\r\\n' | ${where} busybox nc -w 2 ${address} ${port} | grep '^[ab] ' || echo failed`;
    const seenAs = (pod: string, client: string): RegExp => new RegExp(`^${pod} .*\\b${client}\\b`);
    /** Runs a step of the scenario. A failure ends the test, because later steps depend on it. */
    const step = async (title: string, run: () => Promise<void>): Promise<void> => {
      t.diagnostic(title);
      await run();
    };
    let hostAddress = '';
    let workloadAddress = '';

    await step('the documented commands join an external host to the cluster', async () => {
      const [createToken = ''] = readGuideCommands();
      const printed = await cluster.kubectlOk(...createToken.split(' ').slice(1));
      const command = printed.split('\n').find((line) => line.includes('weave join ')) ?? printed;
      const { code, output } = await host.type(command.trim());
      assert.equal(code, 0, output);
      const inet = /inet ([\d.]+)/;
      hostAddress = inet.exec(await expectOutput('ip -4 addr show weave', inet))?.[1] ?? '';
      workloadAddress = (await host.ok('ip netns add client && weave attach client')).trim();
    });

    await step(
      'an external host and its workload reach pods on both nodes without source NAT',
      async () => {
        for (const pod of ['a', 'b']) {
          await expectOutput(request(ON_HOST, podAddress(pod)), seenAs(pod, hostAddress));
          await expectOutput(request(IN_WORKLOAD, podAddress(pod)), seenAs(pod, workloadAddress));
        }
      },
    );

    await step("an external host reaches a Service through each node's node port", async () => {
      for (const { addresses } of [first, second])
        await expectOutput(request(ON_HOST, addresses[0] ?? '', NODE_PORT), /^b /);
    });

    await step(
      'a network policy matches a client outside the cluster by its real source address',
      async () => {
        await cluster.apply([allowOnly('clients', ['198.51.100.0/24', `${hostAddress}/32`])]);
        for (const pod of ['a', 'b']) {
          await expectOutput(request(IN_WORKLOAD, podAddress(pod)), /failed/);
          await expectOutput(request(ON_HOST, podAddress(pod)), seenAs(pod, hostAddress));
        }
      },
    );
  });
});
