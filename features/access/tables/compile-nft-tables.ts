/**
 * Compiles the `weave allow` rules into two nftables tables. Traffic to a workload is filtered at
 * its bridge port, so the destination address and the path that the packet took don't matter.
 *
 *   bridge  enter   accepts a protected source address only from its own port   priority = VERIFIED
 *   inet            marks connections opened from a verified source             conntrack label
 *                   tags their replies, and ICMP errors for any connection      priority = REPLY
 *                   filters traffic to this host or to a network behind it
 *   bridge  leave   filters traffic to a bridge port; blocks unlisted ports
 *
 * Not every kernel supports conntrack in the bridge family, so the tables pass state in the
 * packet's priority field. Only reply packets bypass the rules, so a new rule applies immediately,
 * even to connections that are already open. A reply bypasses the rules only if the connection's
 * source address was verified. Otherwise, an attacker could spoof a request from the target and
 * have its own packets pass as replies.
 */

import { isDeepStrictEqual } from 'node:util';
import { LRUCache } from 'lru-cache';
import type { DnsNameEntry } from '../../../dns/name-entry.ts';
import {
  DROP_NFLOG_GROUP,
  hashForNftName,
  type RoutedNetwork,
  type Rule,
  renderRule,
} from '../../../host/filter/filter-rule.ts';
import { CONNECTION_FLAGS, PRIORITY_TAGS, stage, TABLES } from '../../../host/firewall/layout.ts';
import {
  HAS_STACKED_PRIORITY_TAG,
  IIF,
  type NftChains,
  type NftSets,
  type NftTableSpec,
  OIF,
  toIndexKey,
} from '../../../host/firewall/nft-table-spec.ts';
import {
  drop,
  familyKeyword,
  fromLocalBridge,
  PRIORITY_IS,
} from '../../../host/firewall/rule-syntax.ts';
import { OVERLAY_INTERFACE_GROUP } from '../../../host/linux/interface-names.ts';
import {
  OVERLAY_INTERFACE_NAME_PREFIX,
  WEAVE_INTERFACE_NAME_PREFIX,
} from '../../../lib/api/host-resource-names.ts';
import { memoise } from '../../../lib/core/caches.ts';
import { formatUniqueSubnets } from '../../../lib/core/cidr-validation.ts';
import { mergeDictionaries, toDictionary } from '../../../lib/core/dictionary.ts';
import {
  anyCidrContains,
  type Cidr,
  FAMILIES,
  type Family,
  formatCidr,
  formatPortRange,
  type Ip,
  ipFamily,
  selectFamily,
} from '../../../lib/core/ip.ts';
import type { Ipv4ToIpv6Mapping } from '../../../lib/core/ipv6-mapping.ts';
import { isDnsNameChosenByVm } from '../names/name-meaning.ts';
import type { RuleEvaluator } from '../names/rule-evaluator.ts';
import { isStaticEntry } from '../names/target-record-trust.ts';
import type { PublishedTarget } from '../rules/published-ports.ts';
import {
  type AllowRule,
  type AllowRuleIdentity,
  ANY_SOURCE_KEYWORD,
  isNamedEndpoint,
  MAX_RULES,
  parseEndpointCidr,
} from '../rules/rule.ts';
import { buildDnsException, DNS_ADDRESS_SET, type DnsPorts } from './dns-exception-rules.ts';
import {
  compileLanAntiSpoofingRules,
  type LanAntiSpoofingRules,
} from './lan-anti-spoofing-rules.ts';

/** This covers a source, a target and a filter chain for each of the most rules. */
const MAX_CACHED_NAMES = 4 * MAX_RULES;

/** The log prefix for packets with a spoofed source address. */
export const SPOOFED_LOG_PREFIX = 'forged';

export interface BridgePort extends AllowRuleIdentity {
  /** The interface index. Unlike the interface name, it is not reused. */
  readonly index: number;
  /**
   * The kind of bridge port. `workload` is a container or pod whose DNS names are known. `new` is a
   * workload whose DNS names are not known yet. `foreign` is an interface that Weave Net did not
   * create, such as a VM's TAP device.
   */
  readonly kind: 'workload' | 'new' | 'foreign';
  /** Whether several VM NICs are behind the port. */
  readonly isShared?: boolean;
  /** Whether the workload's names were lost or refused, so that it may be any rule's target. */
  readonly hasLostNames?: boolean;
}

