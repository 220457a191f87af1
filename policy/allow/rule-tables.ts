/**
 * Compiles the `weave allow` rules into two nftables tables. Traffic to a workload is filtered at
 * its bridge port, so the destination address and the path that the packet took don't matter.
 *
 *   bridge  enter   accepts a protected source address only from its own port   priority = VERIFIED
 *   inet            marks connections opened from a verified source             conntrack mark
 *                   tags their replies, and ICMP errors for any connection      priority = REPLY
 *                   filters traffic to this host or to a network behind it
 *   bridge  leave   filters traffic to a port; an unlisted port is closed
 *
 * Not every kernel supports conntrack in the bridge family, so the tables pass state in the
 * packet's priority field. Only replies bypass the rules, which makes a new rule apply immediately
 * to open connections. The connection must have a verified source; otherwise an attacker could
 * spoof a request from the target and have its own packets pass as replies.
 */
import { INTERFACE_PREFIX, RULE_TABLE } from '../../api/host-resources.js';
import { type Cidr, FAMILIES, type Family, formatCidr, type Ip, ipFamily } from '../../core/ip.js';
import type { NftTableSpec } from '../../host/firewall/table-change.js';
import { HOST_PORT_GROUP, HOST_PORT_PREFIX } from '../../host/linux/interface-names.js';
import { nftNameHash } from '../compiler/policy-rules.js';
import { LOG_GROUP, renderChainRules } from '../compiler/render.js';
import type { Rule } from '../compiler/ruleset.js';
import { type AllowRule, ANY, isNamedEndpoint } from './rule.js';
import { isSelfAssignedName, type RuleEvaluator, type RuleSubject } from './rule-evaluator.js';

export const RULE_TABLES = [
  { family: 'inet', name: RULE_TABLE },
  { family: 'bridge', name: RULE_TABLE },
] as const;
/** The log prefix for packets with a spoofed source address. */
export const SPOOFED_LOG_PREFIX = 'forged';

export interface BridgePort extends RuleSubject {
  /** The interface index. Unlike the interface name, it is not reused. */
  readonly index: number;
  /**
   * The kind of port. `new` is a workload whose names are not known yet. `foreign` is an interface
   * that Weave Net did not create, such as a VM's.
   */
  readonly kind: 'workload' | 'new' | 'foreign';
}

export interface AllowBridgeState {
  readonly bridge: string;
  /** The local host's identity, or null while the router is starting. */
  readonly self: RuleSubject | null;
  readonly ports: readonly BridgePort[];
  /** The VMs that have an address from this host, including VMs that are shut down. */
  readonly machines: readonly RuleSubject[];
  /** The port on which this host serves DNS to workloads, or null if DNS is disabled. */
  readonly dnsPort: number | null;
  /** Whether bridged packets pass through conntrack. */
  readonly tracksBridge: boolean;
}

/** Packet priority values that are used as tags. No TOS value maps to them. */
const VERIFIED = '574e:4e60';
const REPLY = '574e:4e70';
/**
 * The conntrack mark bit for a connection opened from a verified source. kube-proxy, CNI plugins
 * and Tailscale don't use this bit.
 */
const VERIFIED_MARK = '0x1000';
const IS_REPLY = [`ct direction reply ct mark & ${VERIFIED_MARK} != 0`, 'ct state related'];
const LOG = `limit rate 50/second log group ${LOG_GROUP}`;

/** nftables rules for the traffic that a target always accepts. */
const ALWAYS = [
  // IGMP, MLD and neighbour discovery. Protocols are given by number, because `nft` needs
  // /etc/protocols for most names.
  'ip protocol 2 accept',
  'meta l4proto 58 icmpv6 type 130-137 accept',
  // Multicast, except the groups that every host joins implicitly, which would expose all of the
  // target's UDP ports.
  'ip daddr 224.0.0.3-239.255.255.255 accept',
  'ip6 daddr ff02::3-ffff:: ip6 daddr != { ff02::1:ff00:0/104, ff05::2 } accept',
];

const ipKeyword = (family: Family): string => (family === 4 ? 'ip' : 'ip6');
/** Generates one nftables rule for each IP family. */
const perFamily = (rule: (ip: string, family: Family) => string): string[] =>
  FAMILIES.map((family) => rule(ipKeyword(family), family));
const shortHash = (end: string): string => nftNameHash(end).slice(0, 12);

