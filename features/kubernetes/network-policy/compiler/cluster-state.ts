/**
 * Holds the cluster state that network policies depend on. The caller supplies the latest version
 * of each object. Repeated events are harmless. A late delete event is ignored if the pod has
 * already been replaced by one with the same name and a different UID. Memory usage grows with the
 * number of objects in the API server.
 *
 * Two kinds of object are kept after deletion, so that a running pod never loses its policies:
 *
 * - A pod that still has a bridge port on this node, for example after `kubectl delete --force`, or
 *   while the containers of a failed pod are being stopped.
 * - The policies of a terminating namespace, which the API server may delete before the pods
 *   (CVE-2024-7598).
 */
import { isDeepStrictEqual } from 'node:util';
import { LRUCache } from 'lru-cache';
import { announce, dependOn } from '../../../../lib/core/facts.ts';
import { anyCidrContains, type Cidr, type Ip } from '../../../../lib/core/ip.ts';
import {
  type ClusterPolicy,
  type Namespace,
  type Node,
  namespacedName,
  type Pod,
  type PodPort,
  type Policy,
} from './cluster-objects.ts';

export interface ClusterObjectTypes {
  readonly pods: Pod;
  readonly namespaces: Namespace;
  readonly nodes: Node;
  readonly policies: Policy;
  readonly clusternetworkpolicies: ClusterPolicy;
}

export type ClusterObjectKind = keyof ClusterObjectTypes;

interface ObjectIdentity {
  readonly namespace?: string;
  readonly name: string;
  readonly uid: string;
  /**
   * The Kubernetes `resourceVersion` at which the object was deleted. It is used to determine
   * whether a policy was deleted before or after its namespace started terminating.
   */
  readonly version?: number;
}

/**
 * Maximum number of deleted network policies to remember. When a namespace is deleted, its policies
 * must stay in effect until its pods are gone. The policy deletion event may arrive before the
 * namespace event, so recently deleted policies are kept in case they have to be restored.
 */
const MAX_GONE_POLICIES = 1000;

const key = ({ namespace = '', name }: ObjectIdentity): string =>
  namespacedName({ namespace, name });

/** The pods and policies in one namespace. */
export interface NamespacePodsAndPolicies {
  readonly pods: ReadonlyMap<string, Pod>;
  readonly policies: ReadonlyMap<string, Policy>;
  /** A counter that increases whenever a pod or policy in the namespace changes. */
  readonly revision: number;
}