export interface HostDescription {
  readonly bridge: string;
  /**
   * The addresses and name by which allow rules match this host. Null while the router is starting.
   */
  readonly hostIdentity: AllowRuleIdentity | null;
  /** This host's overlay addresses, which are known before its identity. */
  readonly hostAddresses: readonly Ip[];
  /** The interface indexes of the bridges that connect to a physical network. */
  readonly lanBridgeIndexes: readonly number[];
  readonly ports: readonly BridgePort[];
  /** The interface indexes of the ports of the host's other bridges. */
  readonly otherPorts: readonly number[];
  /** The VMs that have an address from this host, including VMs that are shut down. */
  readonly vms: readonly AllowRuleIdentity[];
  /** The addresses on any host that are protected under a former name. */
  readonly formerTargets: readonly Ip[];
  readonly routes: readonly RoutedNetwork[];
  /** This host's overlay subnets. */
  readonly overlay: readonly Cidr[];
  /** The ports and the overlay addresses of the router's DNS server, or null if it is disabled. */
  readonly dns: (DnsPorts & { readonly addresses: readonly Ip[] }) | null;
}

interface AllowRuleCompilerInput extends HostDescription {
  /** Whether bridged packets pass through conntrack. */
  readonly hasBridgeConntrack: boolean;
  /** Whether the kernel supports conntrack labels. */
  readonly hasConntrackLabels: boolean;
}

const { verified: VERIFIED, reply: REPLY } = PRIORITY_TAGS;
const { label: VERIFIED_LABEL, mark: VERIFIED_MARK } = CONNECTION_FLAGS.verified;
/** Every reply sets this label, to find out whether its connection needs the mark instead. */
const PROBE_LABEL = CONNECTION_FLAGS.holdsLabels.label;
const hasLabel = (label: number): string => `ct label & ${label} == ${label}`;

/** Returns the matches for replies and ICMP errors, which bypass the rules. */
function replyMatches(hasLabels: boolean): string[] {
  const hasMark = `ct mark & ${VERIFIED_MARK} != 0`;
  const verified = hasLabels
    ? [hasLabel(VERIFIED_LABEL), `ct label & ${PROBE_LABEL} != ${PROBE_LABEL} ${hasMark}`]
    : [hasMark];
  return [...verified.map((match) => `ct direction reply ${match}`), 'ct state related'];
}

const LOG = `limit rate 50/second log group ${DROP_NFLOG_GROUP}`;

/**
 * The nftables rules for traffic that every workload and host accepts, regardless of its allow
 * rules.
 */
const ALWAYS = [
  // Accept IGMP (protocol 2), and MLD and neighbour discovery (ICMPv6, protocol 58). The protocols
  // are given by number, because `nft` can resolve most protocol names only if /etc/protocols
  // exists.
  'ip protocol 2 accept',
  'meta l4proto 58 icmpv6 type 130-137 accept',
  // Accept multicast, but not for the groups that every network stack joins automatically, such as
  // the all-hosts group. A sender could use those groups to reach any UDP port of a protected
  // workload.
  'ip daddr 224.0.0.3-239.255.255.255 ip daddr != 224.0.0.106 accept',
  'ip6 daddr ff02::3-ffff:: ip6 daddr != { ff02::6a, ff02::1:ff00:0/104, ff05::2 } accept',
];

/** Generates one nftables rule for each IP family. */
const perFamily = (rule: (ip: string, family: Family) => string): string[] =>
  FAMILIES.map((family) => rule(familyKeyword(family), family));
const hashes = new LRUCache<string, string>({
  max: MAX_CACHED_NAMES,
  memoMethod: (text) => hashForNftName(text).slice(0, 12),
});
const shortHash = (text: string): string => hashes.memo(text);

function addressSets(name: string, all: Iterable<Ip>): NftSets {
  const addresses = [...new Set(all)];
  return Object.fromEntries(
    FAMILIES.map((family) => [
      `${name}${family}`,
      {
        declaration: `type ipv${family}_addr;`,
        elements: addresses.filter((address) => ipFamily(address) === family),
      },
    ]),
  );
}

const endpointSets = new LRUCache<string, { addresses: Iterable<Ip>; sets: NftSets }>({
  max: MAX_CACHED_NAMES,
});

