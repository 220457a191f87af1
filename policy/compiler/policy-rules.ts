/**
 * The rules of one policy. They name sets by what is in them and so depend on nothing but the
 * policy; which pods those sets hold is found by the compiler.
 */
import { createHash } from 'node:crypto';
import {
  bitsOf,
  type Cidr,
  FAMILIES,
  type Family,
  familyOf,
  type Ip,
  spanOf,
} from '../../core/ip.js';
import {
  keyOf,
  type Node,
  type Peer,
  type Pod,
  type Policy,
  type PolicyPort,
  type PolicyRule,
  type Selector,
  selects,
} from './objects.js';
import type { Chain, Direction, NamedSet, Rule } from './ruleset.js';

const ofFamily = (addresses: readonly Ip[], family: Family): readonly Ip[] =>
  addresses.filter((address) => familyOf(address) === family);

/** Begins the names of sets of nodes. */
export const NODES_SET = 'nodes';

/** Short enough for names of the kernel's objects. */
export const digest = (text: string): string =>
  createHash('sha256').update(text).digest('hex').slice(0, 20);

/** Where the elements of a set come from, of which there is one for each family. */
export interface SetSource {
  readonly hash: string;
  readonly type: NamedSet['type'];
  /** One by its name, those with such labels, or null for all. */
  readonly namespaces: string | Selector | null;
  /** Equal for sources that take the same from each namespace. */
  readonly podsKey: string;
  nameOf(family: Family): string;
  elementsOf(pod: Pod, family: Family): readonly string[];
  /** In place of pods: bridge addresses of nodes. */
  elementsOfNode?(node: Node, family: Family): readonly string[];
}

export interface PolicyPart {
  readonly name: string;
  readonly chain: Chain;
  readonly sources: readonly SetSource[];
}

/** `names`: any of these; a policy may have thousands, which must not make as many rules. */
type PortMatch = Pick<Rule, 'protocol' | 'ports'> & { readonly names: readonly string[] | null };
type PeerMatch = Pick<Rule, 'family' | 'peer'>;

/** @returns null if the policy does not isolate in that direction. */
export function compilePolicy(policy: Policy, direction: Direction): PolicyPart | null {
  const rules = policy[direction];
  if (rules === null) return null;
  const key = keyOf(policy);
  const sources = new Map<string, SetSource>();
  const compiled = rules.flatMap((rule) => rulesOf(policy.namespace, rule, sources));
  return {
    name: `${direction}-policy-${digest(key)}`,
    chain: { kind: 'policy', direction, policy: key, rules: compiled },
    sources: [...sources.values()],
  };
}

/**
 * @param namespace of the policy, for peers that are pods of it.
 * @param sources gets those of the sets that the rules name.
 */
