/**
 * The configuration files for `kubeadm init` and `kubeadm join`. They depart from kubeadm's
 * defaults only where a test asks for it, or because all nodes share one machine.
 */
import { dirname } from 'node:path';
import { stringify } from 'yaml';
import { formatEndpoint, type Ip } from '../../../lib/core/ip.ts';
import { KUBE_PROXY_IMAGE } from './images.ts';

export const ETCD_URL = 'http://127.0.0.1:2379';
export const CLUSTER_DOMAIN = 'cluster.local';
const KUBEADM_API = 'kubeadm.k8s.io/v1beta4';
const TOKEN = 'abcdef.0123456789abcdef';
const CRI_SOCKET = 'unix:///run/containerd/containerd.sock';

export interface KubeadmSettings {
  /** The address that the API server advertises. */
  readonly address: Ip;
  /** Name of the node that runs the control plane, or null if it runs outside the cluster. */
  readonly nodeName: string | null;
  /** Comma-separated CIDRs. `podSubnet` may be empty. */
  readonly podSubnet: string;
  readonly serviceSubnet: string;
  readonly clusterConfiguration: { readonly controlPlaneEndpoint?: string };
  readonly maxPods: number;
}

const extraArgs = (args: Readonly<Record<string, string>>): object => ({
  extraArgs: Object.entries(args).map(([name, value]) => ({ name, value })),
});

export function initConfiguration(settings: KubeadmSettings, kubernetesVersion: string): string {
  const { address, nodeName, podSubnet, serviceSubnet, maxPods } = settings;
  const documents = [
    {
      apiVersion: KUBEADM_API,
      kind: 'InitConfiguration',
      localAPIEndpoint: { advertiseAddress: address },
      nodeRegistration: { name: nodeName ?? 'control-plane', criSocket: CRI_SOCKET, taints: [] },
      bootstrapTokens: [{ token: TOKEN, ttl: '0s' }],
    },
    {
      apiVersion: KUBEADM_API,
      kind: 'ClusterConfiguration',
      kubernetesVersion,
      // RSA keys take seconds to generate.
      encryptionAlgorithm: 'ECDSA-P256',
      networking: { podSubnet, serviceSubnet, dnsDomain: CLUSTER_DOMAIN },
      // conda-forge's etcd is too old for the command line that kubeadm generates.
      etcd: { external: { endpoints: [ETCD_URL] } },
      dns: { imageRepository: 'lab.test', imageTag: '1' },
      // Nothing would restart a component that exits because it has lost its lease.
      controllerManager: extraArgs({ 'leader-elect': 'false' }),
      scheduler: extraArgs({ 'leader-elect': 'false' }),
      ...settings.clusterConfiguration,
    },
    {
      apiVersion: 'kubelet.config.k8s.io/v1beta1',
      kind: 'KubeletConfiguration',
      cgroupDriver: 'cgroupfs',
      // kube-proxy takes one place.
      maxPods: maxPods + 1,
      failCgroupV1: false,
      seccompDefault: true,
      failSwapOn: false,
      oomScoreAdj: 0,
      resolvConf: '',
      // Relax the eviction thresholds, because the test machine's disk may be almost full.
      evictionHard: { 'memory.available': '100Mi', 'nodefs.available': '1%' },
      imageGCHighThresholdPercent: 99,
      imageGCLowThresholdPercent: 98,
    },
    {
      apiVersion: 'kubeproxy.config.k8s.io/v1alpha1',
      kind: 'KubeProxyConfiguration',
      // The size of the conntrack table is a setting of the whole machine.
      conntrack: { maxPerCore: 0 },
    },
  ];
  return documents.map((document) => stringify(document)).join('---\n');
}

/** A sed script on each node that edits kube-proxy's configuration. Its pod waits for the file. */
export const KUBE_PROXY_EDITS = '/run/kube-proxy/edits';

/** Returns the strategic merge patch for kubeadm's kube-proxy DaemonSet. */
export function kubeProxyPatch(): string {
  const folder = dirname(KUBE_PROXY_EDITS);
  const script = `until test -s ${KUBE_PROXY_EDITS}; do sleep 0.2; done
    sed -f ${KUBE_PROXY_EDITS} /var/lib/kube-proxy/config.conf > /tmp/config.conf
    exec kube-proxy --config=/tmp/config.conf --hostname-override=$NODE_NAME`;
  const container = {
    name: 'kube-proxy',
    image: KUBE_PROXY_IMAGE,
    command: ['sh', '-ec', script],
    volumeMounts: [{ name: 'lib-modules', mountPath: folder }],
  };
  // Reuse the volume for /lib/modules, which the test machine may lack.
  const volumes = [{ name: 'lib-modules', hostPath: { path: folder } }];
  return JSON.stringify({ spec: { template: { spec: { containers: [container], volumes } } } });
}

export function joinConfiguration({ address, clusterConfiguration }: KubeadmSettings): string {
  const apiServerEndpoint =
    clusterConfiguration.controlPlaneEndpoint ?? formatEndpoint({ ip: address, port: 6443 });
  return stringify({
    apiVersion: KUBEADM_API,
    kind: 'JoinConfiguration',
    discovery: {
      bootstrapToken: { apiServerEndpoint, token: TOKEN, unsafeSkipCAVerification: true },
    },
    nodeRegistration: { criSocket: CRI_SOCKET },
    // The checks are about the test machine's kernel, swap and systemd.
    skipPhases: ['preflight'],
  });
}
