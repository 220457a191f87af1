/**
 * Underlay topologies shared by many tests. Hosts use IPv4 unless the test or the runner selects
 * IPv6 (see `underlay.ts`). 198.51.100.n corresponds to 2001:db8:1::n, and 203.0.113.n to
 * 2001:db8:2::n.
 */

import { Host, ownRouter, type RouterKind } from './host.ts';
import { addImpairedLink } from './impaired-link.ts';
import type { Lab } from './lab.ts';
import {
  addAddresses,
  defaultUnderlay,
  FAR,
  NEAR,
  type Underlay,
  type UnderlayNetwork,
  underlayAddresses,
} from './underlay.ts';

/**
 * Creates hosts 1 to n on a single Ethernet switch.
 *
 *   h1 198.51.100.1 ──┐
 *   h2 198.51.100.2 ──┼── switch
 *   hn 198.51.100.n ──┘
 *
 * The switch ports are named `h1`, `h2` and so on. The switch silently drops frames that exceed a
 * port's MTU.
 */
export function switchedHosts(
  lab: Lab,
  count: number,
  options: {
    mtu?: number;
    kinds?: readonly RouterKind[];
    network?: UnderlayNetwork;
    /** IP families of the underlay, either for all hosts or per host. */
    underlay?: Underlay | readonly Underlay[];
  } = {},
): { hosts: Host[]; switchNetns: string } {
  const { mtu = 1500, kinds = [], network = NEAR, underlay = defaultUnderlay() } = options;
  const switchNetns = lab.addNetns('switch');
  lab.ip(switchNetns, ['link add br0 type bridge', 'link set br0 up']);
  const hosts: Host[] = [];
  for (let index = 1; index <= count; index += 1) {
    const netns = lab.addNetns(`h${index}`);
    lab.addVethPair({ netns: switchNetns, device: `h${index}` }, { netns, device: 'eth0' }, mtu);
    lab.ip(switchNetns, [`link set h${index} master br0`]);
    const own = typeof underlay === 'string' ? underlay : underlay[index - 1];
    const addresses = underlayAddresses(index, own, network);
    lab.ip(netns, addAddresses(addresses, 'eth0'));
    hosts.push(new Host(lab, index, netns, addresses, kinds[index - 1] ?? ownRouter));
  }
  return { hosts, switchNetns };
}

/**
 * Creates two hosts in different subnets, connected by an IP gateway.
 *
 *   h1 198.51.100.1 ── .254 [gateway] 203.0.113.254 ── h2 203.0.113.1
 *
 * The gateway's interfaces are `left` and `right`. It sends an ICMP error when a packet exceeds the
 * MTU. With `masquerade`, it also applies source NAT with random ports to h1's traffic.
 */
export function routedHosts(
  lab: Lab,
  options: { mtu?: number; masquerade?: boolean; underlay?: Underlay } = {},
): { hosts: [Host, Host]; gatewayNetns: string } {
  const { mtu = 1500, masquerade = false, underlay = defaultUnderlay() } = options;
  const gatewayNetns = lab.addNetns('gateway');
  const left = lab.addNetns('h1');
  const right = lab.addNetns('h2');
  lab.addVethPair({ netns: gatewayNetns, device: 'left' }, { netns: left, device: 'eth0' }, mtu);
  lab.addVethPair({ netns: gatewayNetns, device: 'right' }, { netns: right, device: 'eth0' }, mtu);
  for (const [device, netns, network] of [
    ['left', left, NEAR],
    ['right', right, FAR],
  ] as const) {
    const gateways = underlayAddresses(254, underlay, network);
    lab.ip(gatewayNetns, addAddresses(gateways, device));
    lab.ip(netns, addAddresses(underlayAddresses(1, underlay, network), 'eth0'));
    // With masquerading, h2 has no route to h1 and can only reply to translated traffic.
    if (masquerade && device === 'right') continue;
    lab.ip(
      netns,
      gateways.map((gateway) => `route add default via ${gateway}`),
    );
  }
  lab.sysctl(gatewayNetns, 'net/ipv4/ip_forward', '1');
  lab.sysctl(gatewayNetns, 'net/ipv6/conf/all/forwarding', '1');
  if (masquerade) {
    lab.nft(
      gatewayNetns,
      `table inet nat {
        chain post {
          type nat hook postrouting priority 100;
          oifname "right" meta l4proto { tcp, udp } masquerade to :40000-50000 random
          oifname "right" masquerade
        }
      }`,
    );
  }
  const hosts: [Host, Host] = [
    new Host(lab, 1, left, underlayAddresses(1, underlay, NEAR)),
    new Host(lab, 2, right, underlayAddresses(1, underlay, FAR)),
  ];
  return { hosts, gatewayNetns };
}

/**
 * Creates two hosts connected by a link that drops, reorders and delays frames in both directions.
 *
 *   h1 198.51.100.1 ══ link-emulator.ts ══ 198.51.100.2 h2
 */
export async function hostsOnLossyLink(
  lab: Lab,
  faults: { seed: number; lossPercent: number; reorderPercent: number; delayMs?: number },
  hasOffloads = false,
): Promise<[Host, Host]> {
  const left = lab.addNetns('h1');
  const right = lab.addNetns('h2');
  const link = await addImpairedLink(lab, [left, right], {
    device: 'eth0',
    seed: faults.seed,
    hasOffloads,
  });
  await link.impair(faults);
  for (const [index, netns] of [left, right].entries()) {
    lab.ip(netns, addAddresses(underlayAddresses(index + 1), 'eth0'));
  }
  return [
    new Host(lab, 1, left, underlayAddresses(1)),
    new Host(lab, 2, right, underlayAddresses(2)),
  ];
}