export function rulesOf(
  namespace: string,
  { peers, ports }: PolicyRule,
  sources: Map<string, SetSource>,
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

function combine(
  peer: PeerMatch,
  { names, protocol, ports }: PortMatch,
  sources: Map<string, SetSource>,
): Rule[] {
  if (names === null || protocol === null) return [{ ...peer, protocol, ports, endpoints: null }];
  // All pods' ports of these names: a name means what the destination pod calls so.
  const hash = digest(`${protocol} ${names.join(' ')}`);
  const wanted = new Set(names);
  const source: SetSource = {
    hash,
    type: 'endpoint',
    namespaces: null,
    podsKey: `ports ${hash}`,
    nameOf: (family) => `ports${family}-${hash}`,
    elementsOf: ({ ports: own, addresses }, family) =>
      own
        .filter((port) => port.protocol === protocol && wanted.has(port.name))
        .flatMap(({ number }) =>
          ofFamily(addresses, family).map((address) => `${address} . ${number}`),
        ),
  };
  sources.set(hash, source);
  return FAMILIES.filter((family) => peer.family === null || peer.family === family).map(
    (family) => ({ peer: peer.peer, family, protocol, ports, endpoints: source.nameOf(family) }),
  );
}

function matchPeer(namespace: string, peer: Peer, sources: Map<string, SetSource>): PeerMatch[] {
  if (peer.kind === 'block') {
    const { cidr } = peer;
    const except = exceptionsOf(cidr, peer.except);
    if (except === null) return [];
    const family = familyOf(cidr.address);
    const exceptNodes =
      except.length === 0 ? null : nodesIn(family, except.map(wholeBlock), sources);
    return [{ family, peer: { kind: 'block', cidr, except, exceptNodes } }];
  }
  const { namespaces, pods } = peer;
  const scope = namespaces === null ? ['own', namespace] : ['all', namespaces.key];
  const hash = digest(JSON.stringify([...scope, pods.key]));
  const source: SetSource = {
    hash,
    type: 'address',
    namespaces: namespaces ?? namespace,
    podsKey: `pods ${pods.key}`,
    nameOf: (family) => `pods${family}-${hash}`,
    elementsOf: (pod, family) => (selects(pods, pod.labels) ? ofFamily(pod.addresses, family) : []),
  };
  sources.set(hash, source);
  return FAMILIES.map((family) => ({
    family,
    peer: { kind: 'set', set: source.nameOf(family) },
  }));
}

type Block = Peer & { readonly kind: 'block' };

const wholeBlock = (cidr: Cidr): Block => ({ kind: 'block', cidr, except: [] });

/**
 * Processes on the host network of another node come from the address of its bridge, which no
 * administrator knows: an `ipBlock` means them by the addresses that the cluster shows of the node.
 */
function matchNodes(peers: readonly Peer[], sources: Map<string, SetSource>): PeerMatch[] {
  return FAMILIES.flatMap((family) => {
    const blocks = peers.filter(
      (peer): peer is Block => peer.kind === 'block' && familyOf(peer.cidr.address) === family,
    );
    if (blocks.length === 0) return [];
    return [{ family, peer: { kind: 'set', set: nodesIn(family, blocks, sources) } }];
  });
}

/**
 * @param blocks of that family.
 * @returns the name of a set with the bridge addresses of the nodes whose own are in a block.
 */
function nodesIn(
  family: Family,
  blocks: readonly Block[],
  sources: Map<string, SetSource>,
): string {
  const hash = digest(JSON.stringify(blocks.map(({ cidr, except }) => [cidr, except])));
  const spans = blocks.map(({ cidr, except }) => ({
    span: spanOf(cidr),
    except: except.filter(({ address }) => familyOf(address) === family).map(spanOf),
  }));
  const contains = ([first, last]: readonly [bigint, bigint], address: bigint): boolean =>
    first <= address && address <= last;
  const isIn = (ip: Ip): boolean => {
    const [address] = spanOf({ address: ip, prefixLength: bitsOf(ip) });
    return spans.some(
      ({ span, except }) =>
        contains(span, address) && !except.some((one) => contains(one, address)),
    );
  };
  const source: SetSource = {
    hash,
    type: 'address',
    namespaces: null,
    podsKey: `nodes ${hash}`,
    nameOf: (one) => `${NODES_SET}${one}-${hash}`,
    elementsOf: () => [],
    elementsOfNode: ({ addresses, bridges }, one) =>
      one === family && ofFamily(addresses, family).some(isIn) ? ofFamily(bridges, family) : [],
  };
  sources.set(hash, source);
  return source.nameOf(family);
}

function portMatches(ports: readonly PolicyPort[] | null): PortMatch[] {
  if (ports === null) return [{ protocol: null, ports: null, names: null }];
  const matches: PortMatch[] = [];
  for (const protocol of ['TCP', 'UDP', 'SCTP'] as const) {
    const same = ports.filter((port) => port.protocol === protocol);
    if (same.some(({ port }) => port === null)) {
      matches.push({ protocol, ports: null, names: null });
      continue;
    }
    const ranges = same.flatMap(({ port, endPort }) =>
      typeof port === 'number' ? [[port, endPort ?? port] as const] : [],
    );
    if (ranges.length > 0) matches.push({ protocol, ports: merged(ranges), names: null });
    const names = new Set(same.flatMap(({ port }) => (typeof port === 'string' ? [port] : [])));
    if (names.size > 0) matches.push({ protocol, ports: null, names: [...names].sort() });
  }
  return matches;
}

function merged(ranges: readonly (readonly [number, number])[]): [number, number][] {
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
 * @param except a policy may have tens of thousands.
 * @returns those that matter: within the range, and not within each other, since the kernel takes
 *   disjoint ones only. null: nothing is left of the range.
 */
function exceptionsOf(cidr: Cidr, except: readonly Cidr[]): Cidr[] | null {
  const [first, last] = spanOf(cidr);
  const same = except.filter(({ address }) => familyOf(address) === familyOf(cidr.address));
  const spans = same.map((one) => ({ one, span: spanOf(one) }));
  if (spans.some(({ span }) => span[0] <= first && span[1] >= last)) return null;
  const inside = spans.filter(({ span }) => span[0] >= first && span[1] <= last);
  // Of those with the same start the largest comes first, and what lies in it follows.
  inside.sort(({ span: a }, { span: b }) =>
    a[0] < b[0] || (a[0] === b[0] && a[1] > b[1]) ? -1 : 1,
  );
  let end = -1n;
  return inside.flatMap(({ one, span }) => {
    if (span[1] <= end) return [];
    end = span[1];
    return [one];
  });
}