export class ClusterState {
  /**
   * Counters that increase whenever a cluster-scoped object changes. The counter for nodes also
   * covers the pod ranges.
   */
  readonly revisions = { namespaces: 0, nodes: 0, clusternetworkpolicies: 0 };
  readonly #localNode: string | null;
  readonly #objects: { readonly [K in ClusterObjectKind]: Map<string, ClusterObjectTypes[K]> } = {
    pods: new Map(),
    namespaces: new Map(),
    nodes: new Map(),
    policies: new Map(),
    clusternetworkpolicies: new Map(),
  };
  readonly #contentsByNamespace = new Map<
    string,
    { pods: Map<string, Pod>; policies: Map<string, Policy>; revision: number }
  >();
  /**
   * The pods exactly as the API server reported them, without the addresses and interfaces that are
   * added from the nodes' bridge ports.
   */
  readonly #apiPods = new Map<string, Pod>();
  /**
   * The keys of pods that were deleted from the API server but are still attached to this node's
   * bridge.
   */
  readonly #deletedPods = new Set<string>();
  readonly #retainedPolicies = new Set<Policy>();
  /** Recently deleted network policies, each with the resource version of its deletion. */
  readonly #recentlyDeletedPolicies = new LRUCache<Policy, number>({ max: MAX_GONE_POLICIES });
  #ports: PortIndex | null = null;
  readonly #remotePorts = new RemotePodPorts();
  #podRanges: readonly Cidr[] = [];
  /** The names of the ports in `previouslyOpenPorts`. */
  #previouslyOpenPorts: Set<string> | null = null;
  #lastRevision = 0;

  /** @param localNode The node whose ports `setPorts` describes. */
  constructor(localNode: string | null = null) {
    this.#localNode = localNode;
  }

  get pods(): ReadonlyMap<string, Pod> {
    return this.#objects.pods;
  }

  /** The pods with the addresses in their status. In `pods`, the nodes' ports override those. */
  get apiPods(): ReadonlyMap<string, Pod> {
    return this.#apiPods;
  }

  /** The cluster's namespaces. Each key is a slash followed by the namespace's name. */
  get namespaces(): ReadonlyMap<string, Namespace> {
    return this.#objects.namespaces;
  }

  /** The cluster's nodes. Each key is a slash followed by the node's name. They are a fact. */
  get nodes(): ReadonlyMap<string, Node> {
    dependOn(this, 'nodes');
    return this.#objects.nodes;
  }

  get policies(): ReadonlyMap<string, Policy> {
    return this.#objects.policies;
  }

  /** The ClusterNetworkPolicy objects. Each key is a slash followed by the policy's name. */
  get clusterPolicies(): ReadonlyMap<string, ClusterPolicy> {
    return this.#objects.clusternetworkpolicies;
  }

  /**
   * Pods and policies by namespace name. This includes namespaces whose Namespace object has not
   * been received. The compiler starts here, so reading this depends on the whole state as a fact.
   */
  get contentsByNamespace(): ReadonlyMap<string, NamespacePodsAndPolicies> {
    dependOn(this);
    return this.#contentsByNamespace;
  }

  /**
   * The bridge ports of the pods on this node, or null if the router does not track which pod owns
   * each port.
   */
  get ports(): readonly PodPort[] | null {
    return this.#ports?.all ?? null;
  }

  /**
   * The pod bridge ports that were already passing traffic when this process started, because an
   * earlier router process had unblocked them, or before a pod without a UID was deleted.
   */
  get previouslyOpenPorts(): readonly PodPort[] {
    return this.ports?.filter(({ name }) => this.#previouslyOpenPorts?.has(name)) ?? [];
  }

  /**
   * Updates the list of bridge ports of this node's pods. The addresses on these ports take
   * precedence over the pod addresses from the API server, which may be out of date. For example,
   * if an address has been reassigned to a new pod, it is immediately removed from the old pod.
   */
  setPorts(ports: readonly PodPort[] | null): void {
    announce(this);
    this.#ports = ports === null ? null : indexPorts(ports);
    const open = ports?.filter(({ pod, isClosed }) => pod !== '' && !isClosed) ?? [];
    const names = open.map(({ name }) => name);
    // On the first call, remember which ports are already unblocked. On later calls, only remove
    // names from that set, because a port that reappears with the same name belongs to a new pod.
    if (this.#previouslyOpenPorts !== null || ports !== null) {
      const before = this.#previouslyOpenPorts;
      this.#previouslyOpenPorts = new Set(names.filter((name) => before?.has(name) !== false));
    }
    for (const pod of this.#apiPods.values()) {
      if (this.#deletedPods.has(key(pod)) && !this.#hasPort(pod)) this.#remove('pods', pod);
      else this.#refreshPod(pod);
    }
  }

  /**
   * Updates the bridge ports of another node's pods, whose addresses take precedence likewise.
   * @param ports All pod ports on that node, or null if they are unknown.
   */
  setRemotePorts(nodeName: string, ports: readonly PortOwnership[] | null): void {
    const affected = this.#remotePorts.set(nodeName, ports);
    const isAffected = (address: Ip): boolean => affected.has(address);
    for (const pod of this.#apiPods.values()) {
      if (pod.nodeName === nodeName || pod.addresses.some(isAffected)) this.#refreshPod(pod);
    }
  }

  /** The address ranges from which the cluster's nodes allocate pod addresses. */
  get podRanges(): readonly Cidr[] {
    return this.#podRanges;
  }

  setPodRanges(ranges: readonly Cidr[]): void {
    if (isDeepStrictEqual(ranges, this.#podRanges)) return;
    this.#podRanges = ranges;
    this.revisions.nodes += 1;
    announce(this);
    for (const pod of this.#apiPods.values()) this.#refreshPod(pod);
  }

  #refreshPod(apiPod: Pod): void {
    const pod = this.#withPorts(apiPod);
    if (!isSamePod(pod, this.#objects.pods.get(key(apiPod)))) this.#store('pods', pod);
  }

  /** Replaces all objects of one kind with the result of a list request to the API server. */
  replaceAll<K extends ClusterObjectKind>(kind: K, objects: Iterable<ClusterObjectTypes[K]>): void {
    const all: Map<string, ClusterObjectTypes[K]> = this.#objects[kind];
    const before = [...all.values()];
    const pods = [...this.#apiPods.values()];
    for (const object of before) this.#remove(kind, object);
    for (const object of objects) this.#put(kind, object);
    if (kind === 'pods') for (const pod of pods) this.#keepPod(pod);
    if (kind === 'policies') {
      // Forget the recently deleted policies. Their resource versions cannot be compared with those
      // in the new list, because etcd may have been restored from a backup in between.
      this.#recentlyDeletedPolicies.clear();
      for (const policy of before) this.#keepPolicy(policy as Policy);
    }
    if (kind === 'namespaces') this.#reconcileDeletedPolicies();
  }

  /** Adds or updates an object. Most updates of a Node change none of the relevant fields. */
  set<K extends ClusterObjectKind>(kind: K, object: ClusterObjectTypes[K]): void {
    const known: ObjectIdentity | undefined = this.#objects[kind].get(key(object));
    if (kind === 'nodes' && isDeepStrictEqual(known, object)) return;
    const before = kind === 'pods' ? this.#apiPods.get(key(object)) : undefined;
    this.#put(kind, object);
    if (before !== undefined) this.#keepPod(before);
    if (kind === 'namespaces') this.#reconcileDeletedPolicies();
  }

  #put<K extends ClusterObjectKind>(kind: K, object: ClusterObjectTypes[K]): void {
    if (kind !== 'pods') {
      this.#store(kind, object);
      return;
    }
    const pod = object as Pod;
    this.#apiPods.set(key(pod), pod);
    this.#store('pods', this.#withPorts(pod));
  }

  #hasPort({ runtimeUid }: Pod): boolean {
    return this.#ports?.byPod.has(runtimeUid) === true;
  }

  /**
   * Keeps a deleted pod in the cluster state if it is still attached to this node's bridge, so that
   * its policies continue to apply. The pod is stored with a suffix on its name, because a new pod
   * may reuse the original name.
   */
  #keepPod(pod: Pod): void {
    const successor = this.#apiPods.get(key(pod));
    if (successor?.runtimeUid === pod.runtimeUid) return;
    // A port that is known only by its pod's name cannot be told from that of a new pod with the
    // same name. The compiler blocks it unless such a pod runs on this node.
    const namedPorts = this.#ports?.byPod.get(namespacedName(pod)) ?? [];
    for (const { name } of namedPorts) this.#previouslyOpenPorts?.add(name);
    if (!this.#hasPort(pod)) return;
    const wasKept = pod.name.includes(' ');
    const kept = wasKept ? pod : { ...pod, name: `${pod.name} (deleted, uid ${pod.uid})` };
    this.#put('pods', kept);
    this.#deletedPods.add(key(kept));
  }

  /**
   * Handles a deleted network policy. If the policy's namespace is terminating, the policy stays in
   * effect, because the namespace's pods may still be running. Otherwise the policy is added to the
   * recently deleted policies, from which it can be restored.
   * @param version The Kubernetes `resourceVersion` of the deletion, or 0 if unknown.
   */
  #keepPolicy(policy: Policy, version = 0): void {
    if (this.#objects.policies.has(key(policy))) return;
    if (this.#isNamespaceTerminating(policy)) {
      this.#put('policies', policy);
      this.#retainedPolicies.add(policy);
      return;
    }
    if (version === 0) return;
    this.#recentlyDeletedPolicies.set(policy, version);
  }

  #isNamespaceTerminating(policy: Policy): boolean {
    return this.#namespaceOf(policy)?.isTerminating === true;
  }

  #namespaceOf({ namespace }: Policy): Namespace | undefined {
    return this.#objects.namespaces.get(key({ name: namespace, uid: '' }));
  }

  /**
   * Updates which deleted network policies stay in effect, after a namespace has changed. A policy
   * that is deleted together with its namespace must stay in effect until the namespace is gone.
   *
   * Policies and namespaces are watched separately, so the policy's deletion may have arrived
   * first. This method restores such policies. It also drops the policies whose namespace is no
   * longer terminating.
   */
  #reconcileDeletedPolicies(): void {
    for (const [policy, version] of [...this.#recentlyDeletedPolicies].reverse()) {
      const namespace = this.#namespaceOf(policy);
      if (namespace?.isTerminating !== true) continue;
      this.#recentlyDeletedPolicies.delete(policy);
      if (version > namespace.version) this.#keepPolicy(policy);
    }
    for (const policy of this.#retainedPolicies) {
      if (this.#isNamespaceTerminating(policy)) continue;
      this.#retainedPolicies.delete(policy);
      if (this.#objects.policies.get(key(policy)) === policy) this.#remove('policies', policy);
    }
  }

  #withPorts(apiPod: Pod): Pod {
    // Taking a local pod's address away would end its isolation, so no other node may do that.
    if (apiPod.nodeName === this.#localNode) return this.#withLocalPorts(apiPod);
    const isInPodRange = (address: Ip): boolean => anyCidrContains(this.#podRanges, address);
    return this.#withLocalPorts(this.#remotePorts.correct(apiPod, isInPodRange));
  }

  #withLocalPorts(apiPod: Pod): Pod {
    if (this.#ports === null || apiPod.hostNetwork) return apiPod;
    const { byPod, byAddress } = this.#ports;
    const named = byPod.get(apiPod.runtimeUid) ?? byPod.get(namespacedName(apiPod));
    if (apiPod.isFinished && named === undefined) return apiPod;
    const pod = apiPod.isFinished ? { ...apiPod, isFinished: false } : apiPod;
    const ownerOf = (address: Ip): PodPort | undefined => byAddress.get(address);
    const unnamed = pod.addresses.flatMap((address) => ownerOf(address) ?? []);
    const interfaces = named ?? unnamed.filter((port) => port.pod === '');
    const retainedAddresses = pod.addresses.filter((address) => {
      const owner = ownerOf(address);
      return owner === undefined || interfaces.includes(owner);
    });
    if (interfaces.length === 0 && retainedAddresses.length === pod.addresses.length) return pod;
    const addresses = new Set([
      ...retainedAddresses,
      ...interfaces.flatMap((port) => port.addresses),
    ]);
    return { ...pod, addresses: [...addresses], interfaces };
  }

  #store<K extends ClusterObjectKind>(kind: K, object: ClusterObjectTypes[K]): void {
    const all: Map<string, ClusterObjectTypes[K]> = this.#objects[kind];
    all.set(key(object), object);
    this.#contentFor(kind, object)?.set(key(object), object);
  }

  /** Deletes an object, unless it has been replaced by an object with a different UID. */
  delete(kind: ClusterObjectKind, object: ObjectIdentity): void {
    const all: Map<string, ObjectIdentity> = this.#objects[kind];
    const known = all.get(key(object));
    if (known === undefined) return;
    if (object.uid !== '' && known.uid !== '' && object.uid !== known.uid) return;
    const pod = kind === 'pods' ? this.#apiPods.get(key(object)) : undefined;
    this.#remove(kind, known);
    if (pod !== undefined) this.#keepPod(pod);
    if (kind === 'policies') this.#keepPolicy(known as Policy, object.version);
    if (kind === 'namespaces') this.#reconcileDeletedPolicies();
  }

  #remove(kind: ClusterObjectKind, object: ObjectIdentity): void {
    this.#objects[kind].delete(key(object));
    if (kind === 'pods') {
      this.#apiPods.delete(key(object));
      this.#deletedPods.delete(key(object));
    }
    this.#contentFor(kind, object)?.delete(key(object));
    const { namespace = '' } = object;
    const content = this.#contentsByNamespace.get(namespace);
    if (content?.pods.size === 0 && content.policies.size === 0)
      this.#contentsByNamespace.delete(namespace);
  }

  /**
   * Announces that an object is about to change, and increments its revision counter. Returns the
   * per-namespace map that holds the object, or null if the object is cluster-scoped.
   */
  #contentFor(
    kind: ClusterObjectKind,
    { namespace = '' }: ObjectIdentity,
  ): Map<string, ObjectIdentity> | null {
    announce(this);
    if (kind !== 'pods' && kind !== 'policies') {
      announce(this, kind);
      this.revisions[kind] += 1;
      return null;
    }
    const content = this.#contentsByNamespace.getOrInsertComputed(namespace, () => ({
      pods: new Map(),
      policies: new Map(),
      revision: 0,
    }));
    content.revision = ++this.#lastRevision;
    return content[kind] as Map<string, ObjectIdentity>;
  }
}

