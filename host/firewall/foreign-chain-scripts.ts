/**
 * Scripts for `nft` that have chains of other programs accept our packets, and what the rules there
 * mean. foreign-chains.ts applies them. Source: docs/reference/host-network.md 6; nft(8).
 */

import { NFT_TABLE } from '../../api/host-resources.js';
import { isDockerBridge } from '../../core/docker-bridges.js';
import type { ListedChain, ListedRule } from '../../core/nftables.js';
import type { LinkState } from '../linux/link-state.js';

export interface ChainPlace {
  /** `family table chain`, as in scripts. */
  readonly key: string;
  readonly family: 'ip' | 'ip6' | 'inet';
  readonly table: string;
  readonly name: string;
}

/** A base chain, not ours, that decides what passes this host, or what it receives. */
export interface ForeignChain extends ChainPlace {
  readonly hook: 'prerouting' | 'forward' | 'input';
  readonly dropsByDefault: boolean;
}

export interface Allowance {
  readonly bridge: string;
  /** `aa:bb:…` */
  readonly bridgeMac: string;
  /** Interfaces of workloads and containers that ask for names. */
  readonly askers: readonly string[];
  /** Exposed networks of both families, as text. */
  readonly networks: readonly string[];
  /** Where the name service listens on this host; null: it is off. */
  readonly dnsPort: number | null;
}

/** Each costs two rules for every packet that this host receives. */
const MAX_DOCKER_BRIDGES = 64;

/**
 * Containers of Docker ask the name service, too.
 * @param dockerBridges `--docker-bridge`
 * @returns the interfaces from which names are asked, with that of the overlay first.
 */
export function askersAmong(
  links: readonly Pick<LinkState, 'name' | 'kind'>[],
  bridge: string,
  dockerBridges: readonly string[],
): readonly string[] {
  const names = links.filter(({ kind }) => kind === 'bridge').map(({ name }) => name);
  const ofDocker = names.filter((name) => name !== bridge && isDockerBridge(name, dockerBridges));
  return [bridge, ...ofDocker.sort().slice(-MAX_DOCKER_BRIDGES)];
}

/** By the kernel's numbers. Source: linux/netfilter.h. */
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
/** Names that need no quotes in scripts. Others do not occur in practice. */
const PLAIN_NAME = /^[A-Za-z_][\w./-]*$/;

/** @returns null for families that no rules of ours are in, and for names that need quotes. */
export function placeOf({ family: number, table, name }: ListedChain): ChainPlace | null {
  const family = FAMILIES.get(number as 1);
  if (family === undefined || !PLAIN_NAME.test(table) || !PLAIN_NAME.test(name)) return null;
  return { key: `${family} ${table} ${name}`, family, table, name };
}

export function foreignChains(chains: readonly ListedChain[]): ForeignChain[] {
  return chains.flatMap((chain) => {
    const [place, hook] = [placeOf(chain), HOOKS.get(chain.hook?.number as 1)];
    if (place === null || hook === undefined || chain.hook?.type !== 'filter') return [];
    if (place.family !== 'inet' && place.table === NFT_TABLE) return [];
    return [{ ...place, hook, dropsByDefault: chain.hook.dropsByDefault }];
  });
}

/**
 * @returns whether packets that match no other rule are dropped, by policy or by the last rule. At
 *   `prerouting`: those to whose senders no route leads, as with `IPv6_rpfilter` of firewalld.
 */
export function refusesByDefault(chain: ForeignChain, rules: readonly ListedRule[]): boolean {
  if (chain.hook === 'prerouting') return checksRoutes(chain, rules);
  const last = rules.at(-1);
  return chain.dropsByDefault || (last !== undefined && refusesAll(last));
}

function refusesAll({ steps }: ListedRule): boolean {
  const isOpen = steps.slice(0, -1).every((step) => HARMLESS.test(step));
  return isOpen && REFUSAL.test(steps.at(-1) ?? '');
}

