/**
 * Renders a ruleset as one atomic `nft -f` transaction. Objects are added before the rules that
 * refer to them, and removed after those rules. Injection is impossible, because every string is
 * generated here or validated by parse.ts, and Kubernetes object names never appear in the script.
 */
import { NPC_NFT_TABLE } from '../../api/host-resources.js';
import { FAMILIES, type Family, formatCidr, type Ip, ipFamily } from '../../core/ip.js';
import {
  BRIDGE_FILTER_TABLE_NAME,
  DELETE_BRIDGE_TABLE_SCRIPT,
  MULTICAST_REPORT_MATCHES,
  renderBridgeFilterChange,
  renderBridgeFilterTable,
} from './frame-rules.js';
import {
  type Chain,
  type ClusterPolicyChain,
  type Direction,
  EMPTY_RULESET_FIELDS,
  type GroupChain,
  type LocalTrafficMatchMethod,
  type NamedSet,
  type Rule,
  type Ruleset,
} from './ruleset.js';

const TABLE = `inet ${NPC_NFT_TABLE}`;
export const NETWORK_POLICY_TABLES = [
  { family: 'inet', name: NPC_NFT_TABLE },
  { family: 'bridge', name: BRIDGE_FILTER_TABLE_NAME },
] as const;
/** A script that deletes both tables, and succeeds even if they don't exist. */
export const DELETE_POLICY_TABLES_SCRIPT = `add table ${TABLE}\ndelete table ${TABLE}\n${DELETE_BRIDGE_TABLE_SCRIPT}\n`;
/** The NFLOG group for dropped packets. Weave Net 2 used the same group. */
export const DROP_NFLOG_GROUP = 86;

/** An nftables verdict map from the local pod addresses of one IP family to their chains. */
interface VerdictMap {
  readonly name: string;
  readonly family: Family;
  readonly entries: ReadonlyMap<Ip, string>;
}

/**
 * Returns the nftables verdict maps, each for IPv4 and IPv6. The `entries` of each map contain the
 * addresses of both IP families, so the caller must filter them.
 */
function verdictMaps(ruleset: Ruleset): VerdictMap[] {
  const maps = { ingress: ruleset.ingress, egress: ruleset.egress, 'to-node': ruleset.toNode };
  return Object.entries(maps).flatMap(([name, entries]) =>
    FAMILIES.map((family) => ({ name: `${name}${family}`, family, entries })),
  );
}

const HAIRPIN_SET = 'self';

/**
 * Returns the nftables sets that let an isolated pod connect to itself, one set for each IP family.
 * Each element has the pod's address as both source and destination. Such hairpin traffic occurs
 * when a Service picks the sending pod as its backend.
 */
function hairpinSets(
  ruleset: Ruleset,
): { readonly name: string; readonly family: Family; readonly elements: ReadonlySet<string> }[] {
  const addresses = [...isolatedAddresses(ruleset)];
  return FAMILIES.map((family) => {
    const familyAddresses = addresses.filter((address) => ipFamily(address) === family);
    return {
      name: `${HAIRPIN_SET}${family}`,
      family,
      elements: new Set(familyAddresses.map(toItself)),
    };
  });
}

const toItself = (address: Ip): string => `${address} . ${address}`;

/** Returns the addresses of all isolated local pods. */
const isolatedAddresses = ({ ingress, egress }: Ruleset): ReadonlySet<Ip> =>
  new Set([...ingress.keys(), ...egress.keys()]);

