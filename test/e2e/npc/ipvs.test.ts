/**
 * Tests policies with kube-proxy in IPVS mode. IPVS sends pod traffic as if the node had generated
 * it, so it passes the output hook instead of the forward hook. Few test kernels have IPVS, so the
 * test uses a transparent socket with a pod's source address, which takes the same path.
 *
 *   free, guest: unrestricted     shut: ingress denied     silent: egress denied
 *
 * @safety
 * @tools socat
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ClusterState } from '../../../features/kubernetes/network-policy/compiler/cluster-state.ts';
import { compileNodeRuleset } from '../../../features/kubernetes/network-policy/compiler/compiler.ts';
import {
  parsePod,
  parsePolicy,
} from '../../../features/kubernetes/network-policy/compiler/parse-objects.ts';
import { NFT_FIB_SUPPORT_TEST_SCRIPT } from '../../../features/kubernetes/network-policy/compiler/render-ruleset.ts';
import { Lab } from '../../support/lab/lab.ts';
import { PolicyBridges } from '../../support/policies/kernel/bridges.ts';
import { renderRuleset, renderRulesetChange } from '../../support/policies/render.ts';
import { requireNetns, requireTool } from '../../support/requirements.ts';
import { holdFor, waitFor } from '../../support/wait.ts';

const NODE_IP = '10.32.0.1';
const PODS = { free: '10.32.1.1', guest: '10.32.1.2', shut: '10.32.1.3', silent: '10.32.1.4' };
const LIMIT_MS = 20_000;
const SETTLE_MS = 100;

function isolated(): ClusterState {
  const cluster = new ClusterState();
  for (const [name, podIP] of Object.entries(PODS)) {
    const pod = parsePod({
      metadata: { namespace: 'x', name, labels: { app: name } },
      spec: { nodeName: 'n1' },
      status: { podIP },
    });
    assert.ok(pod.ok);
    cluster.set('pods', pod.value);
  }
  for (const [app, type] of [
    ['shut', 'Ingress'],
    ['silent', 'Egress'],
  ]) {
    const policy = parsePolicy({
      metadata: { namespace: 'x', name: app },
      spec: { podSelector: { matchLabels: { app } }, policyTypes: [type] },
    });
    assert.ok(policy.ok);
    cluster.set('policies', policy.value);
  }
  return cluster;
}

test('network policies apply to packets that IPVS forwards to local pods', async (t) => {
  if (!requireNetns(t) || !requireTool(t, 'nft') || !requireTool(t, 'socat')) return;
  const lab = Lab.forTest(t);
  await lab.withLogsOnFailure(t, async () => {
    const bridges = new PolicyBridges(lab, 1);
    const homes = new Map(Object.values(PODS).map((ip) => [ip, bridges.addPod(ip, 0)]));
    await bridges.ready();
    const node = bridges.netnsOf(0);
    let port = 5000;
    const arrives = async (from: string, to: string): Promise<boolean> => {
      port += 1;
      const home = homes.get(to) ?? '';
      lab.nft(home, `add rule ip seen input udp dport ${port} counter`);
      const target = `UDP4-SENDTO:${to}:${port},bind=${from},transparent`;
      await lab.exec(node, ['sh', '-c', `echo | socat -u - ${target}`]);
      await holdFor(SETTLE_MS);
      const { stdout } = await lab.exec(home, ['nft', 'list', 'table', 'ip', 'seen']);
      return new RegExp(`dport ${port} counter packets [1-9]`).test(stdout);
    };
    for (const home of homes.values()) {
      lab.nft(home, 'table ip seen { chain input { type filter hook input priority 0; }; }');
    }
    const plain = compileNodeRuleset(isolated(), 'n1', { allowMulticast: true });
    bridges.nft(0, renderRuleset(plain));
    await waitFor('a datagram', LIMIT_MS, () => arrives(PODS.free, PODS.shut));

    // Without `fib` support, the node's own packets are identified by having a socket, which the
    // test's packets also have.
    const bySockets = { ...plain, localTrafficMatch: 'sockets' } as const;
    bridges.nft(0, renderRulesetChange(plain, bySockets));
    await waitFor('a datagram from the node', LIMIT_MS, () => arrives(NODE_IP, PODS.shut));

    const withIpvs = { ...plain, localTrafficMatch: 'addresses' } as const;
    bridges.nft(0, `${NFT_FIB_SUPPORT_TEST_SCRIPT}${renderRulesetChange(bySockets, withIpvs)}`);
    await waitFor('a datagram', LIMIT_MS, () => arrives(PODS.free, PODS.guest));
    assert.equal(await arrives(PODS.free, PODS.shut), false, 'ingress');
    assert.equal(await arrives(PODS.silent, PODS.guest), false, 'egress');
    // Traffic from the node itself, such as kubelet probes, is still allowed.
    await waitFor('a datagram from the node', LIMIT_MS, () => arrives(NODE_IP, PODS.shut));
  });
});