/** The host needs no route to workloads whose packets it only switches (br_netfilter). */
function checksRoutes(chain: ForeignChain, rules: readonly ListedRule[]): boolean {
  const asking = rules.filter(({ steps }) => steps.includes('fib'));
  const isRefusing = ({ steps }: ListedRule): boolean => REFUSAL.test(steps.at(-1) ?? '');
  return !isOfIptables(chain) && asking.some((rule) => chain.dropsByDefault || isRefusing(rule));
}

const HARMLESS = /^(counter|log|comment)$/;
/** `REJECT` is an extension of iptables. */
const REFUSAL = /^(drop|reject|REJECT)$/;

const POSTROUTING = 4;

export const replacesSources = ({ table, hook }: ListedChain): boolean =>
  table !== NFT_TABLE && hook?.type === 'nat' && hook.number === POSTROUTING;

/**
 * Our rules are in a chain of their own beside the foreign one, where a single rule leads to it.
 * Its name is what all programs keep when they save, sort or restore rules; many lose comments.
 */
export function ownChain(bridge: string, { family, table, name }: ForeignChain): ChainPlace {
  const own = `${ownPrefix(bridge)}${name}`;
  return { key: `${family} ${table} ${own}`, family, table, name: own };
}

/** No name of an interface has a slash. */
export const ownPrefix = (bridge: string): string => `${bridge}/`;

/** To the chain of that name. */
export const leadsTo =
  (chain: string) =>
  ({ steps }: ListedRule): boolean =>
    steps.includes(`jump ${chain}`);

/** Chains of Weave Net 2 for network policies. */
const ORIGINAL_POLICIES = /^jump WEAVE-NPC(-EGRESS)?$/;

/**
 * Weave Net 2 leaves its network policies when it ends. They drop what is for, and perhaps from,
 * each workload that has come since.
 * @returns the rules that lead packets there, and the one that drops what is not allowed there.
 */
export function originalPolicyRules(rules: readonly ListedRule[], bridge: string): ListedRule[] {
  const leads = rules.filter(({ steps }) => steps.some((step) => ORIGINAL_POLICIES.test(step)));
  if (leads.length === 0) return [];
  const dropsAll = `oifname, == ${bridge}, drop`;
  const drops = rules.filter(
    ({ steps }) => steps.filter((step) => step !== 'counter').join(', ') === dropsAll,
  );
  return [...leads, ...drops];
}

/** @returns a text that is equal if and only if the rules are. Handles and counters are ignored. */
export const fingerprint = (rules: readonly ListedRule[]): string =>
  rules.map(({ digest }) => digest).join();

/**
 * Chains that refuse what somebody has named: sources that a load balancer does not serve, broken
 * connections of services, whatever the user of Docker wants. They are led to from the top.
 */
const GUARDS = /^jump (KUBE-.*|DOCKER-USER)$/;

const isGuard = ({ steps }: ListedRule): boolean => steps.some((step) => GUARDS.test(step));

/** Those above the one that refuses everything: rules below it have no effect. */
function reached(rules: readonly ListedRule[]): readonly ListedRule[] {
  const end = rules.findIndex(refusesAll);
  return end < 0 ? rules : rules.slice(0, end);
}

/** @returns the handle of the last rule that leads to such a chain; null: there is none. */
export const lastGuard = (rules: readonly ListedRule[]): number | null =>
  reached(rules).findLast(isGuard)?.handle ?? null;

/** @returns whether exactly one rule leads to the chain, behind the guards. */
export function isInPlace(rules: readonly ListedRule[], chain: string): boolean {
  const [first, ...others] = rules.filter(leadsTo(chain));
  const end = reached(rules).findLastIndex((rule) => rule === first || isGuard(rule));
  return first !== undefined && others.length === 0 && rules[end] === first;
}

/** If one of the rules has been deleted since, the script fails. */
export const deletionScript = ({ key }: ChainPlace, rules: readonly ListedRule[]): string =>
  rules.map(({ handle }) => `delete rule ${key} handle ${handle}\n`).join('');

