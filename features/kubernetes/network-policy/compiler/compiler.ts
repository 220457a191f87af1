/**
 * Compiles the cluster state into the ruleset for one node. Pods appear only as set and map
 * elements, so the number of rules depends only on the policies. Identical peer selectors share one
 * set. Pod selectors match only the addresses of known pods. Any other address can be matched only
 * by a CIDR, by a node selector, or as an unknown pod by a cluster policy's Deny rule.
 *
 * The compiler caches its results for each namespace and each policy. Unchanged parts of the output
 * keep their object identity, which lets render-ruleset.ts skip them.
 * Source: networking.k8s.io/v1.
 */

import { isDeepStrictEqual } from 'node:util';
import { type Direction, hashForNftName, type Rule } from '../../../../host/filter/filter-rule.ts';
import { memoise } from '../../../../lib/core/caches.ts';
import { type Cidr, FAMILIES, type Family, type Ip, ipFamily } from '../../../../lib/core/ip.ts';
import { formatMac } from '../../../../lib/core/mac.ts';
import {
  isolationAddresses,
  isSubjectToPolicies,
  type Namespace,
  type Pod,
  type PodPort,
  type Policy,
  selectorMatches,
  type Tier,
} from './cluster-objects.ts';
import {
  BROADCAST_SET,
  buildBroadcastSet,
  buildPodRangeSets,
  PolicySelection,
  selectClusterPolicies,
} from './cluster-policy-rules.ts';
import type { ClusterState, NamespacePodsAndPolicies } from './cluster-state.ts';
import { compilePolicy, type NftSetDefinition } from './compile-policy.ts';
import {
  type BridgePortFilterSets,
  type Chain,
  DIRECTIONS,
  type GroupChain,
  type NamedSet,
  perDirection,
  type Ruleset,
} from './ruleset.ts';

export interface CompileOptions {
  readonly allowMulticast: boolean;
  /** The default IPAM subnet, if any. Only its broadcast addresses are known to Deny rules. */
  readonly podSubnet?: Cidr | undefined;
}

/** Compiles the ruleset for the named node, without caching. */
export function compileNodeRuleset(
  cluster: ClusterState,
  node: string,
  options: CompileOptions,
): Ruleset {
  return new PolicyCompiler(cluster, node, options).compile();
}

type PerFamily<T> = { readonly [F in Family]: T };
type Elements = PerFamily<readonly string[]>;

const perFamily = <T>(make: (family: Family) => T): PerFamily<T> => ({ 4: make(4), 6: make(6) });

/**
 * The cached compilation results for one Kubernetes namespace. They are valid as long as the
 * namespace's revision counter equals `revision`. The results have no size limit, and grow with the
 * number of pods and policies in the namespace.
 */
interface CompiledNamespace {
  readonly revision: number;
  /** The pods to which policies can apply. */
  readonly pods: ReadonlyMap<string, Pod>;
  /** The subset of `pods` that runs on this node. */
  readonly localPods: readonly Pod[];
  /** The addresses of the local pods that each policy selects. */
  readonly selectedAddresses: ReadonlyMap<Policy, readonly Ip[]>;
  /** The network policies that select at least one local pod. */
  readonly networkPolicies: Readonly<Record<Direction, PolicySelection>>;
  /**
   * A cache of the nftables set elements (such as IP addresses) that come from this namespace's
   * pods. The key is the set's `NftSetDefinition.podsKey`.
   */
  readonly elements: Map<
    string,
    { readonly source: NftSetDefinition; readonly elements: Elements }
  >;
  /** The cluster policies that select the local pods, or null until they have been computed. */
  clusterPolicies: ClusterPolicyResult | null;
}

/** A cached selection of cluster policies. It is valid while its two inputs are unchanged. */
interface ClusterPolicyResult extends Readonly<Record<Direction, PolicySelection>> {
  readonly namespace: Namespace;
  readonly clusterPoliciesRevision: number;
}

interface CachedSet {
  readonly parts: readonly Elements[];
  readonly sets: PerFamily<NamedSet>;
}

const NOTHING: Elements = { 4: [], 6: [] };
/**
 * The chains that block all traffic for a pod that is attached to the bridge but whose policies are
 * unknown.
 */
const DENY_ALL = perDirection(
  (direction): Chain => ({ kind: 'policy', direction, policy: '(unknown pod)', rules: [] }),
);
const denyAllChainName = (direction: Direction): string => `${direction}-unknown`;

