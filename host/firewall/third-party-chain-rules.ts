/**
 * Analyses nftables chains that belong to other programs, and builds the `nft` scripts that make
 * them accept overlay traffic. third-party-chain-manager.ts applies the scripts.
 * Source: spec/weave-net-2/host-network.md 6; nft(8).
 */

import { NFT_TABLE } from '../../lib/api/host-resource-names.ts';
import { formatUniqueSubnets } from '../../lib/core/cidr-validation.ts';
import { isDockerBridge } from '../../lib/core/containers.ts';
import type { NftChainInfo, NftRuleInfo } from '../../lib/core/nftables-types.ts';
import { type BridgeNames, NODE_VETH } from '../linux/interface-names.ts';
import type { LinkState } from '../linux/link-state.ts';
import type { RoutedLanSubnets } from './ruleset-input.ts';
import { matchLocalTransit } from './unmasqueraded-lan-rules.ts';

interface ThirdPartyNftChainRef {
  /** The chain's full name as written in `nft` scripts: `family table chain`. */
  readonly key: string;
  readonly family: 'ip' | 'ip6' | 'inet';
  readonly table: string;
  readonly name: string;
}

/** A base chain that belongs to another program and filters forwarded or incoming packets. */
export interface ThirdPartyNftChain extends ThirdPartyNftChainRef {
  readonly hook: 'prerouting' | 'forward' | 'input';
  readonly dropsByDefault: boolean;
}

export interface AcceptRuleConfig {
  readonly bridge: string;
  /** The bridge's MAC address, in colon-separated form. */
  readonly bridgeMac: string;
  /** The interfaces on which DNS queries from workloads and containers arrive. */
  readonly dnsInterfaces: readonly string[];
  /** The overlay networks in which this host has an address (`weave expose`), in CIDR notation. */
  readonly networks: readonly string[];
  /** The IPv4 LANs that this host routes. */
  readonly lans: Pick<RoutedLanSubnets, 'offeredLans' | 'unmasqueraded'>;
  /** The port of the local DNS server, or null if DNS is disabled. */
  readonly dnsPort: number | null;
  /** Whether pods' traffic to other nodes passes the node veth (node-traffic-rules.ts). */
  readonly hasNodeVeth?: boolean;
}

/**
 * Maximum number of Docker bridges from which DNS queries are accepted. Each bridge adds two rules
 * to the input path.
 */
const MAX_DOCKER_BRIDGES = 64;

/**
 * Returns the interfaces on which DNS queries are accepted: the Weave bridge, followed by Docker's
 * bridges.
 */
export function listDnsClientInterfaces(
  links: readonly Pick<LinkState, 'name' | 'kind'>[],
  { bridge, dockerBridges }: BridgeNames,
): readonly string[] {
  const names = links.filter(({ kind }) => kind === 'bridge').map(({ name }) => name);
  const dockerBridgeNames = names.filter(
    (name) => name !== bridge && isDockerBridge(name, dockerBridges),
  );
  return [bridge, ...dockerBridgeNames.sort().slice(-MAX_DOCKER_BRIDGES)];
}

/** Address families by their kernel numbers. Source: linux/netfilter.h. */
const FAMILIES = new Map([
  [1, 'inet'],
  [2, 'ip'],
  [10, 'ip6'],
] as const);
const HOOKS = new Map([
  [0, 'prerouting'],
  [1, 'input'],
  [2, 'forward'],
] as const);
/** Matches names that need no quoting in `nft` scripts. Other names do not occur in practice. */
const PLAIN_NAME = /^[A-Za-z_][\w./-]*$/;

/**
 * Returns a reference to the chain, or null if its family is unsupported or its name would need
 * quoting.
 */
export function toThirdPartyChainRef({
  family: number,
  table,
  name,
}: NftChainInfo): ThirdPartyNftChainRef | null {
  const family = FAMILIES.get(number as 1);
  if (family === undefined || !PLAIN_NAME.test(table) || !PLAIN_NAME.test(name)) return null;
  return { key: `${family} ${table} ${name}`, family, table, name };
}

export function selectThirdPartyFilterChains(
  chains: readonly NftChainInfo[],
): ThirdPartyNftChain[] {
  return chains.flatMap((chain) => {
    const place = toThirdPartyChainRef(chain);
    const hook = HOOKS.get(chain.hook?.number as 1);
    if (place === null || hook === undefined || chain.hook?.type !== 'filter') return [];
    if (place.table === NFT_TABLE) return [];
    return [{ ...place, hook, dropsByDefault: chain.hook.dropsByDefault }];
  });
}

