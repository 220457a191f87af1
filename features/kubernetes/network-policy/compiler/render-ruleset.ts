/**
 * Converts a ruleset to nftables tables.
 * Injection is impossible, because every string is generated here or validated by parse-objects.ts,
 * and Kubernetes object names never appear in the script.
 */

import {
  type Direction,
  DROP_NFLOG_GROUP,
  renderRule,
} from '../../../../host/filter/filter-rule.ts';
import { PRIORITY_TAGS, stage, TABLES } from '../../../../host/firewall/layout.ts';
import {
  type NftChainSpec,
  type NftChains,
  type NftSetSpec,
  type NftSets,
  type NftTableSpec,
  renderDeleteTablesScript,
} from '../../../../host/firewall/nft-table-spec.ts';
import { dropUncounted } from '../../../../host/firewall/rule-syntax.ts';
import { NODE_VETH } from '../../../../host/linux/interface-names.ts';
import {
  NPC_NFT_TABLE,
  WEAVE_INTERFACE_NAME_PREFIX,
} from '../../../../lib/api/host-resource-names.ts';
import { memoise } from '../../../../lib/core/caches.ts';
import { FAMILIES, ipFamily } from '../../../../lib/core/ip.ts';
import type {
  BridgePortFilterSets,
  Chain,
  ClusterPolicyChain,
  GroupChain,
  LocalTrafficMatchMethod,
  Ruleset,
} from './ruleset.ts';

// Builds the nftables table in the bridge family. The main table, `inet weave-npc`, identifies
// pods by IP address, so it cannot filter non-IP protocols, multicast, broadcast, or packets for an
// address that the receiving pod does not own. The bridge table filters those frames by bridge
// port.
//
// Frames are dropped only for pods that a policy isolates:
//
// - If the sender is isolated for egress, its IP packets are left for the inet table to filter, and
//   its other frames are dropped.
// - If the receiver is isolated for ingress, IP packets for its own addresses are left for the inet
//   table to filter, and other frames are dropped.
//
// Well-formed ARP and neighbour discovery always pass. IGMP and MLD reports may reach only the
// Weave Net router. The rules match IPv4 first, because nearly all frames are IPv4.

const [MAIN_TABLE, BRIDGE_FILTER_TABLE] = TABLES.networkPolicies;

const ARP =
  'arp htype 1 arp ptype ip arp hlen 6 arp plen 4 arp operation { request, reply } ' +
  'meta length <= 46 return';

/**
 * The nftables expressions that match multicast membership reports: IGMP for IPv4, and MLD (RFC
 * 2710 and RFC 3810) for IPv6. IGMP is given by its protocol number, because `nft` can resolve the
 * name only if /etc/protocols exists.
 */
const MULTICAST_REPORT_MATCHES = {
  ipv4: 'ip daddr 224.0.0.0/4 ip protocol 2',
  ipv6: 'icmpv6 type { 131, 132, 143 }',
} as const;

const DENY = dropUncounted('policy-denied');

/** An nft script that deletes the bridge table, and succeeds even if it does not exist. */
export const DELETE_BRIDGE_TABLE_SCRIPT = renderDeleteTablesScript([BRIDGE_FILTER_TABLE]);

