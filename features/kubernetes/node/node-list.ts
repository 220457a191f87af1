/**
 * Tracks the cluster's nodes and the addresses at which their routers can be reached. InternalIP is
 * preferred to ExternalIP, and IPv4 to IPv6.
 * Source: docs/weave-net-2/kubernetes.md 6.
 */
import * as z from 'zod';
import {
  FAMILIES,
  type Family,
  type Ip,
  ipFamily,
  isIpv6,
  parseIpOrNull,
} from '../../../lib/core/ip.js';
import { BRIDGE_ADDRESS_ANNOTATION } from '../client/bridge-address-annotation.js';
import { conditionsSchema } from '../client/object-fields.js';
import type { ReflectorSink } from '../client/reflector.js';
import type { NodeUids } from './cluster-record.js';

const nodeSchema = z.object({
  metadata: z.object({
    name: z.string().min(1),
    uid: z.string().nullish(),
    labels: z.record(z.string(), z.unknown()).nullish(),
    annotations: z.object({ [BRIDGE_ADDRESS_ANNOTATION]: z.string().optional() }).nullish(),
  }),
  spec: z.object({ podCIDRs: z.array(z.string()).nullish() }).nullish(),
  status: z
    .object({
      addresses: z.array(z.object({ type: z.string(), address: z.string() })).nullish(),
      conditions: conditionsSchema,
    })
    .nullish(),
});

type NodeObject = z.infer<typeof nodeSchema>;

/**
 * Matches the status message that the kubelet reports when no CNI network is configured. Older
 * kubelets use the second wording in the pattern.
 */
const NO_NETWORK = /NetworkPluginNotReady|network plugin is not ready/;
const OS_LABEL = 'kubernetes.io/os';
/**
 * The labels that identify virtual nodes, such as those of AWS Fargate. Weave Net's DaemonSet does
 * not run on nodes with these labels.
 */
const VIRTUAL_LABELS = [
  ['type', 'virtual-kubelet'],
  ['eks.amazonaws.com/compute-type', 'fargate'],
] as const;

interface KnownNode {
  /** The node's addresses in order of preference. Empty until the cloud provider has set them. */
  readonly addresses: readonly Ip[];
  /** Whether the node runs a router. Windows and virtual nodes don't. */
  readonly hasRouter: boolean;
  readonly state: NodeState;
}

/**
 * Status details from a Node object. A watch event that changes only these fields does not trigger
 * the `onChange` callback, because kubelets update their status frequently.
 */
export interface NodeState {
  /** The object's UID, which changes if the node is deleted and registers again. */
  readonly uid: string | undefined;
  /** The IP families of the node's addresses, which its pods also use. Empty if unknown. */
  readonly families: readonly Family[];
  /** The node's InternalIP addresses. Empty if unknown. */
  readonly internalIps: readonly Ip[];
  /** Whether the node's Ready condition is true. */
  readonly isReady: boolean;
  /**
   * The reason and message of the NetworkUnavailable condition, or null if that condition is not
   * true.
   */
  readonly networkUnavailableReason: string | null;
  /** The kubelet's message if the container runtime has no CNI network, or null otherwise. */
  readonly runtimeError: string | null;
  /**
   * The IP address of the node's bridge, as published in a Node annotation. Network policy
   * enforcement uses it to recognise traffic from that node. Null if the annotation is missing.
   */
  readonly bridgeAddress: string | null;
  /** The pod CIDRs that Kubernetes assigned to the node. Some network plugins ignore them. */
  readonly podCidrs: readonly string[];
  /** Whether a router of this version or of Weave Net 2 has set up the node. */
  readonly isSetUp: boolean;
}

export class NodeList implements ReflectorSink {
  readonly #onChange: () => void;
  /**
   * The cluster's nodes, keyed by node name. The size is limited by the reflector's MAX_OBJECTS.
   */
  #nodes = new Map<string, KnownNode>();
  #isComplete = false;

  /** @param onChange Called when a node is added, removed or recreated, or its addresses change. */
  constructor(onChange: () => void) {
    this.#onChange = onChange;
  }

  /** Whether the initial list of nodes has been received. */
  get isComplete(): boolean {
    return this.#isComplete;
  }