type Sets = NftTableSpec['sets'];
type Chains = NftTableSpec['chains'];

function addressSets(name: string, all: Iterable<Ip>): Sets {
  const addresses = [...all];
  return Object.fromEntries(
    FAMILIES.map((family) => [
      `${name}${family}`,
      { type: `ipv${family}_addr`, elements: addresses.filter((one) => ipFamily(one) === family) },
    ]),
  );
}

export function compileAllowTables(
  groups: RuleEvaluator,
  state: AllowBridgeState,
): readonly NftTableSpec[] {
  const sources = [...new Set(groups.rules.map(({ from }) => from))].filter(isNamedEndpoint);
  const sourceAddresses = sources.flatMap((name) => [...groups.trustedAddresses(name)]);
  const protectedPorts = state.ports.filter((port) => groups.targetsOf(port).length > 0);
  const protectedHost =
    state.self !== null && groups.targetsOf(state.self).length > 0 ? [state.self] : [];
  const namedTargets = groups.targets.filter(isNamedEndpoint).map((to) => ({
    to,
    addresses: addressesOfTarget(to, groups, state),
  }));
  const sets: Sets = Object.assign(
    addressSets('guarded', [
      ...sourceAddresses,
      ...[...protectedPorts, ...protectedHost].flatMap((one) => one.addresses),
    ]),
    addressSets(
      'targets',
      namedTargets.flatMap(({ addresses }) => addresses),
    ),
    ...sources.map((name) =>
      addressSets(`from-${shortHash(name)}-`, groups.trustedAddresses(name)),
    ),
    ...namedTargets.map(({ to, addresses }) => addressSets(`to-${shortHash(to)}-`, addresses)),
  );
  const chains = sharedChains(groups);
  return [
    { ...RULE_TABLES[0], ...hostTable(groups, state, sets, chains) },
    { ...RULE_TABLES[1], ...portTable(groups, state, sets, chains) },
  ];
}

/**
 * Returns all addresses of a rule's target. VMs on other hosts are included, because they may
 * migrate here at any time.
 */
function addressesOfTarget(
  to: string,
  groups: RuleEvaluator,
  { machines }: AllowBridgeState,
): Ip[] {
  const isHere = (address: Ip): boolean => machines.some((one) => one.addresses.includes(address));
  return [
    ...groups.trustedAddresses(to),
    ...groups
      .addressesOf(groups.entriesOf(to).filter(isSelfAssignedName))
      .filter((one) => !isHere(one)),
    ...machines.flatMap(({ labels, addresses }) => (labels.includes(to) ? addresses : [])),
  ];
}

const matchNetwork = (network: Cidr): string =>
  `${ipKeyword(ipFamily(network.address))} daddr ${formatCidr(network)}`;

/**
 * Builds the chains that both tables use: an allow chain for each target, and dispatch by
 * destination address for targets without their own port.
 */
function sharedChains(groups: RuleEvaluator): Chains {
  const allowing = groups.targets.map((to) => {
    const rules = groups.rules
      .filter((one) => one.to === to)
      .flatMap((one) => compile(one, groups));
    const chain = { kind: 'policy', direction: 'ingress', policy: to, rules } as const;
    return [`allow-${shortHash(to)}`, { rules: renderChainRules(chain) }];
  });
  const matchesOf = (to: string): string[] =>
    isNamedEndpoint(to)
      ? perFamily((ip, family) => `${ip} daddr @to-${shortHash(to)}-${family}`)
      : groups.networksOf(to).map(matchNetwork);
  const addressed = groups.targets.flatMap((to) =>
    matchesOf(to).map((match) => `${match} jump allow-${shortHash(to)}`),
  );
  return {
    ...Object.fromEntries(allowing),
    'by-address': { rules: toTargets(groups).map((match) => `${match} goto addressed`) },
    addressed: { rules: ['jump always', ...addressed, 'goto refuse'] },
    // Don't log dropped broadcast or multicast packets, because they were not addressed to the
    // target.
    refuse: { rules: [`meta pkttype != 1-2 ${LOG}`, 'drop'] },
    forged: { rules: [`${LOG} prefix "${SPOOFED_LOG_PREFIX}"`, 'drop'] },
  };
}

const toTargets = (groups: RuleEvaluator): string[] => [
  ...perFamily((ip, family) => `${ip} daddr @targets${family}`),
  ...groups.targets.flatMap((to) => groups.networksOf(to).map(matchNetwork)),
];

