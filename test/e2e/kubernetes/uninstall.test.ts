/**
 * Compares a node's state before installation and after uninstalling, with a hostPort pod still
 * running.
 *
 *   API server, [h1 node-a, pod] ── switch
 *
 * @tools cni-plugins iptables
 */
import assert from 'node:assert/strict';
import { copyFileSync, mkdirSync, readdirSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { e2e } from '../../support/e2e.ts';
import { KubernetesApi } from '../../support/fakes/kubernetes-api.ts';
import { CniChain, DEBIAN_PLUGINS } from '../../support/lab/cni.ts';
import type { Host } from '../../support/lab/host.ts';
import { KubeNode } from '../../support/lab/kube-node.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { waitFor } from '../../support/wait.ts';

const LIMIT_MS = 60_000;
const PORTMAP = { type: 'portmap', capabilities: { portMappings: true }, snat: true };
const PORTS = { portMappings: [{ hostPort: 8080, containerPort: 80, protocol: 'tcp' }] };

/** Returns a snapshot of the host's network state, keyed by the command that produced each part. */
async function stateOf({ lab, netns }: Host): Promise<Readonly<Record<string, string>>> {
  const commands = [
    'ip -o link | sed -E "s/^[0-9]+: //; s/(qlen|state) [^ ]+//g"',
    'ip -o addr | sed -E "s/^[0-9]+: //; s/valid_lft.*//"',
    'ip route show table all; ip -6 route show table all; ip rule; ip -6 rule',
    'iptables-save | sed -E "/^#/d; s/\\[.*//"; ip6tables-save | sed -E "/^#/d; s/\\[.*//"',
    'nft -s list ruleset',
    // Compare only these sysctls, because loading a kernel module adds others in every namespace.
    'sysctl -a 2>/dev/null | grep -E "^net\\.ipv[46]\\.(ip_forward|conf\\.(all|default))"',
  ];
  const states = commands.map(async (command) => {
    return [command, (await lab.exec(netns, ['sh', '-c', command])).stdout] as const;
  });
  return Object.fromEntries(await Promise.all(states));
}

e2e(
  "uninstalling restores a Kubernetes node's original network state",
  ['iptables-save', 'sysctl'],
  async (lab, t) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    const chain = new CniChain(h1, [{ type: 'weave-net' }, PORTMAP]);
    if (chain.missing.length > 0) {
      t.skip(
        `needs the Debian package containernetworking-plugins: no ${chain.missing.join(', ')}`,
      );
      return;
    }
    const api = KubernetesApi.start({ netns: h1.netns });
    t.after(() => api.down());
    api.put('nodes', { metadata: { name: 'node-a' } });
    // Create NAT rules for IPv4 and IPv6, as kube-proxy does.
    for (const tool of ['iptables', 'ip6tables']) {
      for (const hook of ['PREROUTING', 'OUTPUT', 'POSTROUTING']) {
        await lab.exec(h1.netns, [tool, '-t', 'nat', '-A', hook, '-m', 'mark', '--mark', '7']);
      }
    }
    // Create the namespace first, because the container sees only namespaces that existed when it
    // started.
    const pod = { id: 'p1', netns: lab.addNetns('p1') };
    const before = await stateOf(h1);
    const node = new KubeNode(h1, 'node-a', api.url);
    const installed = node.start({});
    await waitFor('the node condition', LIMIT_MS, () => api.patches[0]);
    await chain.add(pod, PORTS);
    const [name, cache] = chain.cacheOf(pod, PORTS);
    const results = join(node.state, 'cni/results');
    mkdirSync(results, { recursive: true });
    writeFileSync(join(results, name), cache);
    assert.match(JSON.stringify(await stateOf(h1)), /CNI-HOSTPORT-DNAT .*8080/);
    installed.kill('SIGTERM');
    await installed.ended;

    copyFileSync(join(DEBIAN_PLUGINS, 'portmap'), join(node.root, 'opt/cni/bin/portmap'));
    mkdirSync(join(node.root, 'proc/1'), { recursive: true });
    symlinkSync('/', join(node.root, 'proc/1/root'));
    assert.equal(await node.start({ LABEL: 'removal' }, 'uninstall').ended, 0);
    assert.deepEqual(await stateOf(h1), before);
    assert.deepEqual(readdirSync(results), []);
    assert.deepEqual(readdirSync(join(node.root, 'etc/cni/net.d')), []);
    assert.deepEqual(readdirSync(join(node.root, 'opt/cni/bin')), ['portmap']);
  },
);
