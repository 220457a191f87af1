/**
 * Compiles a single policy into rules. Sets are named by a hash of their selectors, so the rules
 * depend only on the policy. compiler.ts fills the sets with pod addresses.
 */

import {
  type Direction,
  hashForNftName,
  PROTOCOLS,
  type Rule,
} from '../../../../host/filter/filter-rule.ts';
import {
  type Cidr,
  FAMILIES,
  type Family,
  formatCidr,
  getCidrBounds,
  type Ip,
  ipFamily,
  selectFamily,
  toHostCidr,
} from '../../../../lib/core/ip.ts';
import {
  isolationAddresses,
  type LabelSelector,
  type Node,
  namespacedName,
  type Pod,
  type Policy,
  type PolicyPeer,
  type PolicyPort,
  type PolicyRule,
  selectorMatches,
} from './cluster-objects.ts';
import type { Chain, NamedSet } from './ruleset.ts';

const ofFamily = (addresses: readonly Ip[], family: Family): readonly Ip[] =>
  addresses.filter((address) => ipFamily(address) === family);

/** The name prefix of sets that hold node addresses. */
export const NODE_SET_NAME_PREFIX = 'nodes';

/**
 * Describes how to compute the elements of an nftables set from the cluster's pods or nodes. Each
 * definition produces two sets, one for IPv4 and one for IPv6.
 */
export interface NftSetDefinition {
  readonly hash: string;
  readonly type: NamedSet['type'];
  /**
   * The namespaces whose pods can be in the set. The value is a namespace name, a label selector
   * for namespaces, or null for all namespaces.
   */
  readonly namespaces: string | LabelSelector | null;
  /**
   * The key under which the set's elements are cached for each namespace. Two definitions have the
   * same key if they select the same pods within a namespace.
   */
  readonly podsKey: string;
  nameOf(family: Family): string;
  elementsOf(pod: Pod, family: Family): readonly string[];
  /**
   * Returns the set elements for a node. This method is defined only for sets that contain the
   * addresses of nodes rather than pod addresses.
   */
  elementsOfNode?(node: Node, family: Family, podRanges: readonly Cidr[]): readonly string[];
}

export interface CompiledPolicy {
  readonly name: string;
  readonly chain: Chain;
  readonly sources: readonly NftSetDefinition[];
}

/**
 * A match on the protocol and destination port. All named ports of a protocol share one match,
 * because a policy may list thousands of them.
 */
type PortMatch = Pick<Rule, 'protocol' | 'ports'> & { readonly names: readonly string[] | null };
type PeerMatch = Pick<Rule, 'family' | 'peer'>;

/**
 * Compiles one direction of a policy. Returns null if the policy does not isolate pods in that
 * direction.
 */
export function compilePolicy(policy: Policy, direction: Direction): CompiledPolicy | null {
  const rules = policy[direction];
  if (rules === null) return null;
  const key = namespacedName(policy);
  const sources = new Map<string, NftSetDefinition>();
  const compiled = rules.flatMap((rule) => compilePolicyRule(policy.namespace, rule, sources));
  return {
    name: `${direction}-policy-${hashForNftName(key)}`,
    chain: { kind: 'policy', direction, policy: key, rules: compiled },
    sources: [...sources.values()],
  };
}

/**
 * Compiles one ingress or egress rule of a network policy into nftables rules. The definitions of
 * the nftables sets that those rules need are added to `sources`.
 * @param namespace The policy's namespace, which applies to peers without a namespace selector.
 */
export function compilePolicyRule(
  namespace: string,
  { peers, ports }: PolicyRule,
  sources: Map<string, NftSetDefinition>,
): Rule[] {
  const anyPeer: PeerMatch[] = [{ family: null, peer: null }];
  const from =
    peers === null
      ? anyPeer
      : [
          ...peers.flatMap((peer) => matchPeer(namespace, peer, sources)),
          ...matchNodes(peers, sources),
        ];
  const matches = portMatches(ports);
  return from.flatMap((peer) => matches.flatMap((port) => combine(peer, port, sources)));
}

/** Returns the name of the set that holds `ClusterState.podRanges`. */
export const podRangeSetName = (family: Family): string => `pod-ranges${family}`;

const EVERYTHING: LabelSelector = { requirements: [], key: '' };

const allPods = (): NftSetDefinition =>
  selectedPods('', { kind: 'pods', namespaces: EVERYTHING, pods: EVERYTHING });

/**
 * Compiles the conditions under which a rule might match a peer that is an unknown pod. Such a peer
 * has an address in the pod ranges that belongs to no node, and to no pod in a known namespace.
 */
export function compileUnknownPodMatches(
  { ports }: PolicyRule,
  direction: Direction,
  sources: Map<string, NftSetDefinition>,
): Rule[] {
  const identified = [allPods(), selectedNodes(EVERYTHING)];
  for (const source of identified) sources.set(source.hash, source);
  // A named port of an unknown destination could have any number.
  const matches = portMatches(ports).map((port) =>
    direction === 'egress' ? { ...port, names: null } : port,
  );
  return FAMILIES.flatMap((family) => {
    const known = identified.map((source) => source.nameOf(family));
    const peer = { kind: 'unknown-pod', ranges: podRangeSetName(family), known } as const;
    return matches.flatMap((port) => combine({ family, peer }, port, sources));
  });
}