/** Converts an allow rule into the rule format of the NetworkPolicy compiler. */
function compile({ from, ports }: AllowRule, groups: RuleEvaluator): Rule[] {
  const rest = {
    protocol: ports?.protocol ?? null,
    ports: ports && [[ports.first, ports.last] as const],
    endpoints: null,
  };
  if (from === ANY) return [{ family: null, peer: null, ...rest }];
  if (isNamedEndpoint(from)) {
    const setOf = (family: Family): string => `from-${shortHash(from)}-${family}`;
    return FAMILIES.map((family) => ({
      family,
      peer: { kind: 'set', set: setOf(family) },
      ...rest,
    }));
  }
  return groups.networksOf(from).map((cidr) => {
    const peer = { kind: 'block', cidr, except: [], exceptNodes: null } as const;
    return { family: ipFamily(cidr.address), peer, ...rest };
  });
}

const filterRules = (targets: readonly string[]): string[] => [
  'jump always',
  ...targets.map((to) => `jump allow-${shortHash(to)}`),
  'goto refuse',
];

function hostTable(groups: RuleEvaluator, state: AllowBridgeState, sets: Sets, chains: Chains) {
  const { bridge, self, dnsPort } = state;
  const [from, to] = [`iifname "${bridge}"`, `oifname "${bridge}"`];
  const [notFrom, notTo] = [`iifname != "${bridge}"`, `oifname != "${bridge}"`];
  const targets = self === null ? [] : groups.targetsOf(self);
  const isClosed = self === null || targets.length > 0;
  const own = self?.addresses ?? [];
  const isSource = groups.rules.some(
    (rule) => rule.from !== ANY && own.some((address) => groups.has(rule.from, address)),
  );
  const names = dnsPort === null ? [] : [`meta l4proto { 6, 17 } th dport ${dnsPort} accept`];
  const tagReplies = IS_REPLY.map((match) => `${match} meta priority set ${REPLY}`);
  const hook = (name: string, priority: number, rules: readonly string[]) => ({
    [name]: { hook: `type filter hook ${name} priority ${priority};`, rules },
  });
  return {
    sets: { ...sets, ...addressSets('self', own) },
    chains: {
      ...chains,
      always: { rules: [...IS_REPLY.map((match) => `${match} accept`), ...ALWAYS] },
      host: { rules: filterRules(targets) },
      begun: {
        rules: [
          // Don't mark a connection that conntrack picked up mid-stream if this end looks like the
          // server.
          'tcp flags & (syn | ack) != syn tcp sport < 32768 return',
          `ct direction original ct mark set ct mark | ${VERIFIED_MARK}`,
        ],
      },
      // Traffic that is routed to the overlay from other bridges or from the host's own networks.
      entering: {
        rules: [
          ...perFamily((ip, f) => `${ip} saddr @guarded${f} fib saddr ${to} goto forged`),
          'goto begun',
        ],
      },
      // Filter before DNAT, so that rules see a published port under its public number. Match every
      // local address, because workloads could also send to the host's NIC address.
      ...hook('prerouting', -160, [
        `meta priority ${VERIFIED} ${from} jump begun`,
        ...names.flatMap((rule) => perFamily((ip, f) => `${ip} daddr @self${f} ${rule}`)),
        ...(isClosed ? [`${from} fib daddr type local goto host`] : []),
      ]),
      ...hook('input', -5, [
        `${from} fib daddr type != local goto ${isClosed ? 'host' : 'by-address'}`,
        ...(isClosed ? [] : [`${from} goto by-address`]),
      ]),
      ...hook('forward', -5, [
        `${from} ${notTo} goto by-address`,
        `${notTo} accept`,
        `${notFrom} jump entering`,
        ...tagReplies,
      ]),
      ...hook('output', -5, [
        `${notTo} accept`,
        // Check locally generated packets too, because any local user can send from any IPv6
        // address.
        ...perFamily((ip, f) => `${ip} saddr @guarded${f} fib saddr type != local goto forged`),
        'jump begun',
        ...tagReplies,
      ]),
      // Stop a workload from gaining the host's permissions by having its traffic masqueraded.
      masqueraded: { rules: toTargets(groups).map((match) => `${match} goto forged`) },
      ...hook(
        'postrouting',
        110,
        isSource
          ? perFamily(
              (ip, f) =>
                `${ip} saddr @self${f} ct direction original ${from} ${to} goto masqueraded`,
            )
          : [],
      ),
    },
  };
}

