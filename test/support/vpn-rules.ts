/**
 * Imitates the routing of Tailscale and wg-quick, as commands for `ip -batch`. The caller creates
 * the interface. Source: wg-quick's `add_default`, and Tailscale's wgengine/router.
 */

/** Returns the commands for one address family, which must be given to `ip` as an option. */
export const listWgQuickCommands = (device = 'wg0'): string[] => [
  `route add default dev ${device} table 51820`,
  'rule add not fwmark 51820 table 51820',
  'rule add table main suppress_prefixlength 0',
];

/** The part of wg-quick's nftables table that replaces the mark of every UDP packet. */
export const WG_QUICK_MARK_TABLE = `table ip wg-quick-wg0 { chain premangle {
  type filter hook prerouting priority -150; meta l4proto udp meta mark set ct mark
}; }`;

export const WG_QUICK_DOWN = [
  'rule del table 51820',
  'rule del table main suppress_prefixlength 0',
];

/** @param routes The destinations that Tailscale routes over `tailscale0`. */
export const listTailscaleCommands = (routes: readonly string[]): string[] => [
  ...routes.map((destination) => `route add ${destination} dev tailscale0 table 52`),
  'rule add priority 5210 fwmark 0x80000/0xff0000 table main',
  'rule add priority 5230 fwmark 0x80000/0xff0000 table default',
  'rule add priority 5250 fwmark 0x80000/0xff0000 unreachable',
  'rule add priority 5270 table 52',
];

export const TAILSCALE_DOWN = [5210, 5230, 5250, 5270].map((at) => `rule del priority ${at}`);

/** Returns the commands that create a tunnel without a MAC address, which discards its packets. */
export const listTunnelCommands = (device: string, address: string): string[] => [
  `tuntap add ${device} mode tun`,
  `link set ${device} up`,
  `addr add ${address} dev ${device}`,
];
