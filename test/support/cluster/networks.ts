/**
 * The addresses of a cluster in the lab. It has the network of one family, or of both; the first is
 * its main one, with `podIP` and services that ask for nothing else.
 */
import type { Family, Ip } from '../../../core/ip.js';

export interface ClusterNetwork {
  /** Between the hosts. */
  readonly prefixLength: number;
  readonly defaultRoute: string;
  readonly serviceRange: string;
  /** Of the service `kubernetes`: always the first of the range. */
  readonly apiService: Ip;
  /** Where the kubelets send pods with names to look up. */
  readonly dnsService: Ip;
  /** Not the network of the pods: so are clusters made by `kubeadm init --pod-network-cidr`. */
  readonly clusterCidr: string;
  /** @param number from 1 for nodes. */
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

/** The host with the control plane, which is also the gateway. */
export const SERVER_NUMBER = 100;