export class PolicyCompiler {
  readonly #cluster: ClusterState;
  readonly #nodeName: string;
  readonly #options: CompileOptions;
  readonly #broadcastSet: NamedSet;
  /**
   * The cached compilation results for each namespace, keyed by namespace name. Like the other
   * caches in this class, it keeps only the entries that the last compilation used.
   */
  #compiledNamespaces = new Map<string, CompiledNamespace>();
  #sets = new Map<string, CachedSet>();
  /** The cache keys (`NftSetDefinition.podsKey`) of all sets that the last compilation used. */
  #podsKeys: ReadonlySet<string> = new Set();
  #groups = new Map<string, GroupChain>();
  /**
   * A cache of group chains, which are the nftables chains that jump to the chains of all policies
   * that select a pod. The key is the space-separated list of policy chain names. The value is the
   * group chain and its name.
   */
  #groupsByKey = new Map<string, readonly [string, GroupChain]>();
  #newGroups = new Map<string, readonly [string, GroupChain]>();
  /**
   * A cache of the namespace names that each label selector matches. It is cleared when any
   * namespace changes.
   */
  #namespacesBySelector = new Map<string, readonly string[]>();
  #namespacesRevision = -1;
  /**
   * The cached elements of the nftables sets that contain node addresses, keyed by
   * `NftSetDefinition.hash`. The cache is cleared when any node or the pod ranges change.
   */
  #nodeElementCache = new Map<string, Elements>();
  #nodesRevision = -1;
  #previousPortRules: BridgePortFilterSets | null = null;

  constructor(cluster: ClusterState, node: string, options: CompileOptions) {
    this.#cluster = cluster;
    this.#nodeName = node;
    this.#options = options;
    this.#broadcastSet = buildBroadcastSet(options.podSubnet);
  }

