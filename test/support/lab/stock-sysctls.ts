/**
 * The network sysctls of a stock Debian that runs Docker. A test gives them to every namespace, so
 * that its result does not depend on the machine that runs it.
 * Source: systemd's 50-default.conf; `devconf_inherit_init_net` in the kernel's sysctl/net.rst.
 */
import { existsSync, writeFileSync } from 'node:fs';
import { withNetns } from '../../../lib/sys/netns.ts';

type Sysctls = Readonly<Record<string, string>>;

/** What every container and `ip netns` inherits from a host on which Docker enabled forwarding. */
export const INHERITED_SYSCTLS: Sysctls = {
  'net/ipv4/ip_forward': '1',
  'net/ipv4/conf/all/rp_filter': '0',
  'net/ipv4/conf/default/rp_filter': '0',
};

const bridgeNetfilter = (value: string): Sysctls => ({
  'net/bridge/bridge-nf-call-iptables': value,
  'net/bridge/bridge-nf-call-ip6tables': value,
  'net/bridge/bridge-nf-call-arptables': value,
});

/** Docker 20.10 loads br_netfilter, and Debian 12 keeps the kernel's defaults. */
const DEBIAN_12 = bridgeNetfilter('1');
/** Current Docker does not load br_netfilter, and Debian 13 applies systemd's defaults. */
const DEBIAN_13: Sysctls = {
  ...bridgeNetfilter('0'),
  'net/ipv4/conf/default/rp_filter': '2',
  'net/ipv4/conf/default/accept_source_route': '0',
  'net/ipv4/conf/default/promote_secondaries': '1',
};

/** Returns the sysctls of host number `index`. Every test with two hosts has both kinds. */
export const getHostSysctls = (index: number): Sysctls => (index % 2 === 1 ? DEBIAN_12 : DEBIAN_13);

/** Sets the sysctls in a named namespace, except those that the kernel lacks. */
export function setSysctls(netns: string, sysctls: Sysctls): void {
  withNetns(`/run/netns/${netns}`, () => {
    for (const [key, value] of Object.entries(sysctls))
      if (existsSync(`/proc/sys/${key}`)) writeFileSync(`/proc/sys/${key}`, value);
  });
}
