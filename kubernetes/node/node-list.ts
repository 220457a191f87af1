/**
 * The nodes of the cluster, and the addresses at which their routers are reached: InternalIP before
 * ExternalIP, and IPv4 before IPv6. Source: docs/reference/kubernetes.md 6.
 */
import { z } from 'zod';
import { FAMILIES, type Family, familyOf, type Ip, isIpv6, toIp } from '../../core/ip.js';
import { BRIDGE_ADDRESS_ANNOTATION } from '../client/bridge-address.js';
import { conditions } from '../client/object-parts.js';
import type { ReflectorSink } from '../client/reflector.js';

const nodeSchema = z.object({
  metadata: z.object({
    name: z.string().min(1),
    labels: z.record(z.string(), z.unknown()).nullish(),
    annotations: z.object({ [BRIDGE_ADDRESS_ANNOTATION]: z.string().optional() }).nullish(),
  }),
  spec: z.object({ podCIDRs: z.array(z.string()).nullish() }).nullish(),
  status: z
    .object({
      addresses: z.array(z.object({ type: z.string(), address: z.string() })).nullish(),
      conditions,
    })
    .nullish(),
});

type NodeObject = z.infer<typeof nodeSchema>;

/** In the kubelet's words; older ones say the second. */
const NO_NETWORK = /NetworkPluginNotReady|network plugin is not ready/;
const SYSTEM_LABEL = 'kubernetes.io/os';
/** Of nodes that are services of a cloud, such as AWS Fargate. The manifest names them, too. */
const VIRTUAL_LABELS = [
  ['type', 'virtual-kubelet'],
  ['eks.amazonaws.com/compute-type', 'fargate'],
] as const;

interface KnownNode {
  /** The best one first; empty until the cloud has told them. */
  readonly addresses: readonly Ip[];
  /** Windows and virtual nodes have none. */
  readonly hasRouter: boolean;
  readonly state: NodeState;
}

/** What else an object says. Its changes are not announced: a kubelet reports every few seconds. */
export interface NodeState {
  /** Those of its addresses, which its pods get, too; empty: not known. */
  readonly families: readonly Family[];
  /** Addresses that the host itself has; empty: not known. */
  readonly internal: readonly Ip[];
  /** Its kubelet is well. */
  readonly isReady: boolean;
  /** What the condition NetworkUnavailable says; null: the node has a network. */
  readonly denial: string | null;
  /** What the container runtime lacks for pods, in the kubelet's words; null: nothing. */
  readonly runtimeFault: string | null;
  /** Address of the bridge, as told to policy controllers; null: none. */
  readonly bridgeAddress: string | null;
  /** Ranges for its pods that the cluster gave it. Some network plugins have others. */
  readonly podCidrs: readonly string[];
}

export interface NodeListEvents {
  /** A name or an address has changed. */
  changed(): void;
  /** The list may be out of date. @param reason null: it is up to date again. */
  failing(reason: string | null): void;
}

export class NodeList implements ReflectorSink {
  readonly #events: NodeListEvents;
  /** By name. BOUNDED by the reflector. */
  #nodes = new Map<string, KnownNode>();
  #isComplete = false;
  /** Objects without a name. */
  skipped = 0;

  constructor(events: NodeListEvents) {
    this.#events = events;
  }

  /** Whether all nodes have been read once. */
  get isComplete(): boolean {
    return this.#isComplete;
  }