/**
 * Returns whether another program's chain would drop workload traffic that it has no rule for. This
 * is true for an input or forward chain whose policy or last rule drops all packets. It is also
 * true for a prerouting chain that performs reverse path filtering, such as firewalld's with
 * `IPv6_rpfilter`.
 */
export function chainDropsByDefault(
  chain: ThirdPartyNftChain,
  rules: readonly NftRuleInfo[],
): boolean {
  if (chain.hook === 'prerouting') return filtersReversePath(chain, rules);
  const last = rules.at(-1);
  return chain.dropsByDefault || (last !== undefined && refusesAll(last));
}

function refusesAll({ expressionSummaries }: NftRuleInfo): boolean {
  const isOpen = expressionSummaries.slice(0, -1).every((step) => HARMLESS.test(step));
  return isOpen && REFUSAL.test(expressionSummaries.at(-1) ?? '');
}

/**
 * Returns whether the chain does reverse path filtering. If br_netfilter is loaded, such a chain
 * also sees bridged packets, and drops them if the host has no route back to the sending workload.
 */
function filtersReversePath(chain: ThirdPartyNftChain, rules: readonly NftRuleInfo[]): boolean {
  const fibRules = rules.filter(({ expressionSummaries }) => expressionSummaries.includes('fib'));
  const isRefusing = ({ expressionSummaries }: NftRuleInfo): boolean =>
    REFUSAL.test(expressionSummaries.at(-1) ?? '');
  return (
    !isIptablesChain(chain) && fibRules.some((rule) => chain.dropsByDefault || isRefusing(rule))
  );
}

const HARMLESS = /^(counter|log|comment)$/;
/** Matches verdicts that refuse a packet. `REJECT` is the iptables extension. */
const REFUSAL = /^(drop|reject|REJECT)$/;

const POSTROUTING = 4;

export const isThirdPartySnatChain = ({ table, hook }: NftChainInfo): boolean =>
  table !== NFT_TABLE && hook?.type === 'nat' && hook.number === POSTROUTING;

/**
 * Returns a reference to the helper chain that holds the router's accept rules for another
 * program's chain. The router adds only one rule to the other program's chain, which jumps to the
 * helper chain.
 *
 * The router recognises its rules by the helper chain's name. It cannot use rule comments for this,
 * because many tools discard them when they save and restore a ruleset.
 */
export function getAcceptChainRef(
  bridge: string,
  { family, table, name }: ThirdPartyNftChain,
): ThirdPartyNftChainRef {
  const acceptChain = `${getAcceptChainPrefix(bridge)}${name}`;
  return { key: `${family} ${table} ${acceptChain}`, family, table, name: acceptChain };
}

/**
 * Returns the name prefix of the router's accept chains: the bridge name followed by a slash.
 * Interface names cannot contain a slash, so the prefix is unambiguous.
 */
export const getAcceptChainPrefix = (bridge: string): string => `${bridge}/`;

/** Returns a predicate that matches rules that jump to the named chain. */
export const createChainJumpMatcher =
  (chain: string) =>
  ({ expressionSummaries }: NftRuleInfo): boolean =>
    expressionSummaries.includes(`jump ${chain}`);

/** Matches jumps to Weave Net 2's network policy chains. */
const LEGACY_POLICY_JUMP = /^jump WEAVE-NPC(-EGRESS)?$/;

/**
 * Returns the jumps to Weave Net 2's network policy chains, and the rule that drops the remaining
 * traffic. Weave Net 2 leaves these rules behind when it exits, and they block workloads that are
 * created later.
 */
export function findLegacyNetworkPolicyRules(
  rules: readonly NftRuleInfo[],
  bridge: string,
): NftRuleInfo[] {
  const policyJumps = rules.filter(({ expressionSummaries }) =>
    expressionSummaries.some((step) => LEGACY_POLICY_JUMP.test(step)),
  );
  if (policyJumps.length === 0) return [];
  const dropsAll = `oifname, == ${bridge}, drop`;
  const drops = rules.filter(
    ({ expressionSummaries }) =>
      expressionSummaries.filter((step) => step !== 'counter').join(', ') === dropsAll,
  );
  return [...policyJumps, ...drops];
}

