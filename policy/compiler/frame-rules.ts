/**
 * Frames that table `inet weave-npc` can't judge, since it sees addresses but no ports: other
 * protocols than IP, multicast and broadcast, and packets to an address that the receiving pod does
 * not have. A table of the bridge family denies them where a policy isolates; what no policy
 * isolates may have them. ARP and neighbour discovery pass, in the form and size that they need; so
 * do reports of groups, to the router only.
 *
 *   forward:  from a pod isolated for egress    IP goes on to the other table, the rest is dropped
 *             to a pod isolated for ingress     IP to its own addresses likewise
 *
 * Nearly all frames are IPv4: they come first, with one look-up for an isolated pod.
 *
 * Which port belongs to which pod is known to the router.
 */
import { INTERFACE_PREFIX } from '../../api/host-resources.js';
import { FAMILIES } from '../../core/ip.js';
import { DIRECTIONS, type PortRules, type Ruleset } from './ruleset.js';

export const FRAME_TABLE = 'weave-npc';
const TABLE = `bridge ${FRAME_TABLE}`;

const ARP =
  'arp htype 1 arp ptype ip arp hlen 6 arp plen 4 arp operation { request, reply } ' +
  'meta length <= 46 return';

/**
 * By which a pod tells the groups that it listens to: IGMP, and types of MLD (RFC 2710, 3810). By
 * number, as `nft` finds the names only where /etc/protocols is.
 */
export const GROUP_REPORTS = {
  ipv4: 'ip daddr 224.0.0.0/4 ip protocol 2',
  ipv6: 'icmpv6 type { 131, 132, 143 }',
} as const;

/** Whether there was one or not. */
export const DELETE_FRAME_TABLE = `add table ${TABLE}\ndelete table ${TABLE}`;

/** After br_netfilter (0), by which table `inet` has seen the packet. */
const FORWARD = 'type filter hook forward priority 10; policy accept;';

function chainsOf(allowMulticast: boolean): Readonly<Record<string, readonly string[]>> {
  return {
    // Larger ones, or with other headers before them, could carry anything.
    neighbours: ['ip6 nexthdr icmpv6 ip6 hoplimit 255 ip6 length <= 64 return', 'drop'],
    // Pods isolated for egress could tell each other anything by them.
    reports: [`oifname "${INTERFACE_PREFIX}-*" accept`, 'drop'],
    'from-isolated': [
      `${GROUP_REPORTS.ipv6} goto reports`,
      'icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } goto neighbours',
      // The other table knows pods by their addresses; only these packets have none.
      'ether type ip6 ip6 saddr != :: return',
      ARP,
      'drop',
    ],
    'to-isolated': [
      // The kernel shows the packet behind a VLAN tag as if there were none.
      'ether type { 8021q, 8021ad } drop',
      'icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } goto neighbours',
      'oifname . ip6 daddr @own6 return',
      ...(allowMulticast ? ['ip6 daddr ff00::/8 return'] : []),
      ARP,
      'drop',
    ],
    ipv4: [
      ...(allowMulticast ? ['ip daddr 224.0.0.0/4 accept'] : []),
      `${GROUP_REPORTS.ipv4} iifname @egress goto reports`,
      'oifname @ingress drop',
    ],
    forward: [
      // Not so with a VLAN tag, which `ether type` shows, while it hides from `ip`.
      'ether type ip oifname . ip daddr @own4 accept',
      'ether type ip goto ipv4',
      'iifname @egress jump from-isolated',
      'oifname @ingress jump to-isolated',
    ],
  };
}

/** The sets and what they hold. */
function frameSets({ isolated, own }: PortRules): ReadonlyMap<string, ReadonlySet<string>> {
  return new Map([
    ...DIRECTIONS.map((direction) => [direction, isolated[direction]] as const),
    ...FAMILIES.map((family) => [`own${family}`, own[family]] as const),
  ]);
}

/** Each packet has to pass the table, so there is none while no port is isolated. */
export const hasTable = (ports: PortRules | null): ports is PortRules =>
  ports !== null && ports.isolated.ingress.size + ports.isolated.egress.size > 0;

/** Makes the table anew; without ports there is none, and the kernel may lack the family. */
export function renderFrames({ ports, allowMulticast }: Ruleset): string[] {
  if (ports === null) return [];
  return [DELETE_FRAME_TABLE, ...(hasTable(ports) ? newTable(ports, allowMulticast) : [])];
}

function newTable(ports: PortRules, allowMulticast: boolean): string[] {
  const chains = chainsOf(allowMulticast);
  return [
    `add table ${TABLE}`,
    ...DIRECTIONS.map((direction) => `add set ${TABLE} ${direction} { type ifname; }`),
    ...FAMILIES.map(
      (family) => `add set ${TABLE} own${family} { type ifname . ipv${family}_addr; }`,
    ),
    ...Object.keys(chains).map(
      (name) => `add chain ${TABLE} ${name}${name === 'forward' ? ` { ${FORWARD} }` : ''}`,
    ),
    ...Object.entries(chains).flatMap(([name, rules]) =>
      rules.map((rule) => `add rule ${TABLE} ${name} ${rule}`),
    ),
    ...elementChanges(null, ports),
  ];
}

export function renderFrameChange(
  before: PortRules,
  after: PortRules,
  allowMulticast: boolean,
): string[] {
  if (before === after) return [];
  if (!hasTable(after)) return hasTable(before) ? [DELETE_FRAME_TABLE] : [];
  if (hasTable(before)) return elementChanges(before, after);
  return [DELETE_FRAME_TABLE, ...newTable(after, allowMulticast)];
}

/** @param before null: the sets are empty. */
function elementChanges(before: PortRules | null, after: PortRules): string[] {
  const lines: string[] = [];
  const old = before === null ? null : frameSets(before);
  for (const [name, elements] of frameSets(after)) {
    const had = old?.get(name) ?? new Set<string>();
    const gone = [...had].filter((element) => !elements.has(element));
    const fresh = [...elements].filter((element) => !had.has(element));
    if (gone.length > 0) lines.push(`delete element ${TABLE} ${name} { ${gone.join(', ')} }`);
    if (fresh.length > 0) lines.push(`add element ${TABLE} ${name} { ${fresh.join(', ')} }`);
  }
  return lines;
}