  get names(): ReadonlySet<string> {
    return new Set(this.#nodes.keys());
  }

  /** @returns undefined if there is no such node. */
  stateOf(name: string): NodeState | undefined {
    return this.#nodes.get(name)?.state;
  }

  /** @returns addresses of all nodes, and ranges that the cluster gave them for their pods. */
  ranges(): { readonly nodes: readonly string[]; readonly pods: readonly string[] } {
    const all = [...this.#nodes.values()];
    return {
      nodes: all.flatMap(({ addresses }) => addresses),
      pods: all.flatMap(({ state }) => state.podCidrs),
    };
  }

  /** @returns whom to connect to, without this node; IPv6 addresses in brackets. */
  peers(ownName: string): readonly string[] {
    return this.#others(ownName)
      .flatMap(({ address }) => address ?? [])
      .map((ip) => (isIpv6(ip) ? `[${ip}]` : ip))
      .sort();
  }

  /** @returns the names of those to which the router of this node cannot connect. */
  unreachable(ownName: string): readonly string[] {
    const others = this.#others(ownName).filter(({ address }) => address === null);
    return others.map(({ name }) => name).sort();
  }

  /**
   * How many nodes have a router, with this one. Also those that it can't call: each would otherwise
   * take itself for the only one.
   */
  routerCount(ownName: string): number {
    return this.#others(ownName).length + 1;
  }

  /**
   * One with the address of this node can't be called there: with several network cards, kubelets
   * may choose that of VirtualBox's NAT, for instance, which all machines have.
   */
  #others(ownName: string): { readonly name: string; readonly address: Ip | null }[] {
    const own = this.#nodes.get(ownName)?.addresses ?? [];
    const families = new Set(own.length === 0 ? FAMILIES : own.map(familyOf));
    return [...this.#nodes].flatMap(([name, { addresses, hasRouter }]) => {
      if (name === ownName || !hasRouter) return [];
      const address = addresses.find((ip) => families.has(familyOf(ip)) && !own.includes(ip));
      return [{ name, address: address ?? null }];
    });
  }

  replaceAll(objects: readonly unknown[]): void {
    const before = JSON.stringify([...this.#nodes].sort());
    this.#nodes = new Map();
    for (const object of objects) this.#take(object);
    const isFirst = !this.#isComplete;
    this.#isComplete = true;
    if (isFirst || before !== JSON.stringify([...this.#nodes].sort())) this.#events.changed();
  }

  /** Nodes update their status every few seconds, but only a new address matters here. */
  set(object: unknown): void {
    if (this.#take(object)) this.#events.changed();
  }

  remove(object: unknown): void {
    const parsed = nodeSchema.safeParse(object);
    if (!parsed.success) this.skipped += 1;
    else if (this.#nodes.delete(parsed.data.metadata.name)) this.#events.changed();
  }

  failing(reason: string | null): void {
    this.#events.failing(reason);
  }

  /** @returns whether the node is new or has another address. */
  #take(object: unknown): boolean {
    const parsed = nodeSchema.safeParse(object);
    if (!parsed.success) {
      this.skipped += 1;
      return false;
    }
    const { metadata } = parsed.data;
    const internal = addressesIn(parsed.data, 'InternalIP');
    const external = addressesIn(parsed.data, 'ExternalIP');
    const addresses = [...internal, ...external];
    const labels = metadata.labels ?? {};
    const isVirtual = VIRTUAL_LABELS.some(([name, value]) => labels[name] === value);
    const hasRouter = (labels[SYSTEM_LABEL] ?? 'linux') === 'linux' && !isVirtual;
    const known = this.#nodes.get(metadata.name);
    const families = (internal.length === 0 ? external : internal).map(familyOf);
    const state = { ...stateIn(parsed.data), families, internal };
    this.#nodes.set(metadata.name, { addresses, hasRouter, state });
    return known?.addresses.join() !== addresses.join() || known.hasRouter !== hasRouter;
  }
}

/** The first of a kind and family is the node's own. Behind it may be one that moves. */
function addressesIn({ status }: NodeObject, type: 'InternalIP' | 'ExternalIP'): readonly Ip[] {
  const told = (status?.addresses ?? []).filter((one) => one.type === type);
  const ips = told.flatMap(({ address }) => toIp(address) ?? []);
  return FAMILIES.flatMap((family) => ips.find((ip) => familyOf(ip) === family) ?? []);
}

function stateIn({ metadata, spec, status }: NodeObject): Omit<NodeState, 'families' | 'internal'> {
  const conditions = status?.conditions ?? [];
  const holds = (wanted: string) =>
    conditions.find(({ type, status }) => type === wanted && status === 'True');
  const denial = holds('NetworkUnavailable');
  const kubelet = conditions.find(({ type }) => type === 'Ready')?.message ?? '';
  return {
    isReady: holds('Ready') !== undefined,
    denial: denial ? [denial.reason, denial.message].filter(Boolean).join(': ') : null,
    runtimeFault: NO_NETWORK.test(kubelet) ? kubelet : null,
    bridgeAddress: metadata.annotations?.[BRIDGE_ADDRESS_ANNOTATION] ?? null,
    podCidrs: spec?.podCIDRs ?? [],
  };
}