/** Returns the sets of named endpoints. Unchanged ones keep their identity, which spares a diff. */
function namedSets(
  side: 'from' | 'to',
  names: readonly string[],
  addressesOf: (name: string) => Iterable<Ip>,
): NftSets {
  const all = {};
  for (const name of names) {
    const [prefix, addresses] = [`${side}-${shortHash(name)}-`, addressesOf(name)];
    let last = endpointSets.get(prefix);
    if (last === undefined || !isDeepStrictEqual(last.addresses, addresses)) {
      last = { addresses, sets: addressSets(prefix, addresses) };
      endpointSets.set(prefix, last);
    }
    Object.assign(all, last.sets);
  }
  return all;
}

export function compileAllowTables(
  all: RuleEvaluator,
  state: AllowRuleCompilerInput,
): readonly NftTableSpec[] {
  const isInOverlay = new Map<Ip, boolean>();
  const isOverlayAddress = (address: Ip): boolean =>
    isInOverlay.getOrInsertComputed(address, () => anyCidrContains(state.overlay, address));
  const evaluator = selectLocalRules(all, state, isOverlayAddress);
  const { namedSources, namedTargets } = evaluator;
  // No local port may use the address of any rule's source, wherever that rule's target runs.
  const sourceAddresses = [...new Set(all.sources.values().flatMap(({ addresses }) => addresses))];
  const localTargets = [state.ports, state.hostIdentity ?? []]
    .flat()
    .filter((each) => evaluator.targetsOf(each).length > 0);
  const sets: NftSets = mergeDictionaries(
    addressSets('protected', [
      ...sourceAddresses,
      ...localTargets.flatMap((target) => target.addresses),
    ]),
    namedSets('from', namedSources, (name) => all.source(name).addresses),
  );
  const targetSets = (addressesOf: (to: string) => Ip[]): NftSets =>
    mergeDictionaries(
      addressSets('targets', namedTargets.flatMap(addressesOf)),
      namedSets('to', namedTargets, addressesOf),
    );
  const vms = state.vms.map((vm) => ({ ...vm, targets: evaluator.targetsOf(vm) }));
  const vmAddresses = new Set(vms.flatMap(({ addresses }) => addresses));
  const selected = (to: string): Ip[] => [
    ...all.targetAddresses(to).filter((address) => !vmAddresses.has(address)),
    ...vms.flatMap(({ targets, addresses }) => (targets.includes(to) ? addresses : [])),
  ];
  const published = (to: string): Ip[] => [
    ...selected(to),
    ...all.addressesOf(all.target(to).entries),
  ];
  const isSource = all.sources
    .keys()
    .some(
      (from) =>
        from !== ANY_SOURCE_KEYWORD && state.hostAddresses.some((each) => all.has(from, each)),
    );
  const selectedSets = targetSets(selected);
  const hostSets = mergeDictionaries(
    sets,
    selectedSets,
    // These sets include the targets on other hosts, regardless of which host published the name.
    addressSets(
      'all-targets',
      isSource ? [...state.formerTargets, ...all.namedTargets.flatMap(published)] : [],
    ),
  );
  const remoteVms = namedTargets.flatMap((to) => remoteVmAddresses(to, all, state));
  const portSets = mergeDictionaries(
    sets,
    remoteVms.length === 0
      ? selectedSets
      : targetSets((to) => [...selected(to), ...remoteVmAddresses(to, all, state)]),
    addressSets('overlay-sources', sourceAddresses.filter(isOverlayAddress)),
    addressSets('vms', [
      ...vmAddresses,
      ...remoteVms,
      // An operator can name a VM's address too. LAN addresses are left out, because the host's
      // other bridges may carry them.
      ...namedTargets.flatMap(selected).filter(isOverlayAddress),
    ]),
  );
  const chains = sharedChains(evaluator, state.routes);
  const routed = compileLanAntiSpoofingRules(state.routes, all, sourceAddresses);
  return [
    {
      ...TABLES.access[0],
      ...hostTable(evaluator, { ...state, isSource }, hostSets, chains, routed),
    },
    { ...TABLES.access[1], ...portTable(evaluator, state, portSets, chains, routed) },
  ];
}

