/**
 * From the full state of the cluster to the ruleset of one node. Pods appear only as elements of
 * sets and maps, so the number of rules depends on policies alone; equal peers share one set.
 * An address that belongs to no known pod is in no set: only an ipBlock can match it.
 *
 * A compiler keeps what it found in each namespace until something in that namespace changes, and
 * the rules of a policy as long as the policy is the same object. Whatever comes out equal is the
 * same object as before, so that render.ts need not look into it.
 * Source: networking.k8s.io/v1; docs/reference/network-policy.md 8.
 */
import { FAMILIES, type Family, familyOf, type Ip } from '../../core/ip.js';
import type { Cluster, Content } from './cluster.js';
import {
  hasPolicies,
  type Pod,
  type PodPort,
  type Policy,
  type Selector,
  selects,
} from './objects.js';
import { compilePolicy, digest, type PolicyPart, type SetSource } from './policy-rules.js';
import {
  type Chain,
  DIRECTIONS,
  type Direction,
  type NamedSet,
  type PortRules,
  type Rule,
  type Ruleset,
} from './ruleset.js';

export interface CompileOptions {
  readonly allowMulticast: boolean;
}

/** @param node name of the node whose pods are judged. */
export function compile(cluster: Cluster, node: string, options: CompileOptions): Ruleset {
  return new Compiler(cluster, node, options).compile();
}

type OfFamilies<T> = { readonly [F in Family]: T };
type Elements = OfFamilies<readonly string[]>;

const ofFamilies = <T>(make: (family: Family) => T): OfFamilies<T> => ({ 4: make(4), 6: make(6) });

/** What the pods of one namespace give, at one revision. UNBOUNDED by itself; as the namespace. */
interface NamespaceResult {
  readonly revision: number;
  /** As far as policies judge them. */
  readonly pods: ReadonlyMap<string, Pod>;
  /** Those of them on this node. */
  readonly local: readonly Pod[];
  /** Addresses of the local pods that each policy selects. */
  readonly selected: ReadonlyMap<Policy, readonly Ip[]>;
  /** Policies that select a local pod, with the addresses of those. */
  readonly active: readonly { readonly policy: Policy; readonly addresses: readonly Ip[] }[];
  /** By the key of a set's source. */
  readonly elements: Map<string, { readonly source: SetSource; readonly elements: Elements }>;
  /** See `#isolated`; null until it is asked for. */
  readonly isolated: { [D in Direction]: ReadonlyMap<Ip, string> | null };
}

interface KeptSet {
  readonly parts: readonly Elements[];
  readonly sets: OfFamilies<NamedSet>;
}

const NOTHING: Elements = { 4: [], 6: [] };
/** Isolates pods of which only their ports are known. */
const DENY_ALL: { readonly [D in Direction]: Chain } = {
  ingress: { kind: 'policy', direction: 'ingress', policy: 'of an unknown pod', rules: [] },
  egress: { kind: 'policy', direction: 'egress', policy: 'of an unknown pod', rules: [] },
};

export class Compiler {
  readonly #cluster: Cluster;
  readonly #node: string;
  readonly #options: CompileOptions;
  readonly #parts = new WeakMap<Policy, { readonly [D in Direction]: PolicyPart | null }>();
  /** Those of the last compilation only; so are the following. */
  #results = new Map<string, NamespaceResult>();
  #sets = new Map<string, KeptSet>();
  /** Keys of the sources of these sets. */
  #podsKeys: ReadonlySet<string> = new Set();
  #groups = new Map<string, Chain>();
  /** Name and chain by the names of policies in the order they came in. */
  #groupsByKey = new Map<string, readonly [string, Chain]>();
  #newGroups = new Map<string, readonly [string, Chain]>();
  /** Names of namespaces by the key of a selector, at one revision. */
  #selected = new Map<string, readonly string[]>();
  #selectedRevision = -1;
  /** By the hash of a source, at one revision. */
  #ofNodes = new Map<string, Elements>();
  #nodesRevision = -1;
  #portRulesBefore: PortRules | null = null;

  constructor(cluster: Cluster, node: string, options: CompileOptions) {
    this.#cluster = cluster;
    this.#node = node;
    this.#options = options;
  }