interface PortIndex {
  readonly all: readonly PodPort[];
  /** Maps each pod to its bridge ports. The key is the pod's `runtimeUid` or `NAMESPACE/NAME`. */
  readonly byPod: ReadonlyMap<string, readonly PodPort[]>;
  readonly byAddress: ReadonlyMap<Ip, PodPort>;
}

function indexPorts(all: readonly PodPort[]): PortIndex {
  const byPod = new Map<string, PodPort[]>();
  const byAddress = new Map<Ip, PodPort>();
  for (const port of all) {
    for (const address of port.addresses) byAddress.set(address, port);
    if (port.pod !== '') byPod.getOrInsert(port.pod, []).push(port);
  }
  return { all, byPod, byAddress };
}

/** Reports whether two versions of the same pod have the same IP addresses and bridge ports. */
function isSamePod(a: Pod, b: Pod | undefined): boolean {
  if (a === b) return true;
  if (b === undefined || a.addresses.join() !== b.addresses.join()) return false;
  return (
    a.isFinished === b.isFinished &&
    a.interfaces.length === b.interfaces.length &&
    a.interfaces.every((port, at) => port === b.interfaces[at])
  );
}

/** The owner and the addresses of a bridge port. */
export type PortOwnership = Pick<PodPort, 'pod' | 'addresses'>;

