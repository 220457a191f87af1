/**
 * Installs CoreDNS the way kubeadm does: two pods behind the cluster DNS Service. A second CoreDNS
 * instance on the control plane host serves as the upstream resolver.
 */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Cluster } from './cluster.js';
import { CLUSTER_DOMAIN } from './node.js';

export const COREDNS_IMAGE = 'lab.test/coredns:1';
/** A name that only the upstream resolver serves. */
export const OUTSIDE = {
  name: 'www.outside.test',
  address: '192.0.2.80',
  address6: '2001:db8:80::80',
} as const;

/**
 * Starts the upstream resolver and deploys CoreDNS. The nodes must already have the CoreDNS image.
 */
export async function installDns(cluster: Cluster, { program, folder }: DnsOptions): Promise<void> {
  const file = join(folder, 'outside.Corefile');
  const hosts = [OUTSIDE.address, OUTSIDE.address6].map((address) => `${address} ${OUTSIDE.name}`);
  writeFileSync(file, `.:53 {\n hosts {\n ${hosts.join('\n ')}\n }\n}\n`);
  cluster.start([program, '-conf', file], 'outside-dns');
  await cluster.apply(manifests(cluster));
}

export interface DnsOptions {
  readonly program: string;
  readonly folder: string;
}

function manifests(cluster: Cluster): object[] {
  const namespace = 'kube-system';
  const metadata = { name: 'coredns', namespace };
  const labels = { 'k8s-app': 'kube-dns' };
  const corefile = [
    '.:53 {',
    ' errors',
    ' health',
    ' ready',
    ` kubernetes ${CLUSTER_DOMAIN} in-addr.arpa ip6.arpa {`,
    '  pods insecure',
    ' }',
    ` forward . ${cluster.address}`,
    ' cache 30',
    ' loadbalance',
    '}',
  ].join('\n');
  const container = {
    name: 'coredns',
    image: COREDNS_IMAGE,
    args: ['-conf', '/etc/coredns/Corefile'],
    command: ['/usr/bin/coredns'],
    volumeMounts: [{ name: 'config', mountPath: '/etc/coredns' }],
    readinessProbe: { httpGet: { path: '/ready', port: 8181 }, periodSeconds: 1 },
  };
  const rules = [
    {
      apiGroups: [''],
      resources: ['endpoints', 'services', 'pods', 'namespaces'],
      verbs: ['list', 'watch'],
    },
    { apiGroups: ['discovery.k8s.io'], resources: ['endpointslices'], verbs: ['list', 'watch'] },
  ];
  const rbac = 'rbac.authorization.k8s.io';
  return [
    { apiVersion: 'v1', kind: 'ServiceAccount', metadata },
    { apiVersion: `${rbac}/v1`, kind: 'ClusterRole', metadata: { name: 'coredns' }, rules },
    {
      apiVersion: `${rbac}/v1`,
      kind: 'ClusterRoleBinding',
      metadata: { name: 'coredns' },
      roleRef: { apiGroup: rbac, kind: 'ClusterRole', name: 'coredns' },
      subjects: [{ kind: 'ServiceAccount', ...metadata }],
    },
    { apiVersion: 'v1', kind: 'ConfigMap', metadata, data: { Corefile: corefile } },
    {
      apiVersion: 'apps/v1',
      kind: 'Deployment',
      metadata,
      spec: {
        replicas: 2,
        selector: { matchLabels: labels },
        template: {
          metadata: { labels },
          spec: {
            serviceAccountName: 'coredns',
            dnsPolicy: 'Default',
            affinity: {
              podAntiAffinity: {
                preferredDuringSchedulingIgnoredDuringExecution: [
                  {
                    weight: 100,
                    podAffinityTerm: {
                      labelSelector: { matchLabels: labels },
                      topologyKey: 'kubernetes.io/hostname',
                    },
                  },
                ],
              },
            },
            terminationGracePeriodSeconds: 0,
            containers: [container],
            volumes: [{ name: 'config', configMap: { name: 'coredns' } }],
          },
        },
      },
    },
    {
      apiVersion: 'v1',
      kind: 'Service',
      metadata: { name: 'kube-dns', namespace },
      spec: {
        selector: labels,
        ipFamilyPolicy: 'PreferDualStack',
        clusterIP: cluster.networks[0]?.dnsService,
        clusterIPs: cluster.networks.map(({ dnsService }) => dnsService),
        ports: ['UDP', 'TCP'].map((protocol) => ({
          name: protocol.toLowerCase(),
          port: 53,
          protocol,
        })),
      },
    },
  ];
}