  /** The ruleset for the cluster as it is now. */
  compile(): Ruleset {
    this.#refresh();
    const sources = new Map<string, SetSource>();
    const chains = new Map<string, Chain>();
    const groups = new Map<string, Chain>();
    const strangers = this.#strangers();
    const isolate = (direction: Direction): Map<Ip, string> => {
      // By address, not by pod: two pods with one address are a moment between two events, in which
      // the policies of both hold.
      const policiesOf = new Map<Ip, string>();
      for (const result of this.#results.values()) {
        for (const { policy } of result.active) {
          const part = this.#partsOf(policy)[direction];
          if (part === null) continue;
          chains.set(part.name, part.chain);
          for (const source of part.sources) sources.set(source.hash, source);
        }
        for (const [address, names] of this.#isolated(result, direction)) {
          const others = policiesOf.get(address);
          policiesOf.set(address, others === undefined ? names : `${others} ${names}`);
        }
      }
      for (const address of strangers.flatMap(addressesOfPort)) {
        const name = `${direction}-unknown`;
        chains.set(name, DENY_ALL[direction]);
        policiesOf.set(address, policiesOf.get(address) ?? name);
      }
      return this.#group(direction, policiesOf, groups);
    };
    const [ingress, egress] = [isolate('ingress'), isolate('egress')];
    for (const [name, chain] of groups) chains.set(name, chain);
    this.#groups = groups;
    this.#groupsByKey = this.#newGroups;
    this.#newGroups = new Map();
    const { allowMulticast } = this.#options;
    const sets = this.#fill(sources);
    const judged = { ingress, egress, chains };
    const interfaces = this.#interfaces();
    const ports =
      this.#cluster.ports === null ? null : this.#portRules(judged, [...interfaces, ...strangers]);
    const toOpen = interfaces.filter(({ isClosed }) => isClosed);
    return { allowMulticast, ownPackets: null, closedBridge: null, ...judged, sets, ports, toOpen };
  }

  /**
   * Ports of pods that the API has deleted, e.g. by force, while no process of ours ran: which
   * policies they had is not known any more. They let nothing new pass until their end.
   */
  #strangers(): readonly PodPort[] {
    const before = this.#cluster.portsOpenBefore;
    if (before.length === 0) return [];
    const known = new Set(this.#interfaces().map(({ name }) => name));
    return before.filter(({ name }) => !known.has(name));
  }

