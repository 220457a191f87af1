/**
 * Topology with hosts behind home NAT gateways. Two hosts have public addresses, so that the others
 * can detect whether their NAT changes ports per destination.
 *
 *   h1 198.51.100.1 ──┬── backbone ──┬── r3 198.51.100.103 │ 192.168.1.1 ── 192.168.1.2 h3
 *   h2 198.51.100.2 ──┘              └── r4 198.51.100.104 │ 192.168.1.1 ── 192.168.1.2 h4
 *
 * Further hosts of a home are 192.168.1.3, 192.168.1.4 and so on.
 *
 * A default Linux NAT can look symmetric: an unsolicited datagram creates a conntrack entry, which
 * forces later outbound traffic onto another port. Real home gateways drop such datagrams, and so
 * do these.
 */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Host } from './host.js';
import type { Lab } from './lab.js';

/** The mapping and filtering behaviour of a NAT gateway. */
export type NatType =
  /**
   * Port-restricted cone NAT: one external port for all destinations, and only replies are
   * admitted.
   */
  | 'strict'
  /** Full-cone NAT: one external port, which accepts traffic from any source. */
  | 'open'
  /** Symmetric NAT: a new external port for each destination. */
  | 'random'
  /**
   * Like `strict`, but unsolicited packets to the gateway are not dropped, as on a masquerading
   * server.
   */
  | 'server';

export interface Home {
  readonly host: Host;
  /** All hosts behind this gateway, starting with `host`. */
  readonly hosts: readonly Host[];
  readonly router: string;
}

const PORTS = 'meta l4proto { tcp, udp }';

const rules = (translation: NatType, host: string): string => `
  add table ip home; delete table ip home
  table ip home {
    chain in {
      type filter hook input priority 0;
      ${translation === 'server' ? '' : 'iifname wan ct state new drop'}
    }
    chain through {
      type filter hook forward priority 0;
      ct status dnat accept
      ${translation === 'open' ? '' : 'iifname wan ct state new drop'}
    }
    chain arriving {
      type nat hook prerouting priority -100;
      ${translation === 'open' ? `iifname wan udp dport 6783 dnat to ${host}` : ''}
    }
    chain leaving {
      type nat hook postrouting priority 100;
      ${translation === 'random' ? `oifname wan ${PORTS} masquerade to :20000-60000 fully-random` : ''}
      oifname wan masquerade
    }
  }`;

/** Enables NAT-PMP port mapping on the gateway by starting miniupnpd. */
export function mapPorts(lab: Lab, { router }: Home): void {
  lab.nft(
    router,
    `table inet filter {
      chain miniupnpd { }
      chain prerouting_miniupnpd { }
      chain postrouting_miniupnpd { }
      chain arriving {
        type nat hook prerouting priority -110;
        jump prerouting_miniupnpd
      }
    }`,
  );
  const path = join(lab.folder, 'miniupnpd.conf');
  writeFileSync(
    path,
    `ext_ifname=wan
listening_ip=lan
enable_natpmp=yes
enable_upnp=no
ext_ip=8.8.8.8
upnp_table_name=filter
upnp_nat_table_name=filter
upnp_forward_chain=miniupnpd
upnp_nat_chain=prerouting_miniupnpd
upnp_nat_postrouting_chain=postrouting_miniupnpd
uuid=00000000-0000-0000-0000-000000000000
allow 1024-65535 0.0.0.0/0 1024-65535
`,
  );
  // With the default PID file, it exits if any process has the PID of an earlier run.
  const pidFile = join(lab.folder, 'miniupnpd.pid');
  lab.start(router, ['miniupnpd', '-d', '-f', path, '-P', pidFile], { label: 'miniupnpd' });
}

/** Simulates a gateway reboot: flushes conntrack and switches to ports starting at `firstPort`. */
export function restartRouter(lab: Lab, { router }: Home, firstPort: number): void {
  lab.nft(
    router,
    `insert rule ip home leaving oifname wan ${PORTS} masquerade to :${firstPort}-${firstPort + 999}`,
  );
  lab.exec(router, ['conntrack', '-F']).catch(() => {});
}

/**
 * Creates two public hosts, and one NAT gateway with `hostsEach` hosts for each entry in `homes`.
 */
export function hostsBehindNat(
  lab: Lab,
  homes: readonly NatType[],
  hostsEach = 1,
): { readonly open: readonly [Host, Host]; readonly homes: readonly Home[] } {
  const backbone = lab.addNetns('backbone');
  lab.ip(backbone, ['link add br0 type bridge', 'link set br0 up']);
  const plug = (netns: string, device: string, port: string): void => {
    lab.addVethPair({ netns: backbone, device: port }, { netns, device }, 1500);
    lab.ip(backbone, [`link set ${port} master br0`]);
  };
  const open = (number: number): Host => {
    const netns = lab.addNetns(`h${number}`);
    plug(netns, 'eth0', `h${number}`);
    lab.ip(netns, [`addr add 198.51.100.${number}/24 dev eth0`]);
    return new Host(lab, number, netns, [`198.51.100.${number}`]);
  };
  const addHomeHost = (router: string, number: number, address: string): Host => {
    const netns = lab.addNetns(`h${number}`);
    lab.addVethPair({ netns: router, device: `h${number}` }, { netns, device: 'eth0' }, 1500);
    lab.ip(router, [`link set h${number} master lan`]);
    lab.ip(netns, [`addr add ${address}/24 dev eth0`, 'route add default via 192.168.1.1']);
    return new Host(lab, number, netns, [address]);
  };
  return {
    open: [open(1), open(2)],
    homes: homes.map((translation, index) => {
      const number = 3 + index * hostsEach;
      const router = lab.addNetns(`r${number}`);
      plug(router, 'wan', `r${number}`);
      lab.ip(router, [
        'link add lan type bridge',
        'link set lan up',
        `addr add 198.51.100.${100 + number}/24 dev wan`,
        'addr add 192.168.1.1/24 dev lan',
      ]);
      lab.sysctl(router, 'net/ipv4/ip_forward', '1');
      lab.nft(router, rules(translation, '192.168.1.2'));
      const hosts = Array.from({ length: hostsEach }, (_, i) =>
        addHomeHost(router, number + i, `192.168.1.${2 + i}`),
      );
      return { host: hosts[0] as Host, hosts, router };
    }),
  };
}