/**
 * Returns an evaluator for the rules whose targets this host may have to filter. A named target is
 * left out only if nothing here has that name, and all of its addresses are those of other hosts'
 * workloads. A port that the router did not create may lead to any address.
 */
function selectLocalRules(
  all: RuleEvaluator,
  { hostIdentity, ports, vms }: HostDescription,
  isOverlayAddress: (address: Ip) => boolean,
): RuleEvaluator {
  const identities = [...(hostIdentity === null ? [] : [hostIdentity]), ...ports, ...vms];
  const local = new Set(identities.flatMap((each) => [...all.match(each).applied]));
  const hasForeignPorts = ports.some(({ kind }) => kind === 'foreign');
  const mayBeHere = (entry: DnsNameEntry): boolean =>
    hasForeignPorts ||
    isStaticEntry(entry) ||
    isDnsNameChosenByVm(entry) ||
    !isOverlayAddress(entry.data as Ip);
  return all.withTargets(
    (to) => !isNamedEndpoint(to) || local.has(to) || all.target(to).candidates.some(mayBeHere),
  );
}

/** Returns the addresses and networks for which the tables accept only what a rule allows. */
export function listProtectedTargets(
  evaluator: RuleEvaluator,
  { hostIdentity, ports, vms }: HostDescription,
): string[] {
  if (hostIdentity === null) return [];
  const identities = [hostIdentity, ...ports, ...vms];
  const targets = [
    ...identities.flatMap((each) => (evaluator.targetsOf(each).length > 0 ? each.addresses : [])),
    ...evaluator.namedTargets.flatMap((to) => evaluator.targetAddresses(to)),
    ...evaluator.targetNetworks.map(formatCidr),
  ];
  return [...new Set(targets)].sort();
}

/**
 * Returns the addresses of the VMs on other hosts that have a target's name, because a VM may
 * migrate to this host at any time. Any host can publish such a name, so it is ignored for an
 * address that belongs to a local VM or is already a target. It can therefore never allow traffic.
 */
function remoteVmAddresses(
  to: string,
  evaluator: RuleEvaluator,
  { vms }: AllowRuleCompilerInput,
): Ip[] {
  return evaluator
    .addressesOf(evaluator.target(to).entries.filter(isDnsNameChosenByVm))
    .filter((address) => !vms.some((vm) => vm.addresses.includes(address)))
    .filter((address) => evaluator.targetsOf({ addresses: [address], labels: [] }).length === 0);
}

const matchNetwork = (network: Cidr): string =>
  `${familyKeyword(ipFamily(network.address))} daddr ${formatCidr(network)}`;

/**
 * Builds the nftables chains that are needed in both the `inet` table and the `bridge` table. There
 * is one `allow-…` chain for each rule target. The `by-address` chain selects the `allow-…` chain
 * by destination address, for targets that don't have their own bridge port.
 */
function sharedChains(evaluator: RuleEvaluator, routes: readonly RoutedNetwork[]): NftChains {
  const render = renderersOf(evaluator.facts.ipv6Mapping);
  const allowChains = evaluator.targets.map((to) => {
    const rules = (!evaluator.deniesAll && evaluator.rulesByTarget.get(to)) || [];
    // A single rule keeps its list, which spares a diff.
    const lines = rules.length === 1 ? render(rules[0] as AllowRule) : rules.flatMap(render);
    return [`allow-${shortHash(to)}`, { rules: lines }] as const;
  });
  const targetJumps = jumpsByAddress(evaluator);
  const closedLans = routes.filter(({ isServedLocally }) => isServedLocally && evaluator.deniesAll);
  const filtered = [
    ...toTargets(evaluator),
    ...closedLans.map(({ network }) => matchNetwork(network)),
  ];
  return mergeDictionaries<NftChains[string]>(toDictionary(allowChains), {
    'by-address': { rules: filtered.map((match) => `${match} goto filter-by-address`) },
    'filter-by-address': { rules: ['jump always-allow', ...targetJumps, 'goto log-drop'] },
    // Don't log dropped broadcast or multicast packets, because they were not addressed
    // specifically to the protected workload.
    'log-drop': { rules: [`meta pkttype != 1-2 ${LOG}`, drop('no-rule')] },
    spoofed: { rules: [`${LOG} prefix "${SPOOFED_LOG_PREFIX}"`, drop('forged')] },
  });
}