  /** Ports of the local pods. */
  #interfaces(): readonly PodPort[] {
    return [...this.#results.values()].flatMap(({ local }) =>
      local.flatMap(({ interfaces }) => interfaces),
    );
  }

  #portRules(judged: JudgedAddresses, ports: readonly PodPort[]): PortRules {
    const rules = {
      isolated: { ingress: new Set<string>(), egress: new Set<string>() },
      own: { 4: new Set<string>(), 6: new Set<string>() },
    };
    for (const one of ports) {
      const port = JSON.stringify(one.name);
      const all = addressesOfPort(one);
      for (const direction of DIRECTIONS) {
        const isIsolated = all.some((address) => mayBeDenied(judged, direction, address));
        if (isIsolated) rules.isolated[direction].add(port);
      }
      if (!rules.isolated.ingress.has(port)) continue;
      for (const address of all) rules.own[familyOf(address)].add(`${port} . ${address}`);
    }
    const old = this.#portRulesBefore;
    const isSame =
      old !== null && JSON.stringify(old, setsAsLists) === JSON.stringify(rules, setsAsLists);
    this.#portRulesBefore = isSame ? old : rules;
    return this.#portRulesBefore;
  }

  #refresh(): void {
    const results = new Map<string, NamespaceResult>();
    for (const [namespace, content] of this.#cluster.contents) {
      const kept = this.#results.get(namespace);
      const isSame = kept?.revision === content.revision;
      results.set(namespace, isSame ? kept : this.#result(content, kept));
    }
    this.#results = results;
    if (this.#selectedRevision === this.#cluster.namespacesRevision) return;
    this.#selectedRevision = this.#cluster.namespacesRevision;
    this.#selected = new Map();
  }

  /**
   * One namespace may hold thousands of pods, of which one changes at a time: what they give is
   * only looked for again where that pod gives something else now.
   */
  #result({ pods, policies, revision }: Content, before?: NamespaceResult): NamespaceResult {
    const judged = new Map([...pods].filter(([, pod]) => hasPolicies(pod)));
    const changes = changesOf(before?.pods ?? new Map(), judged);
    // After another list all of them are new.
    const kept = changes.length > judged.size / 2 ? undefined : before;
    const isSame = (give: (pod: Pod) => readonly string[]): boolean =>
      changes.every((pair) => {
        const [old = '', now = ''] = pair.map((pod) => (pod === undefined ? '' : give(pod).join()));
        return old === now;
      });
    const local = [...judged.values()].filter(({ node }) => node === this.#node);
    const selected = new Map<Policy, readonly Ip[]>();
    for (const policy of policies.values()) {
      const give = (pod: Pod): readonly Ip[] =>
        pod.node === this.#node && selects(policy.pods, pod.labels) ? judgedAddresses(pod) : [];
      const known = kept?.selected.get(policy);
      const isKnown = known !== undefined && isSame(give);
      selected.set(policy, isKnown ? known : [...new Set(local.flatMap(give))]);
    }
    const active = [...selected].flatMap(([policy, addresses]) =>
      addresses.length === 0 ? [] : [{ policy, addresses }],
    );
    const elements = [...(kept?.elements ?? [])].filter(
      ([key, { source }]) =>
        this.#podsKeys.has(key) &&
        isSame((pod) => FAMILIES.flatMap((family) => source.elementsOf(pod, family))),
    );
    return {
      revision,
      pods: judged,
      local,
      selected,
      active,
      elements: new Map(elements),
      isolated: { ingress: null, egress: null },
    };
  }

  #partsOf(policy: Policy): { readonly [D in Direction]: PolicyPart | null } {
    const kept = this.#parts.get(policy);
    if (kept !== undefined) return kept;
    const [ingress = null, egress = null] = DIRECTIONS.map((d) => compilePolicy(policy, d));
    const parts = { ingress, egress };
    this.#parts.set(policy, parts);
    return parts;
  }

  /** By address the names of its policies' chains, with blanks between. */
  #isolated(result: NamespaceResult, direction: Direction): ReadonlyMap<Ip, string> {
    const known = result.isolated[direction];
    if (known !== null) return known;
    const chainsOf = new Map<Ip, string[]>();
    for (const { policy, addresses } of result.active) {
      const part = this.#partsOf(policy)[direction];
      if (part === null) continue;
      for (const address of addresses) {
        const names = chainsOf.get(address);
        if (names === undefined) chainsOf.set(address, [part.name]);
        else names.push(part.name);
      }
    }
    const isolated = new Map([...chainsOf].map(([address, names]) => [address, names.join(' ')]));
    result.isolated[direction] = isolated;
    return isolated;
  }

  #group(
    direction: Direction,
    policiesOf: ReadonlyMap<Ip, string>,
    groups: Map<string, Chain>,
  ): Map<Ip, string> {
    const map = new Map<Ip, string>();
    for (const [address, policies] of policiesOf) {
      // The same policies nearly always come in the same order, so few lists have to be sorted.
      const known = this.#newGroups.get(policies) ?? this.#groupsByKey.get(policies);
      const group = known ?? this.#newGroup(direction, policies.split(' '));
      this.#newGroups.set(policies, group);
      groups.set(...group);
      map.set(address, group[0]);
    }
    return map;
  }

  #newGroup(direction: Direction, policies: readonly string[]): readonly [string, Chain] {
    const sorted = [...new Set(policies)].sort();
    const name = `${direction}-group-${digest(sorted.join(' '))}`;
    return [name, this.#groups.get(name) ?? { kind: 'group', direction, policies: sorted }];
  }

  #fill(sources: ReadonlyMap<string, SetSource>): Map<string, NamedSet> {
    const kept = new Map<string, KeptSet>();
    const sets = new Map<string, NamedSet>();
    for (const [hash, source] of sources) {
      const parts =
        source.elementsOfNode === undefined
          ? this.#namespacesOf(source).map((name) => this.#elements(name, source))
          : [this.#nodeElements(source)];
      const old = this.#sets.get(hash);
      const isSame =
        old?.parts.length === parts.length && old.parts.every((part, i) => part === parts[i]);
      const now = isSame ? old : keptSet(source, parts, old);
      kept.set(hash, now);
      for (const family of FAMILIES) sets.set(source.nameOf(family), now.sets[family]);
    }
    this.#sets = kept;
    for (const hash of this.#ofNodes.keys()) if (!sources.has(hash)) this.#ofNodes.delete(hash);
    this.#podsKeys = new Set([...sources.values()].map(({ podsKey }) => podsKey));
    return sets;
  }

  #nodeElements(source: SetSource): Elements {
    const { nodes, nodesRevision } = this.#cluster;
    if (this.#nodesRevision !== nodesRevision) this.#ofNodes = new Map();
    this.#nodesRevision = nodesRevision;
    const known = this.#ofNodes.get(source.hash);
    if (known !== undefined) return known;
    const elements = ofFamilies((family) =>
      [...nodes.values()].flatMap((node) => source.elementsOfNode?.(node, family) ?? []),
    );
    this.#ofNodes.set(source.hash, elements);
    return elements;
  }

  #namespacesOf({ namespaces }: SetSource): readonly string[] {
    if (typeof namespaces === 'string') return [namespaces];
    return namespaces === null ? [...this.#results.keys()] : this.#namespaceNames(namespaces);
  }

  /** Of those whose labels are known. */
  #namespaceNames(namespaces: Selector): readonly string[] {
    const known = this.#selected.get(namespaces.key);
    if (known !== undefined) return known;
    const names = [...this.#cluster.namespaces.values()]
      .filter(({ labels }) => selects(namespaces, labels))
      .map(({ name }) => name);
    this.#selected.set(namespaces.key, names);
    return names;
  }

  #elements(namespace: string, source: SetSource): Elements {
    const result = this.#results.get(namespace);
    if (result === undefined) return NOTHING;
    const known = result.elements.get(source.podsKey)?.elements;
    if (known !== undefined) return known;
    const elements = ofFamilies((family) =>
      [...result.pods.values()].flatMap((pod) => source.elementsOf(pod, family)),
    );
    result.elements.set(source.podsKey, { source, elements });
    return elements;
  }
}

