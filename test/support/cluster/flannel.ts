/**
 * Imitates a cluster that runs Flannel's manifest, without its binaries: the API objects, and each
 * node's CNI configuration, VXLAN device, routes and firewall rules. The configuration names the
 * `bridge` plugin, to which Flannel's own plugin delegates.
 */
import assert from 'node:assert/strict';
import { copyFileSync, mkdirSync, writeFileSync } from 'node:fs';
import type { Cluster } from './cluster.ts';
import { BUSYBOX_IMAGE } from './images.ts';
import type { ClusterNode } from './node.ts';
import type { Programs } from './programs.ts';

const NAMESPACE = 'kube-flannel';
const RBAC = 'rbac.authorization.k8s.io';
const LABELS = { app: 'flannel' };
const OBJECTS = [
  { apiVersion: 'v1', kind: 'Namespace', metadata: { name: NAMESPACE } },
  { apiVersion: `${RBAC}/v1`, kind: 'ClusterRole', metadata: { name: 'flannel' } },
  {
    apiVersion: `${RBAC}/v1`,
    kind: 'ClusterRoleBinding',
    metadata: { name: 'flannel' },
    roleRef: { apiGroup: RBAC, kind: 'ClusterRole', name: 'flannel' },
  },
  {
    apiVersion: 'apps/v1',
    kind: 'DaemonSet',
    metadata: { name: 'kube-flannel-ds', namespace: NAMESPACE },
    spec: {
      selector: { matchLabels: LABELS },
      template: {
        metadata: { labels: LABELS },
        spec: {
          hostNetwork: true,
          terminationGracePeriodSeconds: 0,
          containers: [{ name: 'kube-flannel', image: BUSYBOX_IMAGE }],
        },
      },
    },
  },
];
const IS_UP = { type: 'NetworkUnavailable', status: 'False', reason: 'FlannelIsUp' };

interface Lease {
  readonly node: ClusterNode;
  /** The Node's pod CIDR, and its first address, which the VXLAN device has. */
  readonly subnet: string;
  readonly address: string;
  readonly mac: string;
}

/** @param network The cluster's `podSubnet`. */
export async function imitateFlannel(
  cluster: Cluster,
  programs: Programs,
  network: string,
): Promise<void> {
  await cluster.apply(OBJECTS);
  const leases: Lease[] = [];
  for (const [index, node] of cluster.nodes.entries()) {
    const object = `node/${node.name}`;
    await cluster.kubectlOk('wait', '--for=jsonpath={.spec.podCIDR}', object);
    const subnet = await cluster.kubectlOk('get', object, '-o', 'jsonpath={.spec.podCIDR}');
    leases.push({ node, subnet, address: subnet.split('/')[0] ?? '', mac: `02:f1:0:0:0:${index}` });
    const patch = JSON.stringify({ status: { conditions: [IS_UP] } });
    await cluster.kubectlOk('patch', object, '--subresource=status', '-p', patch);
  }
  for (const lease of leases) {
    const others = leases.filter((other) => other !== lease);
    const { code, stderr } = await lease.node.exec(['sh', '-ec', script(lease, others, network)]);
    assert.equal(code, 0, stderr);
    installPlugins(lease, programs);
  }
}

function script({ node, address, mac }: Lease, others: readonly Lease[], network: string): string {
  const vxlan = `vxlan id 1 local ${node.address} dev eth0 dstport 8472 nolearning`;
  return [
    `ip link add flannel.1 address ${mac} up type ${vxlan}`,
    `ip address add ${address}/32 dev flannel.1`,
    ...others.flatMap((other) => [
      `ip neighbour add ${other.address} lladdr ${other.mac} dev flannel.1`,
      `bridge fdb add ${other.mac} dev flannel.1 dst ${other.node.address}`,
      `ip route add ${other.subnet} via ${other.address} dev flannel.1 onlink`,
    ]),
    'iptables -t nat -N FLANNEL-POSTRTG',
    'iptables -t nat -A POSTROUTING -j FLANNEL-POSTRTG',
    `iptables -t nat -A FLANNEL-POSTRTG -s ${network} ! -d ${network} -j MASQUERADE`,
  ].join('\n');
}

function installPlugins({ node, subnet }: Lease, programs: Programs): void {
  for (const name of ['bridge', 'host-local'] as const) {
    copyFileSync(programs[name], node.path(`/opt/cni/bin/${name}`));
  }
  const ipam = { type: 'host-local', ranges: [[{ subnet }]] };
  const plugins = [
    { type: 'bridge', bridge: 'cni0', isDefaultGateway: true, hairpinMode: true, mtu: 1450, ipam },
    { type: 'portmap', capabilities: { portMappings: true } },
  ];
  mkdirSync(node.path('/etc/cni/net.d'), { recursive: true });
  writeFileSync(
    node.path('/etc/cni/net.d/10-flannel.conflist'),
    JSON.stringify({ cniVersion: '1.0.0', name: 'cbr0', plugins }),
  );
}