function portTable(groups: RuleEvaluator, state: AllowBridgeState, sets: Sets, chains: Chains) {
  const { ports, self, tracksBridge } = state;
  const known = ports.filter(({ kind }) => kind !== 'new');
  const filterChains: Record<string, { rules: readonly string[] }> = {};
  const verdictOf = (port: BridgePort): string => {
    const targets = groups.targetsOf(port);
    if (self === null) return 'goto closed';
    if (targets.length === 0) return port.kind === 'foreign' ? 'goto by-address' : 'accept';
    const name = `judge-${shortHash(targets.join(' '))}`;
    filterChains[name] = { rules: filterRules(targets) };
    return `goto ${name}`;
  };
  const verdicts = known.map((port) => `${port.index} : ${verdictOf(port)}`);
  const own = FAMILIES.map((family) => {
    const elements = ports.flatMap(({ index, addresses }) =>
      addresses.filter((one) => ipFamily(one) === family).map((one) => `${index} . ${one}`),
    );
    return [`own${family}`, { type: `iface_index . ipv${family}_addr`, elements }];
  });
  // Matching on `meta protocol` lets `nft` see IP packets inside a VLAN tag too.
  const sent = (ip: string): string => `meta protocol ${ip}`;
  return {
    sets: {
      ...sets,
      ...Object.fromEntries(own),
      ...addressSets(
        'machines',
        state.machines.flatMap(({ addresses }) => addresses),
      ),
      known: { type: 'iface_index', elements: known.map(({ index }) => `${index}`) },
      ports: { type: 'iface_index : verdict', elements: verdicts },
    },
    chains: {
      ...chains,
      ...filterChains,
      always: {
        rules: [
          'ether type { 0x8100, 0x88a8 } drop',
          ...perFamily((ip, f) => `meta priority ${REPLY} oif . ${ip} daddr @own${f} accept`),
          `meta priority ${REPLY} meta l4proto { 1, 58 } accept`,
          'ether type arp accept',
          'udp sport 67 udp dport 68 accept',
          // Accept non-first fragments. They carry no ports, and are useless without the first
          // fragment.
          'ip frag-off & 0x1fff != 0 accept',
          'ether type ip6 frag frag-off != 0 accept',
          ...(tracksBridge ? [] : ['tcp flags & (syn | ack) != syn accept']),
          ...ALWAYS,
        ],
      },
      closed: { rules: ['jump always', `meta priority ${REPLY} accept`, 'drop'] },
      // A new workload's addresses are not known yet, but it must be able to announce them.
      'from-new': {
        rules: [
          `${sent('ip6')} ip6 saddr fe80::/10 accept`,
          `meta priority set ${VERIFIED} accept`,
        ],
      },
      enter: {
        // Run after the `weave-ports` table, which records the addresses that each port uses.
        hook: 'type filter hook prerouting priority -240;',
        rules: [
          `meta iifgroup ${HOST_PORT_GROUP} accept`,
          ...perFamily(
            (ip, f) =>
              `${sent(ip)} iif . ${ip} saddr @own${f} meta priority set ${VERIFIED} accept`,
          ),
          // This hook also sees the host's other bridges, whose traffic must not be filtered.
          `iif != @known iifname != "${INTERFACE_PREFIX}*" accept`,
          `iifname "${HOST_PORT_PREFIX}*" accept`,
          'meta priority set none',
          ...perFamily((ip, f) => `${sent(ip)} ${ip} saddr @guarded${f} goto forged`),
          // Drop double-tagged frames whose outer VLAN ID is 0. Two tags hide the packet from these
          // rules, and receivers strip such tags.
          'meta protocol { 0x8100, 0x88a8 } @ll,116,12 0 drop',
          'iif != @known goto from-new',
          `${sent('arp')} arp saddr ip @guarded4 iif . arp saddr ip != @own4 drop`,
        ],
      },
      leave: {
        hook: 'type filter hook postrouting priority -240;',
        rules: [
          'oif vmap @ports',
          `oifname "${HOST_PORT_PREFIX}*" accept`,
          `oifname "${INTERFACE_PREFIX}*" goto closed`,
          // Match VMs by address, because one may start while no router is running. Any other
          // unlisted port belongs to another bridge.
          'ip daddr @machines4 goto by-address',
        ],
      },
    },
  };
}