/** Renders a script that replaces the tables completely. */
export function renderRuleset(ruleset: Ruleset): string {
  const lines = [
    // Add the table first, so that deleting it cannot fail.
    `add table ${TABLE}`,
    `delete table ${TABLE}`,
    `add table ${TABLE}`,
    ...verdictMaps(ruleset).map(
      ({ name, family }) => `add map ${TABLE} ${name} { type ipv${family}_addr : verdict; }`,
    ),
    ...hairpinSets(ruleset).map(
      ({ name, family }) =>
        `add set ${TABLE} ${name} { type ipv${family}_addr . ipv${family}_addr; }`,
    ),
  ];
  const empty = { ...ruleset, ...EMPTY_RULESET_FIELDS };
  const fixed = Object.entries(buildStaticChains(ruleset));
  for (const [name] of fixed) lines.push(`add chain ${TABLE} ${name}${hookClause(name, ruleset)}`);
  for (const [name, rules] of fixed) lines.push(...ruleLines(name, rules));
  return text([...lines, ...changeLines(empty, ruleset), ...renderBridgeFilterTable(ruleset)]);
}

/**
 * Renders a script that changes `before` into `after`. Returns an empty string if nothing has
 * changed.
 */
export function renderRulesetChange(before: Ruleset, after: Ruleset): string {
  const sameBase =
    before.allowMulticast === after.allowMulticast &&
    before.ownPackets === after.ownPackets &&
    before.closedBridge === after.closedBridge;
  if (before.ports !== null && after.ports === null) {
    return `${renderRuleset(after)}${DELETE_BRIDGE_TABLE_SCRIPT}\n`;
  }
  if (!sameBase || (before.ports === null) !== (after.ports === null)) return renderRuleset(after);
  const frames =
    before.ports === null || after.ports === null
      ? []
      : renderBridgeFilterChange(before.ports, after.ports, after.allowMulticast);
  // A chain's hook cannot be changed in place, so recreate the chain.
  const hooks = Object.entries(buildStaticChains(after)).flatMap(([name, rules]) =>
    hookClause(name, before) === hookClause(name, after)
      ? []
      : [
          `flush chain ${TABLE} ${name}`,
          `delete chain ${TABLE} ${name}`,
          `add chain ${TABLE} ${name}${hookClause(name, after)}`,
          ...ruleLines(name, rules),
        ],
  );
  return text([...changeLines(before, after), ...hooks, ...frames]);
}

const text = (lines: readonly string[]): string =>
  lines.length === 0 ? '' : `${lines.join('\n')}\n`;

const ruleLines = (chain: string, rules: readonly string[]): string[] =>
  rules.map((body) => `add rule ${TABLE} ${chain} ${body}`);

/**
 * The netfilter priority of the network policy chains. They run after the DNAT for Kubernetes
 * Services (-100), and before ordinary filter chains (0).
 */
export const HOOK_PRIORITY = -5;

/**
 * The priority of the `input` chain. It runs after IPVS (99) has taken the packets for Services,
 * which would otherwise look like connections to the node.
 */
const INPUT_HOOK_PRIORITY = 110;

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
 * Returns the clause that attaches a chain to its netfilter hook, or an empty string if the chain
 * is not attached. Each base chain is named after its hook.
 */
function hookClause(chain: string, ruleset: Ruleset): string {
  const clause = (priority: number): string =>
    ` { type filter hook ${chain} priority ${priority}; policy accept; }`;
  if (chain === 'input' && ruleset.toNode.size > 0) return clause(INPUT_HOOK_PRIORITY);
  if ((chain === 'forward' || chain === 'output') && isHooked(ruleset))
    return clause(HOOK_PRIORITY);
  return '';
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
  const checkSource = (map: string): string[] => [
    // Egress policies tag allowed packets with a special value in the priority field. If a packet
    // already has that value, for example because other software has set it, clear the field first.
    `${IS_ALLOWED} ${CLEAR_MARK}`,
    `ip saddr vmap @${map}4`,
    `ip6 saddr vmap @${map}6`,
    `${IS_ALLOWED} ${CLEAR_MARK} return`,
  ];
  const ingress = ['ip daddr vmap @ingress4', 'ip6 daddr vmap @ingress6'];
  if (closedBridge !== null) ingress.push(`oifname ${JSON.stringify(closedBridge)} drop`);
  const chains = {
    egress: checkSource('egress'),
    ingress,
    forward: [known, ...filterRules],
    input: [known, ...exemptions, ...checkSource('to-node')],
  };
  if (ruleset.ownPackets === null) return chains;
  return { ...chains, output: [known, OWN_PACKETS[ruleset.ownPackets], ...filterRules] };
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
  `add table ${TABLE}-test`,
  `add chain ${TABLE}-test output { type filter hook output priority ${HOOK_PRIORITY}; }`,
  `add rule ${TABLE}-test output ${OWN_PACKETS.addresses}`,
  `delete table ${TABLE}-test\n`,
].join('\n');