/**
 * Tracks which pod owns each address on the other nodes. A node knows this from the CNI ADD, long
 * before the kubelet sets `status.podIP`, which a tenant can delay with a `postStart` hook. It also
 * knows first when a pod has lost its address. Its word therefore overrides the API server's.
 */
class RemotePodPorts {
  /** The addresses on each node's ports, by node name and then by `PodPort.pod`. */
  readonly #addressesByNode = new Map<string, ReadonlyMap<string, readonly Ip[]>>();
  /** The number of ports that have each address. It exceeds 1 only if a node's list is outdated. */
  readonly #portCounts = new Map<Ip, number>();

  /**
   * Replaces the ports of a node, and returns the addresses that it had before or has now.
   * @param ports All pod ports on the node, or null if they are unknown.
   */
  set(nodeName: string, ports: readonly PortOwnership[] | null): ReadonlySet<Ip> {
    const before = [...(this.#addressesByNode.get(nodeName)?.values() ?? [])].flat();
    const after = ports?.flatMap(({ addresses }) => addresses) ?? [];
    for (const address of before) this.#count(address, -1);
    for (const address of after) this.#count(address, 1);
    const byPod = new Map<string, Ip[]>();
    for (const { pod, addresses } of ports ?? []) byPod.getOrInsert(pod, []).push(...addresses);
    if (ports === null) this.#addressesByNode.delete(nodeName);
    else this.#addressesByNode.set(nodeName, byPod);
    return new Set([...before, ...after]);
  }

  #count(address: Ip, change: number): void {
    const count = (this.#portCounts.get(address) ?? 0) + change;
    if (count === 0) this.#portCounts.delete(address);
    else this.#portCounts.set(address, count);
  }

  /**
   * Returns the pod with its real addresses, or the same object if the API server is right.
   * @param isInPodRange Whether Weave Net allocates the address. Other addresses may belong to
   *   another CNI plugin, so their absence from the node's ports proves nothing.
   */
  correct(pod: Pod, isInPodRange: (address: Ip) => boolean): Pod {
    const byPod = this.#addressesByNode.get(pod.nodeName);
    const own = byPod?.get(pod.runtimeUid) ?? byPod?.get(namespacedName(pod)) ?? [];
    if (pod.hostNetwork || (pod.isFinished && own.length === 0)) return pod;
    const retained = pod.addresses.filter(
      (address) =>
        own.includes(address) ||
        byPod?.get('')?.includes(address) ||
        (!this.#portCounts.has(address) && (byPod === undefined || !isInPodRange(address))),
    );
    const addresses = [...new Set([...retained, ...own])];
    const isRight = !pod.isFinished && addresses.join() === pod.addresses.join();
    return isRight ? pod : { ...pod, addresses, isFinished: false };
  }
}