/** Returns a jump to each target's `allow-…` chain. */
function jumpsByAddress(evaluator: RuleEvaluator): string[] {
  const matchesOf = (to: string): string[] =>
    isNamedEndpoint(to)
      ? perFamily((ip, family) => `${ip} daddr @to-${shortHash(to)}-${family}`)
      : evaluator.target(to).networks.map(matchNetwork);
  return evaluator.targets.flatMap((to) =>
    matchesOf(to).map((match) => `${match} jump allow-${shortHash(to)}`),
  );
}

const toTargets = (evaluator: RuleEvaluator, set = 'targets'): string[] => [
  ...perFamily((ip, family) => `${ip} daddr @${set}${family}`),
  ...evaluator.targetNetworks.map(matchNetwork),
];

const renderersOf = memoise((mapping: Ipv4ToIpv6Mapping) =>
  memoise((rule: AllowRule): readonly string[] =>
    compile(rule, mapping).map((each) => renderRule(each, 'ingress', 'accept')),
  ),
);

/** Converts an allow rule into filter rules. */
function compile({ from, ports }: AllowRule, mapping: Ipv4ToIpv6Mapping): Rule[] {
  const rest = {
    protocol: ports?.protocol ?? null,
    ports: ports && [[ports.first, ports.last] as const],
    endpoints: null,
  };
  if (from === ANY_SOURCE_KEYWORD) return [{ family: null, peer: null, ...rest }];
  if (isNamedEndpoint(from)) {
    const setOf = (family: Family): string => `from-${shortHash(from)}-${family}`;
    return FAMILIES.map((family) => ({
      family,
      peer: { kind: 'set', set: setOf(family) },
      ...rest,
    }));
  }
  const network = parseEndpointCidr(from);
  return mapping.withDerived(network === null ? [] : [network]).map((cidr) => {
    const peer = { kind: 'block', cidr, except: [] } as const;
    return { family: ipFamily(cidr.address), peer, ...rest };
  });
}

/** Returns the rules that accept the public clients of a target's published ports. */
function acceptPublishedPorts(evaluator: RuleEvaluator, identity: AllowRuleIdentity): string[] {
  const groups = Map.groupBy(
    evaluator.publishedPortsOf(identity),
    ({ address, ports }) => `${address} ${ports.protocol}`,
  );
  return [...groups.values()].map((group) => {
    const { address, ports } = group[0] as PublishedTarget;
    const family = ipFamily(address);
    const ip = familyKeyword(family);
    const nonClients = formatUniqueSubnets(selectFamily(family, evaluator.published.nonClients));
    const ranges = new Set(group.map((each) => formatPortRange(each.ports)));
    return `${ip} daddr ${address} ${ports.protocol.toLowerCase()} dport { ${[...ranges].join(', ')} } ${ip} saddr != { ${nonClients.join(', ')} } accept`;
  });
}

const admitRules = (targets: readonly string[], published: readonly string[]): string[] => [
  'jump always-allow',
  ...targets.map((to) => `jump allow-${shortHash(to)}`),
  ...published,
];

const filterRules = (targets: readonly string[], published: readonly string[]): string[] => [
  ...admitRules(targets, published),
  'goto log-drop',
];

/**
 * Builds the chains that filter the traffic between a `--no-masquerade` LAN and this host's other
 * LANs, which never crosses the bridge. The LAN is matched by interface, so that a machine cannot
 * evade the rules by using an address from elsewhere.
 */
function betweenLansChains(evaluator: RuleEvaluator, routes: readonly RoutedNetwork[]): NftChains {
  const served = routes.filter(({ isServedLocally }) => isServedLocally);
  const lans = served.map(({ network }) => formatCidr(network));
  const devices = new Set(served.flatMap(({ unmasqueradedDevice }) => unmasqueradedDevice ?? []));
  if (devices.size === 0 || lans.length < 2) return {};
  const crossings = [...devices].flatMap((device) => [
    `iifname "${device}" oifname != "${device}"`,
    ...lans.map((lan) => `ip saddr ${lan} iifname != "${device}" oifname "${device}"`),
  ]);
  return {
    'between-lans': {
      rules: [
        ...lans.map((lan) => `ip saddr ${lan} fib saddr . iif oif exists jump mark-verified`),
        ...crossings.map((match) => `${match} goto to-lans`),
      ],
    },
    'to-lans': { rules: lans.map((lan) => `ip daddr ${lan} goto to-lan-targets`) },
    'to-lan-targets': {
      rules: [
        ...toTargets(evaluator).map((to) => `${to} fib saddr . iif oif missing goto spoofed`),
        'goto by-address',
      ],
    },
  };
}