  /** Compiles the ruleset for the current cluster state. */
  compile(): Ruleset {
    this.#refreshNamespaces();
    const sources = new Map<string, NftSetDefinition>();
    const chains = new Map<string, Chain>();
    const groups = new Map<string, GroupChain>();
    const orphanedPorts = this.#orphanedPorts();
    const { ingress, egress } = perDirection((direction) => {
      const policies = this.#collectPolicies(direction, orphanedPorts, chains, sources);
      return this.#groupChain(direction, policies, chains, groups);
    });
    const hasClusterPolicies = this.#cluster.clusterPolicies.size > 0;
    for (const [name, chain] of groups) chains.set(name, chain);
    this.#groups = groups;
    this.#groupsByKey = this.#newGroups;
    this.#newGroups = new Map();
    const { allowMulticast } = this.#options;
    const sets = this.#fillSets(sources);
    if (hasClusterPolicies) {
      sets.set(BROADCAST_SET, this.#broadcastSet);
      for (const [name, set] of buildPodRangeSets(this.#cluster.podRanges)) sets.set(name, set);
    }
    const subjects = { ingress, egress, chains };
    const interfaces = this.#interfaces();
    const ports =
      this.#cluster.ports === null
        ? null
        : this.#portRules(subjects, [...interfaces, ...orphanedPorts]);
    // Cluster policies block a pod whose namespace is unknown, so its ADD must not succeed yet.
    const isKnown = (ns: string) => !hasClusterPolicies || this.#cluster.namespaces.has(`/${ns}`);
    const portsToOpen = this.#interfaces(isKnown).filter(({ isClosed }) => isClosed);
    return {
      allowMulticast,
      localTrafficMatch: null,
      closedBridge: null,
      ...subjects,
      sets,
      ports,
      portsToOpen,
    };
  }

  /**
   * Returns a map from each local pod address to the space-separated names of its policy chains.
   * The chains are added to `chains`, and the definitions of their sets are added to `sources`.
   */
  #collectPolicies(
    direction: Direction,
    orphanedPorts: readonly PodPort[],
    chains: Map<string, Chain>,
    sources: Map<string, NftSetDefinition>,
  ): Map<Ip, string> {
    // Collect the policies for each IP address rather than for each pod. Two pods can briefly
    // appear to have the same address, and the policies of both pods then apply to it.
    const policiesOf = new Map<Ip, string>();
    const add = ({ policies, chainsByAddress }: PolicySelection): void => {
      for (const part of policies) {
        if (chains.has(part.name)) continue;
        chains.set(part.name, part.chain);
        for (const source of part.sources) sources.set(source.hash, source);
      }
      for (const [address, names] of chainsByAddress) {
        const others = policiesOf.get(address);
        policiesOf.set(address, others === undefined ? names : `${others} ${names}`);
      }
    };
    const unknown = orphanedPorts.flatMap(addressesOfPort);
    for (const [name, result] of this.#compiledNamespaces) {
      if (result.localPods.length === 0) continue;
      if (this.#cluster.clusterPolicies.size > 0) {
        const namespace = this.#cluster.namespaces.get(`/${name}`);
        // A pod can be reported before its namespace, or outlive it. Without the namespace's
        // labels, it is impossible to tell which cluster policies select the pod.
        if (namespace === undefined) {
          unknown.push(...result.localPods.flatMap(isolationAddresses));
          continue;
        }
        add(this.#clusterPolicies(result, namespace)[direction]);
      }
      add(result.networkPolicies[direction]);
    }
    for (const address of unknown) {
      const name = denyAllChainName(direction);
      chains.set(name, DENY_ALL[direction]);
      policiesOf.set(address, policiesOf.get(address) ?? name);
    }
    return policiesOf;
  }

  #clusterPolicies(result: CompiledNamespace, namespace: Namespace): ClusterPolicyResult {
    const { clusterPolicies, revisions } = this.#cluster;
    const clusterPoliciesRevision = revisions.clusternetworkpolicies;
    const known = result.clusterPolicies;
    if (
      known?.namespace === namespace &&
      known.clusterPoliciesRevision === clusterPoliciesRevision
    ) {
      return known;
    }
    const selections = perDirection((direction) =>
      selectClusterPolicies(clusterPolicies.values(), namespace, result.localPods, direction),
    );
    result.clusterPolicies = { namespace, clusterPoliciesRevision, ...selections };
    return result.clusterPolicies;
  }

  /**
   * Returns the bridge ports of pods that were deleted from the API server while no router was
   * running, for example with `kubectl delete --force`. The policies of these pods are unknown, so
   * all of their new connections are blocked.
   */
  #orphanedPorts(): readonly PodPort[] {
    const before = this.#cluster.previouslyOpenPorts;
    if (before.length === 0) return [];
    const known = new Set(this.#interfaces().map(({ name }) => name));
    return before.filter(({ name }) => !known.has(name));
  }

  /** Returns the bridge ports of the local pods, by default in all namespaces. */
  #interfaces(isIncluded = (_namespace: string) => true): readonly PodPort[] {
    return [...this.#compiledNamespaces].flatMap(([namespace, { localPods }]) =>
      isIncluded(namespace) ? localPods.flatMap(({ interfaces }) => interfaces) : [],
    );
  }

  #portRules(subjects: IsolationMaps, ports: readonly PodPort[]): BridgePortFilterSets {
    const rules = {
      isolated: perDirection(() => new Set<string>()),
      own: perFamily(() => new Set<string>()),
      egressByMac: new Map<string, string>(),
    };
    for (const podPort of ports) {
      const port = JSON.stringify(podPort.name);
      const all = addressesOfPort(podPort);
      for (const direction of DIRECTIONS) {
        const isIsolated = all.some((address) => mayBeDenied(subjects, direction, address));
        if (isIsolated) rules.isolated[direction].add(port);
      }
      const egressChain = subjects.egress.get(podPort.linkLocal);
      if (egressChain !== undefined) rules.egressByMac.set(formatMac(podPort.mac), egressChain);
      if (!rules.isolated.ingress.has(port)) continue;
      for (const address of all) rules.own[ipFamily(address)].add(`${port} . ${address}`);
    }
    const old = this.#previousPortRules;
    const isSame = old !== null && isDeepStrictEqual(old, rules);
    this.#previousPortRules = isSame ? old : rules;
    return this.#previousPortRules;
  }

