/**
 * Topology with hosts behind home NAT gateways. Two hosts have public addresses, so that the others
 * can detect whether their NAT changes ports per destination.
 *
 *   h1 198.51.100.1 ──┬── backbone ──┬── r3 198.51.100.103 │ 192.168.1.1 ── 192.168.1.2 h3
 *   h2 198.51.100.2 ──┘              └── r4 198.51.100.104 │ 192.168.1.1 ── 192.168.1.2 h4
 *
 * Further hosts of a home are 192.168.1.3, 192.168.1.4 and so on. sites.sh describes the NATs.
 */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import type { Host } from './host.ts';
import type { Lab } from './lab.ts';
import { Internet, type Site, type SiteKind } from './sites.ts';

export type NatType = Exclude<SiteKind, 'cloud'>;
export type Home = Site;

const PORTS = 'meta l4proto { tcp, udp }';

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
export function restartRouter(lab: Lab, home: Home, firstPort: number): void {
  lab.nft(
    home.router,
    `insert rule ip site leaving oifname wan ${PORTS} masquerade to :${firstPort}-${firstPort + 999}`,
  );
  home.flushNat();
}

/**
 * Creates two public hosts, and one NAT gateway with `hostsEach` hosts for each entry in `homes`.
 */
export function hostsBehindNat(
  lab: Lab,
  homes: readonly NatType[],
  hostsEach = 1,
): { readonly open: readonly [Host, Host]; readonly homes: readonly Home[] } {
  const internet = new Internet(lab);
  return {
    open: [internet.addPublicHost(), internet.addPublicHost()],
    homes: homes.map((kind) => internet.addSite(kind, { size: hostsEach })),
  };
}