function hostTable(
  evaluator: RuleEvaluator,
  state: AllowRuleCompilerInput & { readonly isSource: boolean },
  sets: NftSets,
  chains: NftChains,
  routed: LanAntiSpoofingRules,
) {
  const { bridge, hostIdentity, hasConntrackLabels, isSource } = state;
  const isReply = replyMatches(hasConntrackLabels);
  const probeLabels = hasConntrackLabels ? [`ct direction reply ct label set ${PROBE_LABEL}`] : [];
  const from = `iifname "${bridge}"`;
  const to = `oifname "${bridge}"`;
  const notFrom = `iifname != "${bridge}"`;
  const notTo = `oifname != "${bridge}"`;
  const targets = hostIdentity === null ? [] : evaluator.targetsOf(hostIdentity);
  const published = hostIdentity === null ? [] : acceptPublishedPorts(evaluator, hostIdentity);
  const isClosed = hostIdentity === null || targets.length > 0 || evaluator.deniesAll;
  const ownedAddresses = state.hostAddresses;
  const dns = buildDnsException(state, state.dns, isClosed ? admitRules(targets, published) : null);
  const tagReplies = isReply.map((match) => `${match} meta priority set ${REPLY}`);
  const hook = (
    name: 'prerouting' | 'input' | 'forward' | 'output' | 'postrouting',
    rules: readonly string[],
  ) => ({ [name]: { hook: stage(`ip.${name}.access`), rules } });
  const dropSpoofedLans = routed.matches.map(
    (match) => `${match} fib saddr . iif oif missing goto spoofed`,
  );
  const afterSnat = [
    ...routed.matches.map((match) => `${match} ${to} goto routed-source`),
    ...(isSource
      ? perFamily(
          (ip, f) => `${ip} saddr @self${f} ct direction original ${from} ${to} goto masqueraded`,
        )
      : []),
  ];
  const betweenLans = betweenLansChains(evaluator, state.routes);
  return {
    sets: mergeDictionaries(
      sets,
      addressSets('self', ownedAddresses),
      addressSets(DNS_ADDRESS_SET, state.dns?.addresses ?? []),
    ),
    chains: mergeDictionaries(chains, {
      ...betweenLans,
      ...dns.chains,
      'always-allow': { rules: [...isReply.map((match) => `${match} accept`), ...ALWAYS] },
      host: { rules: filterRules(targets, published) },
      // A routed LAN and the machines that `weave expose` admits reach this host's overlay
      // addresses without crossing the bridge. Unattached containers may use their host's services.
      'outside-to-host': {
        rules: [
          'iif lo accept',
          'ct direction reply accept',
          ...dropSpoofedLans,
          ...state.routes.flatMap(({ unmasqueradedDevice: device }) =>
            device === null ? [] : `iifname "${device}" goto host`,
          ),
          `${fromLocalBridge(state)} accept`,
          'goto host',
        ],
      },
      'mark-verified': {
        rules: [
          // When conntrack picks up a TCP connection mid-stream, it can mistake the server for the
          // client. So don't mark the connection as verified if the packet probably comes from a
          // server, meaning that it is not an initial SYN and its source port is below 32768.
          'tcp flags & (syn | ack) != syn tcp sport < 32768 return',
          'ct direction reply return',
          ...(hasConntrackLabels
            ? [`ct label set ${VERIFIED_LABEL}`, `${hasLabel(VERIFIED_LABEL)} return`]
            : []),
          `ct mark set ct mark | ${VERIFIED_MARK}`,
        ],
      },
      // This chain checks traffic that is routed into the overlay from the host's other bridges and
      // networks.
      'routed-in': {
        rules: [
          ...perFamily((ip, f) => `${ip} saddr @protected${f} fib saddr ${to} goto spoofed`),
          ...dropSpoofedLans,
          'goto mark-verified',
        ],
      },
      // Filter before DNAT, so that allow rules match the port that is published on the host rather
      // than the container's port. The filter covers all of the host's addresses, because a
      // workload can also reach the host through the address of a physical NIC.
      ...hook('prerouting', [
        ...probeLabels,
        `${PRIORITY_IS} ${VERIFIED} ${from} jump mark-verified`,
        ...dns.prerouting,
        ...(isClosed ? [`${from} fib daddr type local goto host`] : []),
        ...(isClosed ? perFamily((ip, f) => `${ip} daddr @self${f} goto outside-to-host`) : []),
      ]),
      ...hook('input', [
        ...dns.input,
        `${from} fib daddr type != local goto ${isClosed ? 'host' : 'by-address'}`,
        ...(isClosed ? [] : [`${from} goto by-address`]),
      ]),
      ...hook('forward', [
        ...dns.forward,
        `${from} ${notTo} goto by-address`,
        `${notTo} ${'between-lans' in betweenLans ? 'goto between-lans' : 'accept'}`,
        `${notFrom} jump routed-in`,
        ...tagReplies,
      ]),
      ...hook('output', [
        `${notTo} accept`,
        ...probeLabels,
        // Check packets that this host generates for spoofed source addresses too. Linux lets any
        // local user send from an arbitrary IPv6 address.
        ...perFamily((ip, f) => `${ip} saddr @protected${f} fib saddr type != local goto spoofed`),
        'jump mark-verified',
        ...tagReplies,
      ]),
      // Drop a workload's traffic to a protected target if masquerading has changed its source to
      // this host's address. Otherwise the workload would gain the access that the rules grant to
      // this host.
      masqueraded: {
        rules: toTargets(evaluator, 'all-targets').map((match) => `${match} goto spoofed`),
      },
      // Only a gateway may route a LAN's connections into the overlay without masquerading them.
      // Bridged and locally generated packets have no input interface at this point.
      'routed-source': {
        rules: [...routed.fromOwnLans, `iif != 0 ${notFrom} ct direction original goto spoofed`],
      },
      ...(afterSnat.length > 0 && hook('postrouting', afterSnat)),
    }),
  };
}