/**
 * Returns a fingerprint of a list of rules, for detecting changes. Rule handles and counters are
 * ignored.
 */
export const fingerprintRules = (rules: readonly NftRuleInfo[]): string =>
  rules.map(({ digest }) => digest).join();

/**
 * Matches jumps to Docker's `DOCKER-USER` chain and to kube-proxy's `KUBE-*` chains. These chains
 * drop packets deliberately, so the router's accept rules must come after them.
 */
const GUARDS = /^jump (KUBE-.*|DOCKER-USER)$/;

const isGuard = ({ expressionSummaries }: NftRuleInfo): boolean =>
  expressionSummaries.some((step) => GUARDS.test(step));

/** Returns the rules that precede the first unconditional drop. Later rules are unreachable. */
function reachableRules(rules: readonly NftRuleInfo[]): readonly NftRuleInfo[] {
  const end = rules.findIndex(refusesAll);
  return end < 0 ? rules : rules.slice(0, end);
}

/**
 * Returns the operator's rules that block particular addresses or ports. The search ends at any
 * other refusal or jump, because that may be how the firewall drops everything else.
 */
function listExplicitBlocks(rules: readonly NftRuleInfo[], acceptChain: string): NftRuleInfo[] {
  const blocks: NftRuleInfo[] = [];
  for (const rule of rules) {
    const verdict = rule.expressionSummaries.at(-1) ?? '';
    if (isGuard(rule) || verdict === `jump ${acceptChain}`) continue;
    if (REFUSAL.test(verdict) && rule.expressionSummaries.some((step) => HEADER_MATCH.test(step))) {
      blocks.push(rule);
    } else if (REFUSAL.test(verdict) || /^(jump|goto) /.test(verdict)) break;
  }
  return blocks;
}

/** Matches the expressions that test addresses or ports, including iptables extensions. */
const HEADER_MATCH = /^(payload|tcp|udp|multiport|iprange|set)$/;

/**
 * Returns the last rule whose drops are deliberate, so that the jump to `acceptChain` must follow
 * it. Returns undefined if the jump belongs at the top of the chain.
 */
export function findLastDeliberateDrop(
  hook: ThirdPartyNftChain['hook'],
  rules: readonly NftRuleInfo[],
  acceptChain: string,
): NftRuleInfo | undefined {
  const blocks = hook === 'forward' ? listExplicitBlocks(rules, acceptChain) : [];
  return reachableRules(rules).findLast((rule) => isGuard(rule) || blocks.includes(rule));
}

/**
 * Returns whether the jump to `acceptChain` is correctly placed. There must be exactly one such
 * jump, it must be reachable, and it must follow all deliberate drops.
 */
export function isJumpRuleCorrectlyPlaced(
  hook: ThirdPartyNftChain['hook'],
  rules: readonly NftRuleInfo[],
  acceptChain: string,
): boolean {
  const [first, ...others] = rules.filter(createChainJumpMatcher(acceptChain));
  const guard = findLastDeliberateDrop(hook, rules, acceptChain);
  const last = reachableRules(rules).findLast((rule) => rule === first || rule === guard);
  return first !== undefined && others.length === 0 && last === first;
}

/** Returns a script that deletes the rules. The script fails if any of them no longer exists. */
export const renderRuleDeletionScript = (
  { key }: ThirdPartyNftChainRef,
  rules: readonly NftRuleInfo[],
): string => rules.map(({ handle }) => `delete rule ${key} handle ${handle}\n`).join('');

/**
 * Returns an `nft` script that replaces the router's accept rules for another program's chain, and
 * adds a jump to those rules.
 * @param jumps The existing jumps to the router's accept rules, which the script deletes.
 * @param guard The handle of the rule after which to add the jump, or null to add the jump at the
 *   top of the chain.
 */
export function renderAcceptRulesScript(
  chain: ThirdPartyNftChain,
  jumps: readonly NftRuleInfo[],
  wanted: AcceptRuleConfig,
  guard: number | null = null,
): string {
  const { key } = chain;
  const { key: acceptChain, name } = getAcceptChainRef(wanted.bridge, chain);
  const place = guard === null ? `insert rule ${key}` : `add rule ${key} handle ${guard}`;
  const rules = acceptRules(chain, wanted).map(
    (rule) => `add rule ${acceptChain} ${rule} accept\n`,
  );
  return (
    `add chain ${acceptChain}\nflush chain ${acceptChain}\n${rules.join('')}` +
    `${renderRuleDeletionScript(chain, jumps)}${place} jump ${name}\n`
  );
}