function frameChains(allowMulticast: boolean): NftChains {
  return {
    // Allow only small neighbour discovery packets without extension headers. An isolated pod could
    // use larger packets to send data past its policies.
    neighbours: { rules: ['ip6 nexthdr icmpv6 ip6 hoplimit 255 ip6 length <= 64 return', DENY] },
    // Deliver IGMP and MLD membership reports only to the Weave Net router's own bridge ports.
    // Otherwise, isolated pods could use the reports as a covert channel to other pods.
    reports: { rules: [`oifname "${WEAVE_INTERFACE_NAME_PREFIX}-*" accept`, DENY] },
    'from-isolated': {
      rules: [
        `${MULTICAST_REPORT_MATCHES.ipv6} goto reports`,
        'icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } goto neighbours',
        // Let the `inet` table filter IPv6 packets that have a source address. That table
        // identifies the sending pod by its source address, so it cannot filter packets from the
        // unspecified address (`::`). Those packets are dropped below.
        'ether type ip6 ip6 saddr != :: return',
        ARP,
        DENY,
      ],
    },
    'to-isolated': {
      rules: [
        // Drop VLAN-tagged frames first, because the rules below would match the inner packet as if
        // it were untagged.
        `ether type { 8021q, 8021ad } ${DENY}`,
        'icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } goto neighbours',
        'oifname . ip6 daddr @port-addresses6 return',
        ...(allowMulticast ? ['ip6 daddr ff00::/8 return'] : []),
        ARP,
        DENY,
      ],
    },
    ipv4: {
      rules: [
        ...(allowMulticast ? ['ip daddr 224.0.0.0/4 accept'] : []),
        `${MULTICAST_REPORT_MATCHES.ipv4} iifname @egress goto reports`,
        `oifname @ingress ${DENY}`,
      ],
    },
    forward: {
      hook: stage('bridge.forward.network-policies'),
      rules: [
        // Match on `ether type` to exclude VLAN-tagged frames. An `ip` match on its own would also
        // accept IPv4 packets inside tagged frames.
        'ether type ip oifname . ip daddr @port-addresses4 accept',
        'ether type ip goto ipv4',
        'iifname @egress jump from-isolated',
        'oifname @ingress jump to-isolated',
      ],
    },
  };
}

/**
 * Returns the bridge table. Unless a policy isolates a local pod, the table is empty and therefore
 * not installed, because it slows down every frame.
 */
function buildBridgeFilterTable(
  { isolated, own }: BridgePortFilterSets,
  allowMulticast: boolean,
): NftTableSpec {
  if (isolated.ingress.size + isolated.egress.size === 0) {
    return { ...BRIDGE_FILTER_TABLE, sets: {}, chains: {} };
  }
  return {
    ...BRIDGE_FILTER_TABLE,
    sets: {
      ingress: { declaration: 'type ifname;', elements: isolated.ingress },
      egress: { declaration: 'type ifname;', elements: isolated.egress },
      'port-addresses4': { declaration: 'type ifname . ipv4_addr;', elements: own[4] },
      'port-addresses6': { declaration: 'type ifname . ipv6_addr;', elements: own[6] },
    },
    chains: frameChains(allowMulticast),
  };
}

export function buildPolicyTables(ruleset: Ruleset): NftTableSpec[] {
  const { ports, allowMulticast } = ruleset;
  if (ports === null) return [buildMainTable(ruleset)];
  return [buildMainTable(ruleset), buildBridgeFilterTable(ports, allowMulticast)];
}

/** The compiler reuses the object of an unchanged chain, so each chain is rendered only once. */
const chainSpecOf = memoise((chain: Chain): NftChainSpec => ({ rules: renderChainRules(chain) }));

function buildMainTable(ruleset: Ruleset): NftTableSpec {
  const sets: Record<string, NftSetSpec> = { ...verdictMaps(ruleset), ...hairpinSets(ruleset) };
  for (const [name, { family, type, elements }] of ruleset.sets) {
    const port = type === 'endpoint' ? ' . inet_service' : '';
    const flags = type === 'range' ? ' flags interval;' : '';
    sets[name] = { declaration: `type ipv${family}_addr${port};${flags}`, elements };
  }
  const chains: Record<string, NftChainSpec> = {};
  for (const [name, rules] of Object.entries(buildStaticChains(ruleset))) {
    chains[name] = { hook: hookOf(name, ruleset), rules };
  }
  for (const [name, chain] of ruleset.chains) chains[name] = chainSpecOf(chain);
  return { ...MAIN_TABLE, sets, chains };
}

/** Returns the verdict maps from local pods' IP and MAC addresses to their chains. */
function verdictMaps({ ingress, egress, ports }: Ruleset): NftSets {
  const maps: Record<string, NftSetSpec> = {
    'egress-macs': {
      declaration: 'type ether_addr : verdict;',
      elements: [...(ports?.egressByMac ?? [])].map(([mac, chain]) => `${mac} : jump ${chain}`),
    },
  };
  for (const [name, chainByAddress] of Object.entries({ ingress, egress })) {
    for (const family of FAMILIES) {
      maps[`${name}${family}`] = {
        declaration: `type ipv${family}_addr : verdict;`,
        elements: [...chainByAddress]
          .filter(([address]) => ipFamily(address) === family)
          .map(([address, chain]) => `${address} : jump ${chain}`),
      };
    }
  }
  return maps;
}

