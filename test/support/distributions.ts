/**
 * The default ranges and paths of Kubernetes distributions that are installed without a network
 * plugin, for tests that imitate them.
 * Source: the default arguments and containerd templates in each project's repository.
 */

interface Distribution {
  /** kube-proxy's cluster CIDR, or an empty string if it has none. */
  readonly clusterCidr: string;
  /** The first Node's pod CIDRs. */
  readonly podCidrs: readonly string[];
  /** The address of the `kubernetes` Service. */
  readonly service: string;
  /** The path of containerd's socket. */
  readonly socket: string;
  /** The directories of CNI plugins and configuration, unless they are containerd's defaults. */
  readonly cni?: readonly [plugins: string, configuration: string];
}

const KUBEADM = { service: '10.96.0.1', socket: '/run/containerd/containerd.sock' };
const USUAL_PODS = { clusterCidr: '10.244.0.0/16', podCidrs: ['10.244.0.0/24'] };

export const DISTRIBUTIONS: Readonly<Record<string, Distribution>> = {
  'kubeadm without podSubnet': { ...KUBEADM, clusterCidr: '', podCidrs: [] },
  'kubeadm with podSubnet, and kind': { ...KUBEADM, ...USUAL_PODS },
  'k3s and RKE2': {
    clusterCidr: '10.42.0.0/16',
    podCidrs: ['10.42.0.0/24'],
    service: '10.43.0.1',
    socket: '/run/k3s/containerd/containerd.sock',
  },
  k0s: { ...USUAL_PODS, service: '10.96.0.1', socket: '/run/k0s/containerd.sock' },
  MicroK8s: {
    clusterCidr: '10.1.0.0/16',
    podCidrs: [],
    service: '10.152.183.1',
    socket: '/var/snap/microk8s/common/run/containerd.sock',
    cni: ['/var/snap/microk8s/8355/opt/cni/bin', '/var/snap/microk8s/8355/args/cni-network'],
  },
};