function acceptRules(chain: ThirdPartyNftChain, wanted: AcceptRuleConfig): string[] {
  if (chain.hook === 'input') return inputRules(chain, wanted);
  const fromNodeVeth = wanted.hasNodeVeth ? [`iifname "${NODE_VETH.exit}"`] : [];
  if (chain.hook === 'forward') return [...forwardRules(chain, wanted), ...fromNodeVeth];
  return [`iifname "${wanted.bridge}" ether daddr != ${wanted.bridgeMac}`, ...fromNodeVeth];
}

/**
 * Given another program's default-drop chain, returns whether the router must add accept rules to
 * it. An input chain needs accept rules only if it filters DNS queries from workloads.
 */
export function needsAcceptRules(
  { hook, family }: ThirdPartyNftChain,
  wanted: AcceptRuleConfig,
): boolean {
  const { dnsPort, networks } = wanted;
  if (hook !== 'input') return true;
  // The host receives no DNS queries over IPv6 unless it has an IPv6 overlay address.
  return dnsPort !== null && (family !== 'ip6' || networks.some(isIpv6Network));
}

const isIpv6Network = (network: string): boolean => network.includes(':');

/**
 * Returns the accept rules for an input chain. DNS is the only host service that workloads need.
 */
function inputRules(chain: ThirdPartyNftChain, wanted: AcceptRuleConfig): string[] {
  const { dnsInterfaces: clientInterfaces, dnsPort } = wanted;
  if (!needsAcceptRules(chain, wanted)) return [];
  const names = clientInterfaces.flatMap((device) =>
    ['udp', 'tcp'].map((protocol) => `iifname "${device}" ${protocol} dport ${dnsPort}`),
  );
  // Accept IPv6 neighbour discovery, which passes through input chains (ARP does not). Firewalls
  // that are based on iptables already accept it, so they need no extra rule.
  const discovery = 'icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert }';
  const neighbours = `iifname "${wanted.bridge}" ${discovery}`;
  const hasIpv6 = chain.family !== 'ip' && wanted.networks.some(isIpv6Network);
  return hasIpv6 && !isIptablesChain(chain) ? [...names, neighbours] : names;
}

function forwardRules(chain: ThirdPartyNftChain, wanted: AcceptRuleConfig): string[] {
  const { bridge, networks, lans } = wanted;
  // With br_netfilter loaded, bridged frames also traverse the forward hook.
  const bridged = `iifname "${bridge}" oifname "${bridge}"`;
  const ipv6 = chain.family === 'ip' ? [] : networks.filter(isIpv6Network);
  // If the host has no IPv6 overlay address, it routes no IPv6 traffic to or from the overlay.
  if (chain.family === 'ip6' && ipv6.length === 0) return [bridged];
  const ipv4 = chain.family === 'ip6' ? [] : networks.filter((network) => !isIpv6Network(network));
  const rules = [
    bridged,
    // These rules cannot select replies and DNAT connections, because iptables could not list them.
    // The `outside-to-overlay` chain in isolation-rules.ts drops the rest, unless it is opened.
    ...ipv4.map((network) => `oifname "${bridge}" ip daddr ${network}`),
    ...ipv6.map((network) => `oifname "${bridge}" ip6 daddr ${network}`),
    `iifname "${bridge}"`,
  ];
  if (chain.family !== 'ip6') {
    const offered = formatUniqueSubnets(lans.offeredLans);
    rules.push(...offered.map((network) => `oifname "${bridge}" ip saddr ${network}`));
    rules.push(...matchLocalTransit(lans.unmasqueraded));
  }
  // Do not add the conntrack rule to a table that iptables-nft manages. iptables cannot list a
  // table that contains a native nftables `ct state` match. Omitting the rule only affects
  // workloads outside this host's overlay subnets.
  if (!isIptablesChain(chain)) rules.push(`oifname "${bridge}" ct state established,related`);
  return rules;
}

const IPTABLES_TABLES = ['filter', 'mangle', 'raw', 'security'];

const isIptablesChain = ({ family, table, name }: ThirdPartyNftChain): boolean =>
  family !== 'inet' && IPTABLES_TABLES.includes(table) && name === name.toUpperCase();