const HAIRPIN_SET = 'self';

/**
 * Returns the nftables sets that let an isolated pod connect to itself, one set for each IP family.
 * Each element has the pod's address as both source and destination. Such hairpin traffic occurs
 * when a Service picks the sending pod as its backend.
 */
function hairpinSets({ ingress, egress }: Ruleset): NftSets {
  const isolated = [...new Set([...ingress.keys(), ...egress.keys()])];
  const sets: Record<string, NftSetSpec> = {};
  for (const family of FAMILIES) {
    sets[`${HAIRPIN_SET}${family}`] = {
      declaration: `type ipv${family}_addr . ipv${family}_addr;`,
      elements: isolated
        .filter((address) => ipFamily(address) === family)
        .map((address) => `${address} . ${address}`),
    };
  }
  return sets;
}

/**
 * Reports whether the network policy chains must be attached to netfilter hooks. They are attached
 * only during startup, or while a policy isolates a local pod.
 *
 * Detached chains keep their rules, because their `ct` rule keeps conntrack enabled. When the first
 * policy is applied, conntrack therefore already knows the open connections.
 */
const isHooked = ({ closedBridge, ingress, egress }: Ruleset): boolean =>
  closedBridge !== null || ingress.size + egress.size > 0;

/**
 * Returns the declaration that attaches a chain to its netfilter hook, or undefined if the chain is
 * not attached. Each base chain is named after its hook.
 */
function hookOf(chain: string, ruleset: Ruleset): string | undefined {
  if (chain === 'input' && ruleset.egress.size > 0) return stage('ip.input.network-policies');
  if ((chain === 'forward' || chain === 'output') && isHooked(ruleset))
    return stage(`ip.${chain}.network-policies`);
  return undefined;
}

/**
 * Returns the nftables chains that exist regardless of which policies are defined, with their
 * rules.
 *
 * A single `forward` chain checks egress and then ingress, because a second hook would double the
 * per-packet cost. An egress policy therefore cannot use `accept`, because that would skip the
 * ingress check. Instead, the policy tags an allowed packet by setting the packet's priority field.
 */
export function buildStaticChains(ruleset: Ruleset): Readonly<
  Record<'forward' | 'input' | Direction, readonly string[]>
> & {
  readonly output?: readonly string[];
} {
  const { allowMulticast, closedBridge, ports } = ruleset;
  const known = 'ct state established,related accept';
  const exemptions = [
    // Always allow neighbour discovery, because IPv6 cannot work without it.
    'icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept',
    `ip saddr . ip daddr @${HAIRPIN_SET}4 accept`,
    `ip6 saddr . ip6 daddr @${HAIRPIN_SET}6 accept`,
    ...(allowMulticast ? ['ip daddr 224.0.0.0/4 accept', 'ip6 daddr ff00::/8 accept'] : []),
    // Allow IGMP and MLD reports, which an isolated pod needs in order to receive multicast. The
    // nftables bridge table ensures that the reports reach only the Weave Net router, and no other
    // pod.
    ...(ports === null
      ? []
      : Object.values(MULTICAST_REPORT_MATCHES).map((match) => `${match} accept`)),
  ];
  const filterRules = [...exemptions, 'jump egress', 'jump ingress'];
  const egress = [
    // Egress policies tag allowed packets with a special value in the priority field. If a packet
    // already has that value, for example because other software has set it, clear the field first.
    `${IS_ALLOWED} ${CLEAR_MARK}`,
    'ip saddr vmap @egress4',
    'ip6 saddr vmap @egress6',
    `${IS_ALLOWED} ${CLEAR_MARK} return`,
    // A gateway pod also sends from addresses that are not its own.
    'ether saddr vmap @egress-macs',
    `${IS_ALLOWED} ${CLEAR_MARK}`,
  ];
  const ingress = ['ip daddr vmap @ingress4', 'ip6 daddr vmap @ingress6'];
  if (closedBridge !== null) ingress.push(`oifname ${JSON.stringify(closedBridge)} ${DENY}`);
  // A packet was checked when it entered the node veth, and comes out with a translated source.
  const checked = closedBridge === null ? [`iifname "${NODE_VETH.exit}" accept`] : [];
  const chains = {
    egress,
    ingress,
    forward: [known, ...checked, ...filterRules],
    // A pod's replies to its own node, such as those to the kubelet's probes, are established.
    input: [known, ...exemptions, 'jump egress'],
  };
  if (ruleset.localTrafficMatch === null) return chains;
  return { ...chains, output: [known, OWN_PACKETS[ruleset.localTrafficMatch], ...filterRules] };
}

