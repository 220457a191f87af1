/**
 * Installs third-party pod networks in a test cluster: Flannel, Multus, or the `bridge` and
 * `host-local` reference plugins with static routes. Also snapshots their state on a node, for
 * comparison.
 */
import { copyFileSync, mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import type { Cluster } from './cluster.ts';
import type { ClusterNode } from './node.ts';
import type { Programs } from './programs.ts';

const CONFIGURATION = '20-other.conflist';
const PORTMAP = { type: 'portmap', capabilities: { portMappings: true } };
const rangeOf = (index: number): string => `10.244.${index + 1}.0/24`;

/** @param ipMasq Whether the plugin masquerades, for which it runs `iptables` for every pod. */
export async function installOtherNetwork(
  nodes: readonly ClusterNode[],
  programs: Programs,
  ipMasq = true,
): Promise<void> {
  for (const [index, node] of nodes.entries()) {
    for (const name of ['bridge', 'host-local'] as const) {
      copyFileSync(programs[name], join(node.path('/opt/cni/bin'), name));
    }
    await connectPods(nodes, index);
    const ipam = {
      type: 'host-local',
      ranges: [[{ subnet: rangeOf(index) }]],
      routes: [{ dst: '0.0.0.0/0' }],
    };
    const bridge = { type: 'bridge', bridge: 'cni0', isGateway: true, hairpinMode: true };
    const plugins = [{ ...bridge, ipMasq, ipam }, PORTMAP];
    writeConfiguration(node, { cniVersion: '0.4.0', name: 'other', plugins });
  }
}

function writeConfiguration(node: ClusterNode, list: object): void {
  const folder = node.path('/etc/cni/net.d');
  mkdirSync(folder, { recursive: true });
  writeFileSync(join(folder, CONFIGURATION), JSON.stringify(list));
}

/**
 * Replaces the reference network with Flannel for newly started pods.
 * @param daemon Path of `flanneld`.
 * @param plugin Path of the `flannel` CNI plugin.
 */
export async function installFlannel(
  cluster: Cluster,
  daemon: string,
  plugin: string,
): Promise<void> {
  const { nodes, kubeconfig } = cluster;
  const backend = { Network: '10.245.0.0/16', Backend: { Type: 'host-gw' } };
  const settings = join(dirname(kubeconfig), 'flannel.json');
  writeFileSync(settings, JSON.stringify(backend));
  for (const [index, node] of nodes.entries()) {
    const podCIDR = `10.245.${index + 1}.0/24`;
    const spec = JSON.stringify({ spec: { podCIDR, podCIDRs: [podCIDR] } });
    await cluster.kubectlOk('patch', 'node', node.name, '-p', spec);
    // Delete the bridge, which still has the previous network's address.
    await node.exec(['ip', 'link', 'del', 'cni0']);
    copyFileSync(plugin, join(node.path('/opt/cni/bin'), 'flannel'));
    const words = [
      ...['--kube-subnet-mgr', `--kubeconfig-file=${kubeconfig}`, `--net-config-path=${settings}`],
      ...['--iface=eth0', '--ip-masq'],
    ];
    node.start(['env', `NODE_NAME=${node.name}`, daemon, ...words], 'flannel');
    const delegate = { hairpinMode: true, isDefaultGateway: true };
    const plugins = [{ type: 'flannel', delegate }, PORTMAP];
    writeConfiguration(node, { cniVersion: '0.4.0', name: 'cbr0', plugins });
  }
}

/**
 * Adds routes from one node to the other nodes' pod subnets. Call it again after the node reboots.
 */
async function connectPods(nodes: readonly ClusterNode[], index: number): Promise<void> {
  for (const [other, { address }] of nodes.entries()) {
    if (other === index) continue;
    await nodes[index]?.exec(['ip', 'route', 'replace', rangeOf(other), 'via', address]);
  }
}

/** Shell filter that removes lines about Weave Net's interfaces (`weave…` and `vethwe…`). */
const WITHOUT_WEAVE = 'grep -vE "weave|vethwe"';
const LINKS = 'sed -E "s/^[0-9]+: //; s/@if[0-9]+//; s/ (qlen|state) [^ ]+//g"';

/**
 * Returns a snapshot of a node's CNI files, firewall rules, links, addresses, routes and sysctls,
 * excluding Weave Net's tables and interfaces.
 */
export async function snapshotThirdPartyState(node: ClusterNode): Promise<string> {
  const commands = [
    'find /etc/cni /opt/cni ! -type d -exec sha256sum {} + | sort -k 2',
    // List the ruleset without counters, and skip Weave Net's tables.
    "nft --stateless list ruleset | awk '/^table /{ours = $3 ~ /^weave/} !ours'",
    `ip -o link show | ${WITHOUT_WEAVE} | ${LINKS}`,
    `ip -o addr show | ${WITHOUT_WEAVE} | sed -E "s/^[0-9]+: //; s/valid_lft.*//"`,
    `(ip route show table all; ip -6 route show table all; ip rule show) | ${WITHOUT_WEAVE}`,
    'sysctl -a 2>/dev/null | grep -E "^net.(bridge|ipv4.(ip_forward|conf.(all|default|eth0)))"',
  ];
  const results = await Promise.all(commands.map((text) => node.exec(['sh', '-c', text])));
  return results.map(({ stdout }) => stdout).join('--\n');
}

/** The NetworkAttachmentDefinition CRD that Multus normally installs. */
const DEFINITIONS = {
  apiVersion: 'apiextensions.k8s.io/v1',
  kind: 'CustomResourceDefinition',
  metadata: { name: 'network-attachment-definitions.k8s.cni.cncf.io' },
  spec: {
    group: 'k8s.cni.cncf.io',
    scope: 'Namespaced',
    names: { kind: 'NetworkAttachmentDefinition', plural: 'network-attachment-definitions' },
    versions: [
      {
        name: 'v1',
        served: true,
        storage: true,
        schema: {
          openAPIV3Schema: {
            type: 'object',
            properties: {
              spec: { type: 'object', properties: { config: { type: 'string' } } },
            },
          },
        },
      },
    ],
  },
};

/**
 * Installs Multus on top of the network from `installOtherNetwork`. `program` is the plugin's path.
 */
export async function installMultus(cluster: Cluster, program: string): Promise<void> {
  await cluster.apply([DEFINITIONS]);
  for (const node of cluster.nodes) {
    const [pluginPath = '', configPath = ''] = multusFiles(node);
    copyFileSync(program, pluginPath);
    const config = {
      cniVersion: '0.4.0',
      name: 'multus',
      type: 'multus',
      kubeconfig: cluster.kubeconfig,
      clusterNetwork: join('/etc/cni/net.d', CONFIGURATION),
    };
    writeFileSync(configPath, JSON.stringify(config));
  }
}

export function removeMultus({ nodes }: Cluster): void {
  for (const path of nodes.flatMap(multusFiles)) rmSync(path);
}

const multusFiles = (node: ClusterNode): string[] =>
  ['/opt/cni/bin/multus', '/etc/cni/net.d/00-multus.conf'].map((path) => node.path(path));