function portTable(
  evaluator: RuleEvaluator,
  state: AllowRuleCompilerInput,
  sets: NftSets,
  chains: NftChains,
  routed: LanAntiSpoofingRules,
) {
  const { ports, hostIdentity, hasBridgeConntrack } = state;
  const known = ports.filter(({ kind }) => kind !== 'new');
  const filterChains: Record<string, { rules: readonly string[] }> = {};
  const verdictOf = (port: BridgePort): string => {
    const targets = evaluator.targetsOf(port);
    if (hostIdentity === null) return 'goto closed';
    if (targets.length === 0 && (port.hasLostNames || evaluator.deniesAll)) return 'goto closed';
    if (targets.length === 0) return port.kind === 'foreign' ? 'goto by-address' : 'accept';
    // The rules of one NIC must not open the address of another NIC on the same port.
    const byAddress = port.isShared ? ['jump by-address'] : [];
    const published = acceptPublishedPorts(evaluator, port);
    const name = `filter-${shortHash([...targets, ...byAddress, ...published].join(' '))}`;
    filterChains[name] = { rules: [...byAddress, ...filterRules(targets, published)] };
    return `goto ${name}`;
  };
  const verdicts = known.map((port) => `${toIndexKey(port.index)} : ${verdictOf(port)}`);
  const ownedAddresses = FAMILIES.map((family) => {
    const elements = ports.flatMap(({ index, addresses }) =>
      addresses
        .filter((address) => ipFamily(address) === family)
        .map((address) => `${toIndexKey(index)} . ${address}`),
    );
    return [
      `port-addresses${family}`,
      { declaration: `type iface_index . ipv${family}_addr;`, elements },
    ];
  });
  // Match the IP version with `meta protocol`, because that expression also matches IP packets in
  // VLAN-tagged frames.
  const matchProtocol = (ip: string): string => `meta protocol ${ip}`;
  // The hooks also see the host's other bridges, whose traffic must not be filtered.
  const isOtherBridge = `${IIF} != @known iifname != "${WEAVE_INTERFACE_NAME_PREFIX}*"`;
  return {
    sets: mergeDictionaries(sets, {
      ...Object.fromEntries(ownedAddresses),
      known: {
        declaration: 'type iface_index;',
        elements: known.map(({ index }) => `${toIndexKey(index)}`),
      },
      elsewhere: {
        declaration: 'type iface_index;',
        elements: state.otherPorts.map((index) => `${toIndexKey(index)}`),
      },
      ports: { declaration: 'type iface_index : verdict;', elements: verdicts },
    }),
    chains: mergeDictionaries(chains, filterChains, {
      'always-allow': {
        rules: [
          `ether type { 0x8100, 0x88a8 } ${drop('unfiltered')}`,
          ...perFamily(
            (ip, f) => `${PRIORITY_IS} ${REPLY} ${OIF} . ${ip} daddr @port-addresses${f} accept`,
          ),
          `${PRIORITY_IS} ${REPLY} meta l4proto { 1, 58 } accept`,
          'ether type arp accept',
          'udp sport 67 udp dport 68 accept',
          // Accept non-first fragments. They carry no ports, and are useless without the first
          // fragment.
          'ip frag-off & 0x1fff != 0 accept',
          'ether type ip6 frag frag-off != 0 accept',
          ...(hasBridgeConntrack ? [] : ['tcp flags & (syn | ack) != syn accept']),
          ...ALWAYS,
        ],
      },
      closed: { rules: ['jump always-allow', `${PRIORITY_IS} ${REPLY} accept`, drop('no-rule')] },
      // This chain handles packets from a new workload whose IP addresses are not known yet. It
      // accepts them, so that the workload can announce its addresses to the network.
      'from-new': {
        rules: [
          `${matchProtocol('ip6')} ip6 saddr fe80::/10 accept`,
          `meta priority set ${VERIFIED} accept`,
        ],
      },
      // A port that the router has not seen may be a VM's on the overlay bridge, which not every
      // kernel can tell. It keeps its traffic, but cannot pose as a rule's source in the overlay.
      'from-unlisted': {
        rules: [
          `${IIF} == @elsewhere accept`,
          ...perFamily(
            (ip, f) => `${matchProtocol(ip)} ${ip} saddr @overlay-sources${f} goto spoofed`,
          ),
          `${HAS_STACKED_PRIORITY_TAG} ${drop('unfiltered')}`,
          `${matchProtocol('arp')} arp saddr ip @overlay-sources4 ${drop('forged')}`,
        ],
      },
      'routed-source': {
        rules: [...routed.fromGateways, `${isOtherBridge} accept`, 'goto spoofed'],
      },
      enter: {
        hook: stage('bridge.prerouting.access'),
        rules: [
          ...routed.matches.map((match) => `${match} goto routed-source`),
          `meta iifgroup ${OVERLAY_INTERFACE_GROUP} accept`,
          ...perFamily(
            (ip, f) =>
              `${matchProtocol(ip)} ${IIF} . ${ip} saddr @port-addresses${f} meta priority set ${VERIFIED} accept`,
          ),
          `${isOtherBridge} goto from-unlisted`,
          `iifname "${OVERLAY_INTERFACE_NAME_PREFIX}*" accept`,
          'meta priority set none',
          ...perFamily((ip, f) => `${matchProtocol(ip)} ${ip} saddr @protected${f} goto spoofed`),
          // Drop frames that have two VLAN tags if the outer VLAN ID is 0. These rules cannot
          // inspect the packet behind two tags, but the receiver would strip the tags and accept
          // it.
          `${HAS_STACKED_PRIORITY_TAG} ${drop('unfiltered')}`,
          `${IIF} != @known goto from-new`,
          `${matchProtocol('arp')} arp saddr ip @protected4 ${IIF} . arp saddr ip != @port-addresses4 ${drop('forged')}`,
        ],
      },
      leave: {
        hook: stage('bridge.postrouting.access'),
        rules: [
          `${OIF} vmap @ports`,
          `oifname "${OVERLAY_INTERFACE_NAME_PREFIX}*" accept`,
          `oifname "${WEAVE_INTERFACE_NAME_PREFIX}*" goto closed`,
          // Any other port belongs to another bridge, or to a VM that has just arrived or that
          // started while the router was down. Filter packets to any address that such a VM may
          // have, and leave all other traffic unfiltered.
          'ip daddr @vms4 goto by-address',
        ],
      },
    }),
  };
}