/**
 * The value that an egress policy writes to a packet's priority field to mark the packet as
 * allowed. A pod cannot forge this value. The kernel never maps a TOS field to this value, and it
 * resets the priority when a packet crosses a veth pair.
 */
const ALLOWED = '574e:4e50';
const IS_ALLOWED = `meta priority ${ALLOWED}`;
/** The value that a Pass rule writes to the priority field to skip the rest of the Admin tier. */
const PASSED = '574e:4e51';
const CLEAR_MARK = 'meta priority set none';
const ALLOW: { readonly [D in Direction]: string } = {
  egress: `meta priority set ${ALLOWED} return`,
  ingress: 'accept',
};

function changeLines(before: Ruleset, after: Ruleset): string[] {
  const lines: string[] = [];
  for (const [name, set] of after.sets) lines.push(...setChange(name, before.sets.get(name), set));
  const changed = [...after.chains].filter(([name, chain]) => {
    const old = before.chains.get(name);
    if (old === chain) return false;
    return (
      old === undefined || renderChainRules(old).join('\n') !== renderChainRules(chain).join('\n')
    );
  });
  for (const [name] of changed) {
    lines.push(`${before.chains.has(name) ? 'flush' : 'add'} chain ${TABLE} ${name}`);
  }
  for (const [name, chain] of changed) {
    for (const body of renderChainRules(chain)) lines.push(`add rule ${TABLE} ${name} ${body}`);
  }
  const old = verdictMaps(before);
  // Both rulesets have the same maps in the same order, so they can be compared by index.
  for (const [at, map] of verdictMaps(after).entries()) lines.push(...mapChange(map, old[at]));
  lines.push(...hairpinSetChange(isolatedAddresses(before), isolatedAddresses(after)));
  const gone = [...before.chains].filter(([name]) => !after.chains.has(name));
  // Delete the chains that combine several policies before the chains of individual policies.
  // nftables cannot delete a chain while another chain still jumps to it.
  gone.sort(([, a], [, b]) => Number(b.kind === 'group') - Number(a.kind === 'group'));
  for (const [name] of gone) lines.push(`flush chain ${TABLE} ${name}`);
  for (const [name] of gone) lines.push(`delete chain ${TABLE} ${name}`);
  for (const name of before.sets.keys()) {
    if (!after.sets.has(name)) lines.push(`delete set ${TABLE} ${name}`);
  }
  return lines;
}

function setChange(name: string, before: NamedSet | undefined, after: NamedSet): string[] {
  // The compiler reuses the same object for a set that has not changed.
  if (before === after) return [];
  const lines: string[] = [];
  if (before === undefined) {
    const port = after.type === 'endpoint' ? ' . inet_service' : '';
    lines.push(`add set ${TABLE} ${name} { type ipv${after.family}_addr${port}; }`);
  }
  return [...lines, ...elementChange(name, before?.elements ?? new Set(), after.elements)];
}

/**
 * Returns the nft commands that update the sets which let isolated pods connect to themselves.
 * `before` and `after` are the old and new addresses of the isolated pods.
 */
function hairpinSetChange(before: ReadonlySet<Ip>, after: ReadonlySet<Ip>): string[] {
  const gone = [...before].filter((address) => !after.has(address));
  const fresh = [...after].filter((address) => !before.has(address));
  if (gone.length + fresh.length === 0) return [];
  return FAMILIES.flatMap((family) => {
    const ofFamily = (addresses: readonly Ip[]): ReadonlySet<string> =>
      new Set(addresses.filter((one) => ipFamily(one) === family).map(toItself));
    return elementChange(`${HAIRPIN_SET}${family}`, ofFamily(gone), ofFamily(fresh));
  });
}