  #refreshNamespaces(): void {
    const results = new Map<string, CompiledNamespace>();
    for (const [namespace, content] of this.#cluster.contentsByNamespace) {
      const cached = this.#compiledNamespaces.get(namespace);
      const isSame = cached?.revision === content.revision;
      results.set(namespace, isSame ? cached : this.#compileNamespace(content, cached));
    }
    this.#compiledNamespaces = results;
    if (this.#namespacesRevision === this.#cluster.revisions.namespaces) return;
    this.#namespacesRevision = this.#cluster.revisions.namespaces;
    this.#namespacesBySelector = new Map();
  }

  /**
   * Recomputes the compilation results for a namespace that has changed. It reuses every part of
   * the previous results (`before`) that the changed pods don't affect. This matters because a
   * namespace may have thousands of pods that change one at a time.
   */
  #compileNamespace(
    { pods, policies, revision }: NamespacePodsAndPolicies,
    before?: CompiledNamespace,
  ): CompiledNamespace {
    const subjects = new Map([...pods].filter(([, pod]) => isSubjectToPolicies(pod)));
    const changes = diffPods(before?.pods ?? new Map(), subjects);
    // Don't reuse the previous results if more than half of the pods have changed. This happens
    // when all pods are listed again from the API server.
    const cached = changes.length > subjects.size / 2 ? undefined : before;
    const isSame = (contribution: (pod: Pod) => readonly string[]): boolean =>
      changes.every((pair) => {
        const [old = '', now = ''] = pair.map((pod) =>
          pod === undefined ? '' : contribution(pod).join(),
        );
        return old === now;
      });
    const localPods = [...subjects.values()].filter(({ nodeName }) => nodeName === this.#nodeName);
    const selectedAddresses = new Map<Policy, readonly Ip[]>();
    for (const policy of policies.values()) {
      const contribution = (pod: Pod): readonly Ip[] =>
        pod.nodeName === this.#nodeName && selectorMatches(policy.pods, pod.labels)
          ? isolationAddresses(pod)
          : [];
      const known = cached?.selectedAddresses.get(policy);
      const isKnown = known !== undefined && isSame(contribution);
      selectedAddresses.set(
        policy,
        isKnown ? known : [...new Set(localPods.flatMap(contribution))],
      );
    }
    const elements = [...(cached?.elements ?? [])].filter(
      ([key, { source }]) =>
        this.#podsKeys.has(key) &&
        isSame((pod) => FAMILIES.flatMap((family) => source.elementsOf(pod, family))),
    );
    return {
      revision,
      pods: subjects,
      localPods,
      selectedAddresses,
      networkPolicies: perDirection((direction) => selectPolicies(selectedAddresses, direction)),
      elements: new Map(elements),
      clusterPolicies: null,
    };
  }

  #groupChain(
    direction: Direction,
    policiesOf: ReadonlyMap<Ip, string>,
    chains: ReadonlyMap<string, Chain>,
    groups: Map<string, GroupChain>,
  ): Map<Ip, string> {
    const map = new Map<Ip, string>();
    for (const [address, policies] of policiesOf) {
      // Find the nftables chain for this combination of policies. The cache is keyed by the
      // unsorted list of policies, which is nearly always in the same order. The list only has to
      // be sorted and hashed on a cache miss.
      const known = this.#newGroups.get(policies) ?? this.#groupsByKey.get(policies);
      const group = known ?? this.#newGroupChain(direction, policies.split(' '), chains);
      this.#newGroups.set(policies, group);
      groups.set(...group);
      map.set(address, group[0]);
    }
    return map;
  }

  #newGroupChain(
    direction: Direction,
    names: readonly string[],
    chains: ReadonlyMap<string, Chain>,
  ): readonly [string, GroupChain] {
    const sorted = [...new Set(names)].sort();
    const policies = sorted.filter((name) => chains.get(name)?.kind === 'policy');
    const admin = orderTier('Admin', sorted, chains);
    // A NetworkPolicy always makes a final decision, so the Baseline tier would never be reached.
    const baseline = policies.length > 0 ? [] : orderTier('Baseline', sorted, chains);
    const hash = hashForNftName([...admin, ...policies, ...baseline].join(' '));
    const name = `${direction}-group-${hash}`;
    return [
      name,
      this.#groups.get(name) ?? { kind: 'group', direction, admin, policies, baseline },
    ];
  }

  #fillSets(sources: ReadonlyMap<string, NftSetDefinition>): Map<string, NamedSet> {
    const cached = new Map<string, CachedSet>();
    const sets = new Map<string, NamedSet>();
    for (const [hash, source] of sources) {
      const parts =
        source.elementsOfNode === undefined
          ? this.#namespacesOf(source).map((name) => this.#elements(name, source))
          : [this.#nodeElements(source)];
      const old = this.#sets.get(hash);
      const isSame =
        old?.parts.length === parts.length && old.parts.every((part, i) => part === parts[i]);
      const now = isSame ? old : buildCachedSet(source, parts, old);
      cached.set(hash, now);
      for (const family of FAMILIES) sets.set(source.nameOf(family), now.sets[family]);
    }
    this.#sets = cached;
    for (const hash of this.#nodeElementCache.keys())
      if (!sources.has(hash)) this.#nodeElementCache.delete(hash);
    this.#podsKeys = new Set([...sources.values()].map(({ podsKey }) => podsKey));
    return sets;
  }

  #nodeElements(source: NftSetDefinition): Elements {
    const { nodes, revisions, podRanges } = this.#cluster;
    if (this.#nodesRevision !== revisions.nodes) this.#nodeElementCache = new Map();
    this.#nodesRevision = revisions.nodes;
    return this.#nodeElementCache.getOrInsertComputed(source.hash, () =>
      perFamily((family) =>
        [...nodes.values()].flatMap(
          (node) => source.elementsOfNode?.(node, family, podRanges) ?? [],
        ),
      ),
    );
  }

  #namespacesOf({ namespaces }: NftSetDefinition): readonly string[] {
    if (typeof namespaces === 'string') return [namespaces];
    if (namespaces === null) return [...this.#compiledNamespaces.keys()];
    return this.#namespacesBySelector.getOrInsertComputed(namespaces.key, () =>
      [...this.#cluster.namespaces.values()]
        .filter(({ labels }) => selectorMatches(namespaces, labels))
        .map(({ name }) => name),
    );
  }

  #elements(namespace: string, source: NftSetDefinition): Elements {
    const result = this.#compiledNamespaces.get(namespace);
    if (result === undefined) return NOTHING;
    return result.elements.getOrInsertComputed(source.podsKey, () => ({
      source,
      elements: perFamily((family) =>
        [...result.pods.values()].flatMap((pod) => source.elementsOf(pod, family)),
      ),
    })).elements;
  }
}