const OWN_PACKETS: { readonly [O in LocalTrafficMatchMethod]: string } = {
  addresses: 'fib saddr type local accept',
  // Accept any packet that was sent from a local socket. The comparison is true for every valid
  // UID, and fails only if the packet has no socket.
  sockets: 'meta skuid != 4294967295 accept',
};

/**
 * An nft script that tests whether the kernel supports the `fib` expression, which is used to
 * identify packets from the node itself. The script changes nothing, and fails if `fib` is
 * unsupported.
 */
export const NFT_FIB_SUPPORT_TEST_SCRIPT = [
  `add table inet ${NPC_NFT_TABLE}-test`,
  `add chain inet ${NPC_NFT_TABLE}-test output { ${stage('ip.output.network-policies')} }`,
  `add rule inet ${NPC_NFT_TABLE}-test output ${OWN_PACKETS.addresses}`,
  `delete table inet ${NPC_NFT_TABLE}-test\n`,
].join('\n');

const { egressAllowed: ALLOWED, policyPassed: PASSED } = PRIORITY_TAGS;
const IS_ALLOWED = `meta priority ${ALLOWED}`;
const CLEAR_MARK = 'meta priority set none';
const ALLOW: { readonly [D in Direction]: string } = {
  egress: `meta priority set ${ALLOWED} return`,
  ingress: 'accept',
};

/** Returns the nftables rules for a chain. */
function renderChainRules(chain: Chain): string[] {
  if (chain.kind === 'group') return groupRules(chain);
  if (chain.kind === 'cluster-policy') return clusterPolicyRules(chain);
  return chain.rules.map((rule) => renderRule(rule, chain.direction, ALLOW[chain.direction]));
}

const logDrop = (prefix: string): string => `log prefix "${prefix}" group ${DROP_NFLOG_GROUP}`;

/** Returns the rules that evaluate the tiers in order. Reaching the end allows the packet. */
function groupRules({ direction, admin, policies, baseline }: GroupChain): string[] {
  // An ingress rule accepts a packet directly, whereas an egress rule only tags it.
  const returnIfAllowed = direction === 'egress' ? [`${IS_ALLOWED} return`] : [];
  const jumpInOrder = (names: readonly string[], condition = ''): string[] =>
    names.flatMap((name) => [`${condition}jump ${name}`, ...returnIfAllowed]);
  const clearPassed = `meta priority ${PASSED} ${CLEAR_MARK}`;
  const adminRules =
    admin.length === 0
      ? []
      : [clearPassed, ...jumpInOrder(admin, `meta priority != ${PASSED} `), clearPassed];
  if (policies.length === 0) return [...adminRules, ...jumpInOrder(baseline)];
  const jumps = policies.map((policy) => `jump ${policy}`);
  return [...adminRules, ...jumps, ...returnIfAllowed, logDrop(direction), DENY];
}

function clusterPolicyRules({ direction, id, tier, rules }: ClusterPolicyChain): string[] {
  const verdicts = {
    Accept: ALLOW[direction],
    Deny: `${logDrop(`${direction} ${id}`)} ${DENY}`,
    // No tier follows the Baseline tier, and the default is to allow.
    Pass: tier === 'Admin' ? `meta priority set ${PASSED} return` : ALLOW[direction],
  };
  return rules.map((rule) => renderRule(rule, direction, verdicts[rule.action]));
}