  get uids(): NodeUids {
    return new Map([...this.#nodes].map(([name, { state }]) => [name, state.uid]));
  }

  /** Returns a node's state, or undefined if there is no such node. */
  stateOf(name: string): NodeState | undefined {
    return this.#nodes.get(name)?.state;
  }

  /** Returns the addresses and pod CIDRs of all nodes. */
  addressRanges(): { readonly nodes: readonly string[]; readonly pods: readonly string[] } {
    const all = [...this.#nodes.values()];
    return {
      nodes: all.flatMap(({ addresses }) => addresses),
      pods: all.flatMap(({ state }) => state.podCidrs),
    };
  }

  /** Returns the addresses of the other nodes' routers. IPv6 addresses are enclosed in brackets. */
  peers(localNodeName: string): readonly string[] {
    return this.#otherNodes(localNodeName)
      .flatMap(({ address }) => address ?? [])
      .map((ip) => (isIpv6(ip) ? `[${ip}]` : ip))
      .sort();
  }

  /** Returns the names of the nodes that have no address which this node can dial. */
  unreachableNodes(localNodeName: string): readonly string[] {
    const others = this.#otherNodes(localNodeName).filter(({ address }) => address === null);
    return others.map(({ name }) => name).sort();
  }

  /**
   * Returns the number of nodes that run a router, including this node. Unreachable nodes are
   * counted too. Otherwise, nodes that cannot reach each other would each assume that they are the
   * only node.
   */
  routerCount(localNodeName: string): number {
    return this.#otherNodes(localNodeName).length + 1;
  }

  /**
   * Returns the other nodes that run a router, each with the address to connect to, or null if it
   * has no usable address. An address that the local node also has is not usable. For example, all
   * nodes in VirtualBox may report the same NAT address.
   */
  #otherNodes(localNodeName: string): { readonly name: string; readonly address: Ip | null }[] {
    const localAddresses = this.#nodes.get(localNodeName)?.addresses ?? [];
    const families = new Set(localAddresses.length === 0 ? FAMILIES : localAddresses.map(ipFamily));
    return [...this.#nodes].flatMap(([name, { addresses, hasRouter }]) => {
      if (name === localNodeName || !hasRouter) return [];
      const address = addresses.find(
        (ip) => families.has(ipFamily(ip)) && !localAddresses.includes(ip),
      );
      return [{ name, address: address ?? null }];
    });
  }

  replaceAll(objects: readonly unknown[]): void {
    const before = JSON.stringify([...this.#nodes].sort());
    this.#nodes = new Map();
    for (const object of objects) this.#upsert(object);
    const isFirst = !this.#isComplete;
    this.#isComplete = true;
    if (isFirst || before !== JSON.stringify([...this.#nodes].sort())) this.#onChange();
  }

  /** Adds or updates a node. Routine status updates don't trigger `onChange`. */
  set(object: unknown): void {
    if (this.#upsert(object)) this.#onChange();
  }

  remove(object: unknown): void {
    const parsed = nodeSchema.safeParse(object);
    if (parsed.success && this.#nodes.delete(parsed.data.metadata.name)) this.#onChange();
  }

  /**
   * Stores a node. Returns true if the node is new, if its UID or addresses have changed, or if it
   * has become able or unable to run a router.
   */
  #upsert(object: unknown): boolean {
    const parsed = nodeSchema.safeParse(object);
    if (!parsed.success) return false;
    const { metadata } = parsed.data;
    const internalIps = nodeAddresses(parsed.data, 'InternalIP');
    const external = nodeAddresses(parsed.data, 'ExternalIP');
    const addresses = [...internalIps, ...external];
    const labels = metadata.labels ?? {};
    const isVirtual = VIRTUAL_LABELS.some(([name, value]) => labels[name] === value);
    const hasRouter = (labels[OS_LABEL] ?? 'linux') === 'linux' && !isVirtual;
    const known = this.#nodes.get(metadata.name);
    const families = (internalIps.length === 0 ? external : internalIps).map(ipFamily);
    const state = { ...parseNodeState(parsed.data), families, internalIps };
    this.#nodes.set(metadata.name, { addresses, hasRouter, state });
    return (
      known?.addresses.join() !== addresses.join() ||
      known.hasRouter !== hasRouter ||
      known.state.uid !== state.uid
    );
  }
}

/**
 * Returns at most one IPv4 and one IPv6 address of the given type from a Node object. Only the
 * first address in each family is used, because further addresses may be floating IPs.
 */
function nodeAddresses({ status }: NodeObject, type: 'InternalIP' | 'ExternalIP'): readonly Ip[] {
  const reported = (status?.addresses ?? []).filter((entry) => entry.type === type);
  const ips = reported.flatMap(({ address }) => parseIpOrNull(address) ?? []);
  return FAMILIES.flatMap((family) => ips.find((ip) => ipFamily(ip) === family) ?? []);
}

function parseNodeState({
  metadata,
  spec,
  status,
}: NodeObject): Omit<NodeState, 'families' | 'internalIps'> {
  const conditions = status?.conditions ?? [];
  const findTrueCondition = (wanted: string) =>
    conditions.find(({ type, status }) => type === wanted && status === 'True');
  const networkUnavailable = findTrueCondition('NetworkUnavailable');
  const kubelet = conditions.find(({ type }) => type === 'Ready')?.message ?? '';
  return {
    uid: metadata.uid ?? undefined,
    isReady: findTrueCondition('Ready') !== undefined,
    networkUnavailableReason: networkUnavailable
      ? [networkUnavailable.reason, networkUnavailable.message].filter(Boolean).join(': ')
      : null,
    runtimeError: NO_NETWORK.test(kubelet) ? kubelet : null,
    bridgeAddress: metadata.annotations?.[BRIDGE_ADDRESS_ANNOTATION] ?? null,
    podCidrs: spec?.podCIDRs ?? [],
    isSetUp: conditions.some(({ reason }) => reason === 'WeaveIsUp'),
  };
}