/**
 * Replaces our rules beside one chain, in one transaction.
 * @param jumps all rules that lead to ours.
 * @param guard result of `lastGuard`, behind which ours come; null: they come first.
 */
export function allowanceScript(
  chain: ForeignChain,
  jumps: readonly ListedRule[],
  wanted: Allowance,
  guard: number | null = null,
): string {
  const { key } = chain;
  const { key: own, name } = ownChain(wanted.bridge, chain);
  const place = guard === null ? `insert rule ${key}` : `add rule ${key} handle ${guard}`;
  const rules = acceptRules(chain, wanted).map((rule) => `add rule ${own} ${rule} accept\n`);
  return (
    `add chain ${own}\nflush chain ${own}\n${rules.join('')}` +
    `${deletionScript(chain, jumps)}${place} jump ${name}\n`
  );
}

function acceptRules(chain: ForeignChain, wanted: Allowance): string[] {
  if (chain.hook === 'input') return inputRules(chain, wanted);
  if (chain.hook === 'forward') return forwardRules(chain, wanted);
  return [`iifname "${wanted.bridge}" ether daddr != ${wanted.bridgeMac}`];
}

/** @returns whether a chain that drops by default hinders workloads. */
export function needsRules({ hook, family }: ForeignChain, wanted: Allowance): boolean {
  const { dnsPort, networks } = wanted;
  if (hook !== 'input') return true;
  // Without an IPv6 address on the overlay this host is not asked for names over IPv6.
  return dnsPort !== null && (family !== 'ip6' || networks.some(isIpv6Network));
}

const isIpv6Network = (network: string): boolean => network.includes(':');

/** Workloads need the names of the mesh from this host, and nothing else. */
function inputRules(chain: ForeignChain, wanted: Allowance): string[] {
  const { askers, dnsPort } = wanted;
  if (!needsRules(chain, wanted)) return [];
  const names = askers.flatMap((device) =>
    ['udp', 'tcp'].map((protocol) => `iifname "${device}" ${protocol} dport ${dnsPort}`),
  );
  // What ARP is for IPv4, which passes no such chain. Firewalls made with iptables let it in.
  const discovery = 'icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert }';
  const neighbours = `iifname "${wanted.bridge}" ${discovery}`;
  const hasIpv6 = chain.family !== 'ip' && wanted.networks.some(isIpv6Network);
  return hasIpv6 && !isOfIptables(chain) ? [...names, neighbours] : names;
}

function forwardRules(chain: ForeignChain, { bridge, networks }: Allowance): string[] {
  // With br_netfilter loaded, frames switched by the bridge also pass this hook.
  const switched = `iifname "${bridge}" oifname "${bridge}"`;
  const ipv6 = chain.family === 'ip' ? [] : networks.filter(isIpv6Network);
  // Nothing routes IPv6 between the overlay and other networks then.
  if (chain.family === 'ip6' && ipv6.length === 0) return [switched];
  const ipv4 = chain.family === 'ip6' ? [] : networks.filter((one) => !isIpv6Network(one));
  const rules = [
    switched,
    ...ipv4.map((network) => `oifname "${bridge}" ip daddr ${network}`),
    ...ipv6.map((network) => `oifname "${bridge}" ip6 daddr ${network}`),
    `iifname "${bridge}"`,
  ];
  // iptables-nft cannot list a table that contains nft's form of this match. Without the rule,
  // replies to workloads outside all exposed networks are dropped; but these cannot send packets
  // out anyway.
  if (!isOfIptables(chain)) rules.push(`oifname "${bridge}" ct state established,related`);
  return rules;
}

const IPTABLES_TABLES = ['filter', 'mangle', 'raw', 'security'];

const isOfIptables = ({ family, table, name }: ForeignChain): boolean =>
  family !== 'inet' && IPTABLES_TABLES.includes(table) && name === name.toUpperCase();
