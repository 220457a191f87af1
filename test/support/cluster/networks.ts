/**
 * Address plan of a test cluster, which can be single-stack or dual-stack. The first IP family is
 * the primary one, used for `podIP` and for Services that don't request a family.
 */
import type { Family, Ip } from '../../../lib/core/ip.ts';
import type { Lab } from '../lab/lab.ts';

export interface ClusterNetwork {
  /** Prefix length of the nodes' LAN. */
  readonly prefixLength: number;
  readonly defaultRoute: string;
  /** Returns the LAN address of a host. Nodes are numbered from 1. */
  host(number: number): Ip;
}

export const NETWORKS: Readonly<Record<Family, ClusterNetwork>> = {
  4: { prefixLength: 24, defaultRoute: '0.0.0.0/0', host: (n) => `198.51.100.${n}` as Ip },
  6: { prefixLength: 64, defaultRoute: '::/0', host: (n) => `2001:db8:51::${n}` as Ip },
};

/** Host number of a LAN's default gateway. */
export const GATEWAY_NUMBER = 100;

/** A LAN, which is the bridge `br0` in the network namespace of its gateway. */
export interface Lan {
  readonly netns: string;
  readonly networks: readonly ClusterNetwork[];
}

export function addLan(lab: Lab, netns: string, networks: readonly ClusterNetwork[]): Lan {
  lab.ip(netns, [
    // Without a fixed MAC address, the gateway's would change when a node is powered off.
    'link add br0 address 02:00:00:00:01:00 type bridge',
    ...networks.map(
      ({ host, prefixLength }) => `addr add ${host(GATEWAY_NUMBER)}/${prefixLength} dev br0`,
    ),
    'link set br0 up',
  ]);
  return { netns, networks };
}

/**
 * Turns a machine into a home router for a LAN with the given addresses. It masquerades, keeps
 * source ports where it can, and drops unsolicited packets before conntrack records them.
 */
export function addHomeLan(lab: Lab, netns: string, host: ClusterNetwork['host']): Lan {
  lab.sysctl(netns, 'net/ipv4/ip_forward', '1');
  lab.nft(
    netns,
    `table ip home {
      chain out { type nat hook postrouting priority 100; oifname eth0 masquerade; }
      chain in { type filter hook input priority 0; iifname eth0 drop; }
      chain through { type filter hook forward priority 0; iifname eth0 ct state new drop; }
    }`,
  );
  return addLan(lab, netns, [{ ...NETWORKS[4], host }]);
}
