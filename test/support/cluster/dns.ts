/**
 * Installs kubeadm's CoreDNS add-on. A second CoreDNS instance on the gateway serves as the
 * upstream resolver.
 */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Cluster } from './cluster.ts';
import { CLUSTER_DOMAIN } from './kubeadm.ts';

/** The image that `dns` in kubeadm's configuration selects. */
export const COREDNS_IMAGE = 'lab.test/coredns:1';
/** A name that only the upstream resolver serves. */
export const OUTSIDE = {
  name: 'www.outside.test',
  address: '192.0.2.80',
  address6: '2001:db8:80::80',
} as const;

export interface DnsOptions {
  readonly program: string;
  readonly folder: string;
}

/**
 * Starts the upstream resolver and deploys CoreDNS. The nodes must already have the CoreDNS image.
 */
export async function installDns(cluster: Cluster, { program, folder }: DnsOptions): Promise<void> {
  const file = join(folder, 'outside.Corefile');
  const hosts = [OUTSIDE.address, OUTSIDE.address6].map((address) => `${address} ${OUTSIDE.name}`);
  writeFileSync(file, `.:53 {\n hosts {\n ${hosts.join('\n ')}\n }\n}\n`);
  cluster.start([program, '-conf', file], 'outside-dns');
  // kubeadm keeps an existing Corefile. Its own is too new for conda-forge's CoreDNS.
  const Corefile = [
    ...['.:53 {', 'errors', 'health', 'ready'],
    ...[`kubernetes ${CLUSTER_DOMAIN} in-addr.arpa ip6.arpa {`, 'pods insecure', '}'],
    ...[`forward . ${cluster.address}`, 'cache 30', 'loadbalance', '}'],
  ].join('\n');
  const metadata = { name: 'coredns', namespace: 'kube-system' };
  await cluster.apply([{ apiVersion: 'v1', kind: 'ConfigMap', metadata, data: { Corefile } }]);
  await cluster.runKubeadmPhase('addon coredns');
}