function combine(
  peer: PeerMatch,
  { names, protocol, ports }: PortMatch,
  sources: Map<string, NftSetDefinition>,
): Rule[] {
  if (names === null || protocol === null) return [{ ...peer, protocol, ports, endpoints: null }];
  // The same port name can stand for a different port number in each pod. To match a named port,
  // build a set of (IP address, port number) pairs, with one pair for each pod that defines the
  // name.
  const hash = hashForNftName(`${protocol} ${names.join(' ')}`);
  const wanted = new Set(names);
  const source: NftSetDefinition = {
    hash,
    type: 'endpoint',
    namespaces: null,
    podsKey: `ports ${hash}`,
    nameOf: (family) => `ports${family}-${hash}`,
    elementsOf: (pod, family) =>
      pod.ports
        .filter((port) => port.protocol === protocol && wanted.has(port.name))
        .flatMap(({ number }) =>
          ofFamily(isolationAddresses(pod), family).map((address) => `${address} . ${number}`),
        ),
  };
  sources.set(hash, source);
  return FAMILIES.filter((family) => peer.family === null || peer.family === family).map(
    (family) => ({ peer: peer.peer, family, protocol, ports, endpoints: source.nameOf(family) }),
  );
}

function matchPeer(
  namespace: string,
  peer: PolicyPeer,
  sources: Map<string, NftSetDefinition>,
): PeerMatch[] {
  if (peer.kind === 'block') {
    const { cidr } = peer;
    const except = normaliseExceptions(cidr, peer.except);
    if (except === null) return [];
    const family = ipFamily(cidr.address);
    if (except.length === 0) return [{ family, peer: { kind: 'block', cidr, except } }];
    return matchBlockWithExceptions(cidr, except, sources);
  }
  const source = peer.kind === 'nodes' ? selectedNodes(peer.nodes) : selectedPods(namespace, peer);
  sources.set(source.hash, source);
  return FAMILIES.map((family) => ({
    family,
    peer: { kind: 'set', set: source.nameOf(family) },
  }));
}

/**
 * Compiles an ipBlock that has exceptions. An exception that contains a node must also exclude the
 * node's bridge address, which may be unpublished or outdated. Such an exception therefore excludes
 * the pod ranges as a whole. A second match readmits the known pods, and `matchNodes` the nodes.
 */
function matchBlockWithExceptions(
  cidr: Cidr,
  except: readonly Cidr[],
  sources: Map<string, NftSetDefinition>,
): PeerMatch[] {
  const family = ipFamily(cidr.address);
  const nodes = nodesIn(family, except.map(wholeBlock));
  const ranges: NftSetDefinition = {
    ...nodes,
    hash: `${nodes.hash}-ranges`,
    type: 'range',
    nameOf: (setFamily) => `${nodes.nameOf(setFamily)}-ranges`,
    elementsOfNode: (node, setFamily, podRanges) =>
      setFamily === family && nodes.includes(node)
        ? selectFamily(family, podRanges).map(formatCidr)
        : [],
  };
  const pods = allPods();
  for (const source of [nodes, ranges, pods]) sources.set(source.hash, source);
  const block = { kind: 'block', cidr, except } as const;
  return [
    { family, peer: { ...block, exceptSets: [nodes.nameOf(family), ranges.nameOf(family)] } },
    { family, peer: { ...block, within: pods.nameOf(family) } },
  ];
}

/** Defines the set of all addresses of the selected nodes, including their bridge addresses. */
function selectedNodes(selector: LabelSelector): NftSetDefinition {
  return {
    ...defineNodeSet(['nodes', selector.key]),
    elementsOfNode: ({ labels, addresses, bridgeAddresses }, family) =>
      selectorMatches(selector, labels) ? ofFamily([...addresses, ...bridgeAddresses], family) : [],
  };
}

/** Defines a set of node addresses, except for its elements. Equal keys give the same set. */
function defineNodeSet(key: unknown): NftSetDefinition {
  const hash = hashForNftName(JSON.stringify(key));
  return {
    hash,
    type: 'address',
    namespaces: null,
    podsKey: `nodes ${hash}`,
    nameOf: (family) => `${NODE_SET_NAME_PREFIX}${family}-${hash}`,
    elementsOf: () => [],
  };
}

function selectedPods(
  namespace: string,
  { namespaces, pods }: PolicyPeer & { readonly kind: 'pods' },
): NftSetDefinition {
  const scope = namespaces === null ? ['own', namespace] : ['all', namespaces.key];
  const hash = hashForNftName(JSON.stringify([...scope, pods.key]));
  return {
    hash,
    type: 'address',
    namespaces: namespaces ?? namespace,
    podsKey: `pods ${pods.key}`,
    nameOf: (family) => `pods${family}-${hash}`,
    elementsOf: (pod, family) =>
      selectorMatches(pods, pod.labels) ? ofFamily(pod.addresses, family) : [],
  };
}