const compileCached = memoise((policy: Policy) =>
  perDirection((direction) => compilePolicy(policy, direction)),
);

/** Selects the network policies that isolate at least one local pod in this direction. */
function selectPolicies(
  addressesByPolicy: ReadonlyMap<Policy, readonly Ip[]>,
  direction: Direction,
): PolicySelection {
  const selection = new PolicySelection();
  for (const [policy, addresses] of addressesByPolicy) {
    const compiled = addresses.length > 0 && compileCached(policy)[direction];
    if (compiled) selection.add(compiled, addresses);
  }
  return selection;
}

type PodChange = readonly [before: Pod | undefined, after: Pod | undefined];

/** Returns the pods that were added, replaced or removed, comparing by object identity. */
function diffPods(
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

/**
 * Returns the chains in `names` that belong to one tier, in evaluation order. The API leaves the
 * order of equal priorities open. They are ordered by policy name, so that all nodes agree.
 */
function orderTier(
  tier: Tier,
  names: readonly string[],
  chains: ReadonlyMap<string, Chain>,
): string[] {
  return names
    .flatMap((name) => {
      const chain = chains.get(name);
      return chain?.kind === 'cluster-policy' && chain.tier === tier ? [{ name, chain }] : [];
    })
    .sort(({ chain: a }, { chain: b }) => a.priority - b.priority || (a.policy < b.policy ? -1 : 1))
    .map(({ name }) => name);
}

type IsolationMaps = Pick<Ruleset, 'ingress' | 'egress' | 'chains'>;

const addressesOfPort = ({ addresses, linkLocal }: PodPort): readonly Ip[] => [
  ...addresses,
  linkLocal,
];

/**
 * Reports whether network policies can deny any traffic for a local pod address in the given
 * direction. That is the case if one of the pod's cluster policies has a Deny rule, or if
 * NetworkPolicy objects select the pod and none of them allows all traffic.
 */
function mayBeDenied(
  { chains, ...groups }: IsolationMaps,
  direction: Direction,
  address: Ip,
): boolean {
  const group = chains.get(groups[direction].get(address) ?? '');
  if (group?.kind !== 'group') return false;
  const hasDenyRule = (name: string): boolean => {
    const chain = chains.get(name);
    return chain?.kind === 'cluster-policy' && chain.rules.some(({ action }) => action === 'Deny');
  };
  if (group.admin.some(hasDenyRule) || group.baseline.some(hasDenyRule)) return true;
  return (
    group.policies.length > 0 &&
    !group.policies.some((name) => {
      const chain = chains.get(name);
      return chain !== undefined && allowsAll(chain);
    })
  );
}

/** The result is cached, because scanning a chain with thousands of rules is slow. */
const allowsAll = memoise(
  (chain: Chain) => chain.kind === 'policy' && chain.rules.some(isUnconditional),
);

const isUnconditional = ({ family, peer, protocol, ports, endpoints }: Rule): boolean =>
  [family, peer, protocol, ports, endpoints].every((condition) => condition === null);

function buildCachedSet(
  { type }: NftSetDefinition,
  parts: readonly Elements[],
  old: CachedSet | undefined,
): CachedSet {
  const sets = perFamily((family): NamedSet => {
    const elements = new Set(parts.flatMap((part) => part[family]));
    const before = old?.sets[family];
    return before && isDeepStrictEqual(before.elements, elements)
      ? before
      : { family, type, elements };
  });
  return { parts, sets };
}
