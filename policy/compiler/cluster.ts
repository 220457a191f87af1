/**
 * The full state of the cluster as far as policies need it. The caller tells each object's newest
 * form; repeated events change nothing, and a deletion of an earlier pod (other uid) that comes
 * after its successor is ignored. BOUNDED by what the API server holds.
 *
 * Two things outlive their objects, so that no running pod is without its policies:
 * - a pod that still has a port on this node, e.g. after `kubectl delete --force`, or one that the
 *   API calls failed while its containers are being stopped;
 * - the policies of a namespace that is being deleted, in which the API server may delete them
 *   before the pods (CVE-2024-7598).
 */
import type { Ip } from '../../core/ip.js';
import {
  keyOf,
  type Namespace,
  type Node,
  type Pod,
  type PodPort,
  type Policy,
} from './objects.js';

export interface Objects {
  readonly pods: Pod;
  readonly namespaces: Namespace;
  readonly nodes: Node;
  readonly policies: Policy;
}

export type Kind = keyof Objects;

interface Named {
  readonly namespace?: string;
  readonly name: string;
  readonly uid: string;
  /** Of its deletion; see `Namespace`. */
  readonly version?: number;
}

/** So many deletions of policies may be told before that of their namespace. */
const MAX_GONE_POLICIES = 1000;

const key = ({ namespace = '', name }: Named): string => keyOf({ namespace, name });

/** What one namespace holds. */
export interface Content {
  readonly pods: ReadonlyMap<string, Pod>;
  readonly policies: ReadonlyMap<string, Policy>;
  /** Another number after every change of either. */
  readonly revision: number;
}