function elementChange(
  name: string,
  before: ReadonlySet<string>,
  after: ReadonlySet<string>,
): string[] {
  const gone = [...before].filter((element) => !after.has(element));
  const fresh = [...after].filter((element) => !before.has(element));
  const lines: string[] = [];
  if (gone.length > 0) lines.push(`delete element ${TABLE} ${name} { ${gone.join(', ')} }`);
  if (fresh.length > 0) lines.push(`add element ${TABLE} ${name} { ${fresh.join(', ')} }`);
  return lines;
}

function mapChange(after: VerdictMap, before: VerdictMap | undefined): string[] {
  const { name, family, entries } = after;
  const old = before?.entries ?? new Map<Ip, string>();
  const changed = (a: ReadonlyMap<Ip, string>, b: ReadonlyMap<Ip, string>): string =>
    [...a]
      .filter(([address, chain]) => b.get(address) !== chain && ipFamily(address) === family)
      .map(([address, chain]) => `${address} : jump ${chain}`)
      .join(', ');
  const [gone, fresh] = [changed(old, entries), changed(entries, old)];
  const lines: string[] = [];
  if (gone !== '') lines.push(`delete element ${TABLE} ${name} { ${gone} }`);
  if (fresh !== '') lines.push(`add element ${TABLE} ${name} { ${fresh} }`);
  return lines;
}

/** Returns the nftables rules for a chain. */
export function renderChainRules(chain: Chain): string[] {
  if (chain.kind === 'group') return groupRules(chain);
  if (chain.kind === 'cluster-policy') return clusterPolicyRules(chain);
  return chain.rules.map((rule) => ruleBody(rule, chain.direction, ALLOW[chain.direction]));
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
  return [...adminRules, ...jumps, ...returnIfAllowed, logDrop(direction), 'drop'];
}

function clusterPolicyRules({ direction, id, tier, rules }: ClusterPolicyChain): string[] {
  const verdicts = {
    Accept: ALLOW[direction],
    Deny: `${logDrop(`${direction} ${id}`)} drop`,
    // No tier follows the Baseline tier, and the default is to allow.
    Pass: tier === 'Admin' ? `meta priority set ${PASSED} return` : ALLOW[direction],
  };
  return rules.map((rule) => ruleBody(rule, direction, verdicts[rule.action]));
}

function ruleBody(rule: Rule, direction: Direction, verdict: string): string {
  const { family, peer, protocol, ports, endpoints } = rule;
  const ip = family === 6 ? 'ip6' : 'ip';
  const field = `${ip} ${direction === 'ingress' ? 'saddr' : 'daddr'}`;
  const parts: string[] = [];
  if (peer?.kind === 'set') parts.push(`${field} @${peer.set}`);
  if (peer?.kind === 'broadcast') parts.push('meta pkttype broadcast');
  if (peer?.kind === 'block') {
    parts.push(
      // For a /0 prefix, match the IP family instead of the address. nft removes an address match
      // with a /0 prefix, and the rule would then match both IPv4 and IPv6.
      peer.cidr.prefixLength === 0
        ? `meta nfproto ipv${family === 6 ? 6 : 4}`
        : `${field} ${formatCidr(peer.cidr)}`,
    );
    if (peer.except.length > 0)
      parts.push(`${field} != { ${peer.except.map(formatCidr).join(', ')} }`);
    if (peer.exceptNodes !== null) parts.push(`${field} != @${peer.exceptNodes}`);
  }
  const name = protocol?.toLowerCase();
  if (endpoints !== null) parts.push(`${ip} daddr . ${name} dport @${endpoints}`);
  else if (ports !== null) {
    const ranges = ports.map(([first, last]) => (first === last ? first : `${first}-${last}`));
    parts.push(`${name} dport { ${ranges.join(', ')} }`);
  } else if (protocol !== null) parts.push(`meta l4proto ${name}`);
  return [...parts, verdict].join(' ');
}
