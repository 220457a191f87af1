/**
 * A network for a cluster that isn't ours: the reference plugins `bridge` and `host-local`, and a
 * route to the pods of each other node. And what a host has of it, to compare.
 */
import { copyFileSync, mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import type { Cluster } from './cluster.js';
import type { ClusterNode } from './node.js';
import type { Programs } from './programs.js';

const CONFIGURATION = '20-other.conflist';
const PORTMAP = { type: 'portmap', capabilities: { portMappings: true } };
const rangeOf = (index: number): string => `10.244.${index + 1}.0/24`;

export async function installOtherNetwork(
  nodes: readonly ClusterNode[],
  programs: Programs,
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
    const plugins = [{ ...bridge, ipMasq: true, ipam }, PORTMAP];
    writeConfiguration(node, { cniVersion: '0.4.0', name: 'other', plugins });
  }
}

function writeConfiguration(node: ClusterNode, list: object): void {
  const folder = node.path('/etc/cni/net.d');
  mkdirSync(folder, { recursive: true });
  writeFileSync(join(folder, CONFIGURATION), JSON.stringify(list));
}

/**
 * Replaces it by Flannel, for pods that start from now on.
 * @param daemon `flanneld`. @param plugin `flannel`.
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
    // With the address of the network before.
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

/** To be called again after a reboot of the node. */
export async function connectPods(nodes: readonly ClusterNode[], index: number): Promise<void> {
  for (const [other, { address }] of nodes.entries()) {
    if (other === index) continue;
    await nodes[index]?.exec(['ip', 'route', 'replace', rangeOf(other), 'via', address]);
  }
}

/** Ours are `weave…`, `vethwe…`, and what leads there. */
const OURS = 'grep -vE "weave|vethwe"';
const LINKS = 'sed -E "s/^[0-9]+: //; s/@if[0-9]+//; s/ (qlen|state) [^ ]+//g"';

/**
 * Files, packet filter, links, addresses, routes and settings of a host, without what is ours.
 */
export async function tracesOfOthers(node: ClusterNode): Promise<string> {
  const commands = [
    'find /etc/cni /opt/cni ! -type d -exec sha256sum {} + | sort -k 2',
    // Without counters. A table of ours ends where the next one begins.
    "nft --stateless list ruleset | awk '/^table /{ours = $3 ~ /^weave/} !ours'",
    `ip -o link show | ${OURS} | ${LINKS}`,
    `ip -o addr show | ${OURS} | sed -E "s/^[0-9]+: //; s/valid_lft.*//"`,
    `(ip route show table all; ip -6 route show table all; ip rule show) | ${OURS}`,
    'sysctl -a 2>/dev/null | grep -E "^net.(bridge|ipv4.(ip_forward|conf.(all|default|eth0)))"',
  ];
  const results = await Promise.all(commands.map((text) => node.exec(['sh', '-c', text])));
  return results.map(({ stdout }) => stdout).join('--\n');
}

/** The part of it that Multus brings. */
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

/** After `installOtherNetwork`: pods get their networks from Multus. @param program its plugin. */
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
