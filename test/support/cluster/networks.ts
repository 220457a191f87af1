/**
 * Address plan of a test cluster, which can be single-stack or dual-stack. The first IP family is
 * the primary one, used for `podIP` and for Services that don't request a family.
 */
import type { Family, Ip } from '../../../lib/core/ip.js';

export interface ClusterNetwork {
  /** Prefix length of the nodes' LAN. */
  readonly prefixLength: number;
  readonly defaultRoute: string;
  readonly serviceRange: string;
  /** Cluster IP of the `kubernetes` Service, which is always the first address of the range. */
  readonly apiService: Ip;
  /** Cluster IP of the DNS Service that the kubelets configure in pods. */
  readonly dnsService: Ip;
  /**
   * The CIDR that `kubeadm init --pod-network-cidr` would set. It deliberately differs from the
   * range that pods actually use.
   */
  readonly clusterCidr: string;
  /** Returns the LAN address of a host. Nodes are numbered from 1. */
  host(number: number): Ip;
}

export const NETWORKS: Readonly<Record<Family, ClusterNetwork>> = {
  4: {
    prefixLength: 24,
    defaultRoute: '0.0.0.0/0',
    serviceRange: '10.96.0.0/16',
    clusterCidr: '10.244.0.0/16',
    apiService: '10.96.0.1' as Ip,
    dnsService: '10.96.0.10' as Ip,
    host: (number) => `198.51.100.${number}` as Ip,
  },
  6: {
    prefixLength: 64,
    defaultRoute: '::/0',
    serviceRange: 'fd00:10:96::/112',
    clusterCidr: 'fd00:10:244::/56',
    apiService: 'fd00:10:96::1' as Ip,
    dnsService: 'fd00:10:96::a' as Ip,
    host: (number) => `2001:db8:51::${number}` as Ip,
  },
};

/** Host number of the control plane, which is also the default gateway. */
export const SERVER_NUMBER = 100;
