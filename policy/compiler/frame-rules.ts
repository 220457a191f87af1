/**
 * Renders the nftables table in the bridge family. The main table, `inet weave-npc`, identifies
 * pods by IP address, so it cannot filter non-IP protocols, multicast, broadcast, or packets for an
 * address that the receiving pod does not own. The bridge table filters those frames by bridge
 * port.
 *
 * Frames are dropped only for pods that a policy isolates:
 *
 * - If the sender is isolated for egress, its IP packets are left for the inet table to filter, and
 *   its other frames are dropped.
 * - If the receiver is isolated for ingress, IP packets for its own addresses are left for the inet
 *   table to filter, and other frames are dropped.
 *
 * Well-formed ARP and neighbour discovery always pass. IGMP and MLD reports may reach only the
 * Weave Net router. The rules match IPv4 first, because nearly all frames are IPv4.
 */
import { WEAVE_INTERFACE_NAME_PREFIX } from '../../api/host-resources.js';
import { FAMILIES } from '../../core/ip.js';
import { type BridgePortFilterSets, DIRECTIONS, type Ruleset } from './ruleset.js';

export const BRIDGE_FILTER_TABLE_NAME = 'weave-npc';
const TABLE = `bridge ${BRIDGE_FILTER_TABLE_NAME}`;

const ARP =
  'arp htype 1 arp ptype ip arp hlen 6 arp plen 4 arp operation { request, reply } ' +
  'meta length <= 46 return';

/**
 * The nftables expressions that match multicast membership reports: IGMP for IPv4, and MLD (RFC
 * 2710 and RFC 3810) for IPv6. IGMP is given by its protocol number, because `nft` can resolve the
 * name only if /etc/protocols exists.
 */
export const MULTICAST_REPORT_MATCHES = {
  ipv4: 'ip daddr 224.0.0.0/4 ip protocol 2',
  ipv6: 'icmpv6 type { 131, 132, 143 }',
} as const;

/**
 * An nft script that deletes the bridge table. It adds the table first, so that the deletion
 * succeeds even if the table does not exist.
 */
export const DELETE_BRIDGE_TABLE_SCRIPT = `add table ${TABLE}\ndelete table ${TABLE}`;

/**
 * The hook declaration of the bridge table's `forward` chain. Priority 10 makes the chain run after
 * br_netfilter (priority 0), which passes bridged packets through the `inet` table.
 */
const FORWARD = 'type filter hook forward priority 10; policy accept;';

function frameChains(allowMulticast: boolean): Readonly<Record<string, readonly string[]>> {
  return {
    // Allow only small neighbour discovery packets without extension headers. An isolated pod could
    // use larger packets to send data past its policies.
    neighbours: ['ip6 nexthdr icmpv6 ip6 hoplimit 255 ip6 length <= 64 return', 'drop'],
    // Deliver IGMP and MLD membership reports only to the Weave Net router's own bridge ports.
    // Otherwise, isolated pods could use the reports as a covert channel to other pods.
    reports: [`oifname "${WEAVE_INTERFACE_NAME_PREFIX}-*" accept`, 'drop'],
    'from-isolated': [
      `${MULTICAST_REPORT_MATCHES.ipv6} goto reports`,
      'icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } goto neighbours',
      // Let the `inet` table filter IPv6 packets that have a source address. That table identifies
      // the sending pod by its source address, so it cannot filter packets from the unspecified
      // address (`::`). Those packets are dropped below.
      'ether type ip6 ip6 saddr != :: return',
      ARP,
      'drop',
    ],
    'to-isolated': [
      // Drop VLAN-tagged frames first, because the rules below would match the inner packet as if
      // it were untagged.
      'ether type { 8021q, 8021ad } drop',
      'icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } goto neighbours',
      'oifname . ip6 daddr @port-addresses6 return',
      ...(allowMulticast ? ['ip6 daddr ff00::/8 return'] : []),
      ARP,
      'drop',
    ],
    ipv4: [
      ...(allowMulticast ? ['ip daddr 224.0.0.0/4 accept'] : []),
      `${MULTICAST_REPORT_MATCHES.ipv4} iifname @egress goto reports`,
      'oifname @ingress drop',
    ],
    forward: [
      // Match on `ether type` to exclude VLAN-tagged frames. An `ip` match on its own would also
      // accept IPv4 packets inside tagged frames.
      'ether type ip oifname . ip daddr @port-addresses4 accept',
      'ether type ip goto ipv4',
      'iifname @egress jump from-isolated',
      'oifname @ingress jump to-isolated',
    ],
  };
}

/** Returns the elements of each set in the bridge table, keyed by set name. */
function frameSets({
  isolated,
  own,
}: BridgePortFilterSets): ReadonlyMap<string, ReadonlySet<string>> {
  return new Map([
    ...DIRECTIONS.map((direction) => [direction, isolated[direction]] as const),
    ...FAMILIES.map((family) => [`port-addresses${family}`, own[family]] as const),
  ]);
}

/**
 * Reports whether the nftables bridge table is needed, which is the case if a policy isolates at
 * least one local pod. The table is not installed otherwise, because it slows down every frame.
 */
const needsBridgeFilterTable = (
  ports: BridgePortFilterSets | null,
): ports is BridgePortFilterSets =>
  ports !== null && ports.isolated.ingress.size + ports.isolated.egress.size > 0;

/**
 * Returns the nft commands that delete and recreate the bridge table. If the router does not track
 * pod bridge ports, it returns no commands at all, because the kernel may not support the nftables
 * bridge family.
 */
export function renderBridgeFilterTable({ ports, allowMulticast }: Ruleset): string[] {
  if (ports === null) return [];
  return [
    DELETE_BRIDGE_TABLE_SCRIPT,
    ...(needsBridgeFilterTable(ports) ? newTable(ports, allowMulticast) : []),
  ];
}

function newTable(ports: BridgePortFilterSets, allowMulticast: boolean): string[] {
  const chains = frameChains(allowMulticast);
  return [
    `add table ${TABLE}`,
    ...DIRECTIONS.map((direction) => `add set ${TABLE} ${direction} { type ifname; }`),
    ...FAMILIES.map(
      (family) => `add set ${TABLE} port-addresses${family} { type ifname . ipv${family}_addr; }`,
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

export function renderBridgeFilterChange(
  before: BridgePortFilterSets,
  after: BridgePortFilterSets,
  allowMulticast: boolean,
): string[] {
  if (before === after) return [];
  if (!needsBridgeFilterTable(after))
    return needsBridgeFilterTable(before) ? [DELETE_BRIDGE_TABLE_SCRIPT] : [];
  if (needsBridgeFilterTable(before)) return elementChanges(before, after);
  return [DELETE_BRIDGE_TABLE_SCRIPT, ...newTable(after, allowMulticast)];
}

/**
 * Returns the nft commands that change the elements of the bridge table's sets from `before` to
 * `after`. If `before` is null, the sets are assumed to be empty.
 */
function elementChanges(
  before: BridgePortFilterSets | null,
  after: BridgePortFilterSets,
): string[] {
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