type IpBlockPeer = PolicyPeer & { readonly kind: 'block' };

const wholeBlock = (cidr: Cidr): IpBlockPeer => ({ kind: 'block', cidr, except: [] });

/**
 * Returns additional matches so that an ipBlock that contains a node's IP address also matches that
 * node's bridge address. Administrators list nodes in an ipBlock by their node IP addresses.
 * However, a node uses its bridge address as the source when it connects to a pod on another node.
 */
function matchNodes(
  peers: readonly PolicyPeer[],
  sources: Map<string, NftSetDefinition>,
): PeerMatch[] {
  return FAMILIES.flatMap((family) => {
    const blocks = peers.filter(
      (peer): peer is IpBlockPeer =>
        peer.kind === 'block' && ipFamily(peer.cidr.address) === family,
    );
    if (blocks.length === 0) return [];
    const nodes = nodesIn(family, blocks);
    sources.set(nodes.hash, nodes);
    return [{ family, peer: { kind: 'set', set: nodes.nameOf(family) } }];
  });
}

/**
 * Defines an nftables set that contains the bridge address of every node whose node IP address is
 * in one of the given ipBlocks, unless an exception of that block contains either address. All
 * ipBlocks must belong to `family`.
 */
function nodesIn(
  family: Family,
  blocks: readonly IpBlockPeer[],
): NftSetDefinition & { includes(node: Node): boolean } {
  const spans = blocks.map(({ cidr, except }) => ({
    span: getCidrBounds(cidr),
    except: selectFamily(family, except).map(getCidrBounds),
  }));
  const contains = ([first, last]: readonly [bigint, bigint], ip: Ip): boolean => {
    const [address] = getCidrBounds(toHostCidr(ip));
    return first <= address && address <= last;
  };
  const blocksOf = ({ addresses }: Node) =>
    spans.filter(({ span, except }) =>
      ofFamily(addresses, family).some(
        (ip) => contains(span, ip) && !except.some((excluded) => contains(excluded, ip)),
      ),
    );
  const admits = (node: Node, bridge: Ip): boolean =>
    blocksOf(node).some(({ except }) => !except.some((excluded) => contains(excluded, bridge)));
  return {
    ...defineNodeSet(blocks.map(({ cidr, except }) => [cidr, except])),
    includes: (node) => blocksOf(node).length > 0,
    elementsOfNode: (node, setFamily) =>
      setFamily === family
        ? ofFamily(node.bridgeAddresses, family).filter((bridge) => admits(node, bridge))
        : [],
  };
}

function portMatches(ports: readonly PolicyPort[] | null): PortMatch[] {
  if (ports === null) return [{ protocol: null, ports: null, names: null }];
  const matches: PortMatch[] = [];
  for (const protocol of PROTOCOLS) {
    const same = ports.filter((port) => port.protocol === protocol);
    if (same.some(({ port }) => port === null)) {
      matches.push({ protocol, ports: null, names: null });
      continue;
    }
    const ranges = same.flatMap(({ port, endPort }) =>
      typeof port === 'number' ? [[port, endPort ?? port] as const] : [],
    );
    if (ranges.length > 0) matches.push({ protocol, ports: mergeRanges(ranges), names: null });
    const names = new Set(same.flatMap(({ port }) => (typeof port === 'string' ? [port] : [])));
    if (names.size > 0) matches.push({ protocol, ports: null, names: [...names].sort() });
  }
  return matches;
}

function mergeRanges(ranges: readonly (readonly [number, number])[]): [number, number][] {
  const result: [number, number][] = [];
  for (const [first, last] of [...ranges].sort((a, b) => a[0] - b[0])) {
    const previous = result.at(-1);
    if (previous !== undefined && first <= previous[1] + 1) {
      previous[1] = Math.max(previous[1], last);
    } else result.push([first, last]);
  }
  return result;
}

/**
 * Simplifies the `except` list of an ipBlock into non-overlapping CIDRs, as nftables requires. It
 * removes entries that are outside the ipBlock or inside another entry. Returns null if an entry
 * covers the whole ipBlock, which then matches nothing.
 */
function normaliseExceptions(cidr: Cidr, except: readonly Cidr[]): Cidr[] | null {
  const [first, last] = getCidrBounds(cidr);
  const same = except.filter(({ address }) => ipFamily(address) === ipFamily(cidr.address));
  const spans = same.map((exception) => ({ exception, span: getCidrBounds(exception) }));
  if (spans.some(({ span }) => span[0] <= first && span[1] >= last)) return null;
  const inside = spans.filter(({ span }) => span[0] >= first && span[1] <= last);
  // Sort by start address, and put the larger range first if two ranges start at the same address.
  // Nested ranges then follow the range that contains them.
  inside.sort(({ span: a }, { span: b }) =>
    a[0] < b[0] || (a[0] === b[0] && a[1] > b[1]) ? -1 : 1,
  );
  let end = -1n;
  return inside.flatMap(({ exception, span }) => {
    if (span[1] <= end) return [];
    end = span[1];
    return [exception];
  });
}