type PodChange = readonly [before: Pod | undefined, after: Pod | undefined];

/** By their names, what is not the same object. */
function changesOf(
  before: ReadonlyMap<string, Pod>,
  after: ReadonlyMap<string, Pod>,
): readonly PodChange[] {
  const changes: PodChange[] = [];
  for (const [name, pod] of after) {
    const old = before.get(name);
    if (old !== pod) changes.push([old, pod]);
  }
  for (const [name, pod] of before) if (!after.has(name)) changes.push([pod, undefined]);
  return changes;
}

type JudgedAddresses = Pick<Ruleset, 'ingress' | 'egress' | 'chains'>;

const setsAsLists = (_key: string, value: unknown): unknown =>
  value instanceof Set ? [...value] : value;

const addressesOfPort = ({ addresses, linkLocal }: PodPort): readonly Ip[] => [
  ...addresses,
  linkLocal,
];

/** Those by which policies isolate a pod. */
const judgedAddresses = ({ addresses, interfaces }: Pod): readonly Ip[] =>
  interfaces.length === 0
    ? addresses
    : [...addresses, ...interfaces.map(({ linkLocal }) => linkLocal)];

/**
 * Whether some packet from or to a local address can be denied: a rule without conditions may not.
 */
function mayBeDenied(
  { chains, ...groups }: JudgedAddresses,
  direction: Direction,
  address: Ip,
): boolean {
  const group = chains.get(groups[direction].get(address) ?? '');
  if (group?.kind !== 'group') return false;
  return !group.policies.some((name) => {
    const chain = chains.get(name);
    return chain !== undefined && allowsAll(chain);
  });
}

/** A chain never changes, and may have thousands of rules. */
const openChains = new WeakMap<Chain, boolean>();

function allowsAll(chain: Chain): boolean {
  const known = openChains.get(chain);
  if (known !== undefined) return known;
  const isOpen = chain.kind === 'policy' && chain.rules.some(isUnconditional);
  openChains.set(chain, isOpen);
  return isOpen;
}

const isUnconditional = ({ family, peer, protocol, ports, endpoints }: Rule): boolean =>
  [family, peer, protocol, ports, endpoints].every((condition) => condition === null);

function keptSet(
  { type }: SetSource,
  parts: readonly Elements[],
  old: KeptSet | undefined,
): KeptSet {
  const sets = ofFamilies((family): NamedSet => {
    const elements = new Set(parts.flatMap((part) => part[family]));
    const before = old?.sets[family];
    const isSame =
      before?.elements.size === elements.size &&
      [...elements].every((element) => before.elements.has(element));
    return isSame ? before : { family, type, elements };
  });
  return { parts, sets };
}