export class Cluster {
  readonly #objects: { readonly [K in Kind]: Map<string, Objects[K]> } = {
    pods: new Map(),
    namespaces: new Map(),
    nodes: new Map(),
    policies: new Map(),
  };
  readonly #contents = new Map<
    string,
    { pods: Map<string, Pod>; policies: Map<string, Policy>; revision: number }
  >();
  /** Pods as the API tells them, before the ports of this node say more. */
  readonly #toldPods = new Map<string, Pod>();
  /** Keys of those that the API has deleted. */
  readonly #deletedPods = new Set<string>();
  readonly #deletedPolicies = new Set<Policy>();
  /** Deleted last, with the version of the deletion. BOUNDED by MAX_GONE_POLICIES. */
  readonly #gonePolicies = new Map<Policy, number>();
  #ports: PortIndex | null = null;
  /** Names of the ports that were open before this process opened any. */
  #openBefore: ReadonlySet<string> | null = null;
  #namespacesRevision = 0;
  #nodesRevision = 0;
  #lastRevision = 0;

  get pods(): ReadonlyMap<string, Pod> {
    return this.#objects.pods;
  }

  /** By `/name`. */
  get namespaces(): ReadonlyMap<string, Namespace> {
    return this.#objects.namespaces;
  }

  /** By `/name`. */
  get nodes(): ReadonlyMap<string, Node> {
    return this.#objects.nodes;
  }

  get policies(): ReadonlyMap<string, Policy> {
    return this.#objects.policies;
  }

  /** By the name of a namespace, also of one whose own object is not known. */
  get contents(): ReadonlyMap<string, Content> {
    return this.#contents;
  }

  /** Another number after every change of a namespace's own object. */
  get namespacesRevision(): number {
    return this.#namespacesRevision;
  }

  /** Another number after every change of an address of a node. */
  get nodesRevision(): number {
    return this.#nodesRevision;
  }

  /** Ports of this node's bridge; null: the router does not file them. */
  get ports(): readonly PodPort[] | null {
    return this.#ports?.all ?? null;
  }

  /** Open ports of pods that the API had told to an earlier process. */
  get portsOpenBefore(): readonly PodPort[] {
    return this.ports?.filter(({ name }) => this.#openBefore?.has(name)) ?? [];
  }

  /**
   * A pod has the addresses of its ports as soon as the router has given them, which the API tells
   * a second later, and no address that belongs to the port of another pod.
   */
  setPorts(ports: readonly PodPort[] | null): void {
    this.#ports = ports === null ? null : indexPorts(ports);
    const open = ports?.filter(({ pod, isClosed }) => pod !== '' && !isClosed) ?? [];
    const names = open.map(({ name }) => name);
    // A name that comes again is that of a new pod.
    if (this.#openBefore !== null || ports !== null) {
      const before = this.#openBefore;
      this.#openBefore = new Set(names.filter((name) => before?.has(name) !== false));
    }
    for (const pod of this.#toldPods.values()) {
      if (this.#deletedPods.has(key(pod)) && !this.#hasPort(pod)) {
        this.#remove('pods', pod);
        continue;
      }
      const now = this.#withPorts(pod);
      if (!isSamePod(now, this.#objects.pods.get(key(pod)))) this.#store('pods', now);
    }
  }

  /** After a list: what is not in `objects` is gone. */
  replaceAll<K extends Kind>(kind: K, objects: Iterable<Objects[K]>): void {
    const all: Map<string, Objects[K]> = this.#objects[kind];
    const [before, pods] = [[...all.values()], [...this.#toldPods.values()]];
    for (const object of before) this.#remove(kind, object);
    for (const object of objects) this.#put(kind, object);
    if (kind === 'pods') for (const pod of pods) this.#keepPod(pod);
    if (kind === 'policies') {
      // Versions before a list may be of a time that was undone, by a backup.
      this.#gonePolicies.clear();
      for (const policy of before) this.#keepPolicy(policy as Policy);
    }
    if (kind === 'namespaces') this.#reviewPolicies();
  }

  /** @returns false if nothing has changed: nodes report their state all the time. */
  set<K extends Kind>(kind: K, object: Objects[K]): boolean {
    const known: Named | undefined = this.#objects[kind].get(key(object));
    if (kind === 'nodes' && JSON.stringify(known) === JSON.stringify(object)) return false;
    const before = kind === 'pods' ? this.#toldPods.get(key(object)) : undefined;
    this.#put(kind, object);
    if (before !== undefined) this.#keepPod(before);
    if (kind === 'namespaces') this.#reviewPolicies();
    return true;
  }

  #put<K extends Kind>(kind: K, object: Objects[K]): void {
    if (kind !== 'pods') {
      this.#store(kind, object);
      return;
    }
    const pod = object as Pod;
    this.#toldPods.set(key(pod), pod);
    this.#store('pods', this.#withPorts(pod));
  }

  #hasPort({ runtimeUid }: Pod): boolean {
    return this.#ports?.byPod.has(runtimeUid) === true;
  }

  /** Under a name that no pod can have, since a successor may have its own. */
  #keepPod(pod: Pod): void {
    const successor = this.#toldPods.get(key(pod));
    if (successor?.runtimeUid === pod.runtimeUid || !this.#hasPort(pod)) return;
    const wasKept = pod.name.includes(' ');
    const kept = wasKept ? pod : { ...pod, name: `${pod.name} (deleted, uid ${pod.uid})` };
    this.#put('pods', kept);
    this.#deletedPods.add(key(kept));
  }

  /** @param version of its deletion; 0: not known. */
  #keepPolicy(policy: Policy, version = 0): void {
    if (this.#objects.policies.has(key(policy))) return;
    if (this.#isEnding(policy)) {
      this.#put('policies', policy);
      this.#deletedPolicies.add(policy);
      return;
    }
    if (version === 0) return;
    this.#gonePolicies.set(policy, version);
    const [oldest] = this.#gonePolicies.keys();
    if (this.#gonePolicies.size > MAX_GONE_POLICIES) this.#gonePolicies.delete(oldest as Policy);
  }

  #isEnding(policy: Policy): boolean {
    return this.#namespaceOf(policy)?.isEnding === true;
  }

  #namespaceOf({ namespace }: Policy): Namespace | undefined {
    return this.#objects.namespaces.get(key({ name: namespace, uid: '' }));
  }

  /**
   * Each kind is watched by itself, so that the end of a namespace may be told after that of its
   * policies: those that went after it began to end come back. Those of namespaces that are gone,
   * or of which there is a new one, go.
   */
  #reviewPolicies(): void {
    for (const [policy, version] of this.#gonePolicies) {
      const namespace = this.#namespaceOf(policy);
      if (namespace?.isEnding !== true) continue;
      this.#gonePolicies.delete(policy);
      if (version > namespace.version) this.#keepPolicy(policy);
    }
    for (const policy of this.#deletedPolicies) {
      if (this.#isEnding(policy)) continue;
      this.#deletedPolicies.delete(policy);
      if (this.#objects.policies.get(key(policy)) === policy) this.#remove('policies', policy);
    }
  }

  #withPorts(told: Pod): Pod {
    if (this.#ports === null || told.hostNetwork) return told;
    if (told.finished && !this.#hasPort(told)) return told;
    const pod = told.finished ? { ...told, finished: false } : told;
    const { byPod, byAddress } = this.#ports;
    const named = byPod.get(pod.runtimeUid) ?? byPod.get(keyOf(pod));
    const ownerOf = (address: Ip): PodPort | undefined => byAddress.get(address);
    const unnamed = pod.addresses.flatMap((address) => ownerOf(address) ?? []);
    const interfaces = named ?? unnamed.filter((port) => port.pod === '');
    const own = pod.addresses.filter((address) => {
      const owner = ownerOf(address);
      return owner === undefined || interfaces.includes(owner);
    });
    if (interfaces.length === 0 && own.length === pod.addresses.length) return pod;
    const addresses = new Set([...own, ...interfaces.flatMap((port) => port.addresses)]);
    return { ...pod, addresses: [...addresses], interfaces };
  }

  #store<K extends Kind>(kind: K, object: Objects[K]): void {
    const all: Map<string, Objects[K]> = this.#objects[kind];
    all.set(key(object), object);
    this.#contentFor(kind, object)?.set(key(object), object);
  }

  /** @returns whether there was one; false for a uid that has been followed by another. */
  delete(kind: Kind, object: Named): boolean {
    const all: Map<string, Named> = this.#objects[kind];
    const known = all.get(key(object));
    if (known === undefined) return false;
    if (object.uid !== '' && known.uid !== '' && object.uid !== known.uid) return false;
    const pod = kind === 'pods' ? this.#toldPods.get(key(object)) : undefined;
    this.#remove(kind, known);
    if (pod !== undefined) this.#keepPod(pod);
    if (kind === 'policies') this.#keepPolicy(known as Policy, object.version);
    if (kind === 'namespaces') this.#reviewPolicies();
    return true;
  }

  #remove(kind: Kind, object: Named): void {
    this.#objects[kind].delete(key(object));
    if (kind === 'pods') this.#toldPods.delete(key(object));
    if (kind === 'pods') this.#deletedPods.delete(key(object));
    this.#contentFor(kind, object)?.delete(key(object));
    const { namespace = '' } = object;
    const content = this.#contents.get(namespace);
    if (content?.pods.size === 0 && content.policies.size === 0) this.#contents.delete(namespace);
  }

  /** What is about to change, if it is in a namespace; counts the change. */
  #contentFor(kind: Kind, { namespace = '' }: Named): Map<string, Named> | null {
    this.#lastRevision += 1;
    if (kind === 'namespaces') {
      this.#namespacesRevision = this.#lastRevision;
      return null;
    }
    if (kind === 'nodes') {
      this.#nodesRevision = this.#lastRevision;
      return null;
    }
    let content = this.#contents.get(namespace);
    if (content === undefined) {
      content = { pods: new Map(), policies: new Map(), revision: 0 };
      this.#contents.set(namespace, content);
    }
    content.revision = this.#lastRevision;
    return content[kind] as Map<string, Named>;
  }
}

interface PortIndex {
  readonly all: readonly PodPort[];
  /** By what the router knows of the pod. */
  readonly byPod: ReadonlyMap<string, readonly PodPort[]>;
  readonly byAddress: ReadonlyMap<Ip, PodPort>;
}

function indexPorts(all: readonly PodPort[]): PortIndex {
  const byPod = new Map<string, PodPort[]>();
  const byAddress = new Map<Ip, PodPort>();
  for (const port of all) {
    for (const address of port.addresses) byAddress.set(address, port);
    if (port.pod === '') continue;
    const others = byPod.get(port.pod);
    if (others === undefined) byPod.set(port.pod, [port]);
    else others.push(port);
  }
  return { all, byPod, byAddress };
}

/** Of two that come from one object of the API. */
function isSamePod(a: Pod, b: Pod | undefined): boolean {
  if (a === b) return true;
  if (b === undefined || a.addresses.join() !== b.addresses.join()) return false;
  return (
    a.interfaces.length === b.interfaces.length &&
    a.interfaces.every((port, at) => port === b.interfaces[at])
  );
}
