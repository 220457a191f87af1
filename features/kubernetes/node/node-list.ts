/**
 * Tracks the cluster's nodes and the addresses at which their routers can be reached. InternalIP is
 * preferred to ExternalIP, and IPv4 to IPv6. A node that may be at another site is also dialled at
 * its public addresses. One connection is enough, because the mesh then finds the other nodes.
 * Source: spec/weave-net-2/kubernetes.md 6.
 */
import { isDeepStrictEqual } from 'node:util';
import * as z from 'zod';
import { announce, dependOn } from '../../../lib/core/facts.ts';
import {
  cidrContains,
  FAMILIES,
  type Family,
  type Ip,
  ipFamily,
  isIpv6,
  isPrivateAddress,
  parseIpOrNull,
} from '../../../lib/core/ip.ts';
import { DEFAULT_MESH_PORT } from '../../../lib/core/mesh-ports.ts';
import { selectEndpoints } from '../../../mesh/pair/host-endpoints.ts';
import {
  BRIDGE_ADDRESS_ANNOTATION,
  conditionsSchema,
  ISOLATED_CONDITION,
} from '../client/object-fields.ts';
import type { ReflectorSink } from '../client/reflector.ts';
import type { NodeUids } from './cluster-record.ts';

const nodeSchema = z.object({
  metadata: z.object({
    name: z.string().min(1),
    uid: z.string().nullish(),
    labels: z.record(z.string(), z.unknown()).nullish(),
    annotations: z.object({ [BRIDGE_ADDRESS_ANNOTATION]: z.string().optional() }).nullish(),
  }),
  spec: z
    .object({ podCIDRs: z.array(z.string()).nullish(), providerID: z.string().nullish() })
    .nullish(),
  status: z
    .object({
      addresses: z.array(z.object({ type: z.string(), address: z.string() })).nullish(),
      conditions: conditionsSchema,
      nodeInfo: z.object({ bootID: z.string().optional() }).nullish(),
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
const CONTROL_PLANE_LABEL = 'node-role.kubernetes.io/control-plane';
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
  readonly isControlPlane: boolean;
  /** The scheme of the node's provider ID, such as `aws`. Empty without a cloud provider. */
  readonly provider: string;
  readonly state: NodeState;
}

interface OtherNode {
  readonly name: string;
  /** The addresses to dial. Empty if the node has no usable address. */
  readonly addresses: readonly Ip[];
  /** Whether the node has a usable address that no other node has. Two homes may use the same. */
  readonly hasOwnAddress: boolean;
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
  readonly externalIps: readonly Ip[];
  /** The addresses at which the node's router accepts pods' connections over the overlay. */
  readonly announcedIps: readonly Ip[];
  /** Whether the node's Ready condition is true. */
  readonly isReady: boolean;
  /** The boot ID that the kubelet has reported. Empty if unknown. */
  readonly bootId: string;
  /**
   * Whether the node's router reaches no other node. Null if it has not said so since the node
   * booted, which includes every node that runs Weave Net 2.
   */
  readonly isIsolated: boolean | null;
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
  /**
   * The addresses that the API servers advertise, or none if they are unknown. Without a cloud
   * provider, nothing else reveals the public address of a control-plane node behind 1:1 NAT.
   */
  apiServerAddresses: readonly Ip[] = [];

  /** @param onChange Called when a node is added, removed or recreated, or its addresses change. */
  constructor(onChange: () => void) {
    this.#onChange = onChange;
  }

  /** Whether the initial list of nodes has been received. */
  get isComplete(): boolean {
    return this.#isComplete;
  }

  get count(): number {
    return this.#nodes.size;
  }

  get uids(): NodeUids {
    return new Map([...this.#nodes].map(([name, { state }]) => [name, state.uid]));
  }

  /** The state of each node by name, or null if the nodes have not been listed yet. A fact. */
  get states(): ReadonlyMap<string, NodeState> | null {
    dependOn(this);
    if (!this.#isComplete) return null;
    return new Map([...this.#nodes].map(([name, { state }]) => [name, state]));
  }

  get hasControlPlane(): boolean {
    return this.#nodes.values().some(({ isControlPlane }) => isControlPlane);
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
    const ips = new Set(this.otherNodes(localNodeName).flatMap(({ addresses }) => addresses));
    return [...ips].map((ip) => (isIpv6(ip) ? `[${ip}]` : ip)).sort();
  }

  /**
   * Returns the other nodes that run a router, with the addresses that `selectEndpoints` allows.
   * Nodes of one cloud provider do not dial each other's ExternalIP, because traffic on that path
   * may be billed.
   */
  otherNodes(localNodeName: string): readonly OtherNode[] {
    const { addresses: local = [], provider: localProvider } = this.#nodes.get(localNodeName) ?? {};
    const families = new Set(local.length === 0 ? FAMILIES : local.map(ipFamily));
    const ours = local.map((ip) => ({ ip, port: DEFAULT_MESH_PORT, isObserved: false }));
    const select = (ips: readonly Ip[], isLinked: boolean): Ip[] =>
      ips.filter((ip) => {
        const theirs = [{ ip, port: DEFAULT_MESH_PORT, isObserved: true }];
        return families.has(ipFamily(ip)) && selectEndpoints(theirs, ours, isLinked).length > 0;
      });
    // Every node reaches the API server, so only a public one suggests several sites.
    const isOneSite = this.apiServerAddresses.every(isPrivateAddress);
    // A VPC may have a public API server too. Its subnets then meet at the control plane.
    const isInLocalBlock = (ip: Ip): boolean =>
      isPrivateAddress(ip) &&
      local.some((address) => cidrContains({ address, prefixLength: 8 }, ip));
    const all = [...this.#nodes.values()];
    const sorted = all.map(({ addresses }) => addresses[0]).sort();
    const shared = new Set(sorted.filter((ip, index) => ip === sorted[index + 1]));
    const unlisted = select(this.apiServerAddresses, true).filter(
      (ip) => !all.some(({ state }) => state.internalIps.includes(ip)),
    );
    const isApiAddressUnique =
      unlisted.length > 0 && all.filter(({ isControlPlane }) => isControlPlane).length === 1;
    return [...this.#nodes].flatMap(([name, node]) => {
      if (name === localNodeName || !node.hasRouter) return [];
      const isSameCloud = node.provider !== '' && node.provider === localProvider;
      const isLinked =
        isOneSite || isSameCloud || (node.isControlPlane && node.addresses.some(isInLocalBlock));
      const usable = select(node.addresses, isLinked);
      const external = usable.filter((ip) => !isSameCloud && !node.state.internalIps.includes(ip));
      const addresses = [usable[0], external[0], ...(node.isControlPlane ? unlisted : [])];
      return {
        name,
        addresses: [...new Set(addresses.filter((ip) => ip !== undefined))],
        hasOwnAddress:
          (node.isControlPlane && isApiAddressUnique) ||
          (usable.length > 0 && !shared.has(node.addresses[0])),
      };
    });
  }

  replaceAll(objects: readonly unknown[]): void {
    const before = this.#nodes;
    this.#nodes = new Map();
    for (const object of objects) this.#upsert(object);
    announce(this);
    const isFirst = !this.#isComplete;
    this.#isComplete = true;
    if (isFirst || !isDeepStrictEqual(before, this.#nodes)) this.#onChange();
  }

  /** Adds or updates a node. Routine status updates don't trigger `onChange`. */
  set(object: unknown): void {
    if (this.#upsert(object)) this.#onChange();
  }

  remove(object: unknown): void {
    const parsed = nodeSchema.safeParse(object);
    if (!parsed.success || !this.#nodes.delete(parsed.data.metadata.name)) return;
    announce(this);
    this.#onChange();
  }

  /**
   * Stores a node. Returns true if the node is new, if its UID, role or addresses have changed, or
   * if it has become able or unable to run a router.
   */
  #upsert(object: unknown): boolean {
    const parsed = nodeSchema.safeParse(object);
    if (!parsed.success) return false;
    const { metadata, spec } = parsed.data;
    const internalIps = nodeAddresses(parsed.data, 'InternalIP');
    const external = nodeAddresses(parsed.data, 'ExternalIP');
    const addresses = [...internalIps, ...external];
    const labels = metadata.labels ?? {};
    const isVirtual = VIRTUAL_LABELS.some(([name, value]) => labels[name] === value);
    const hasRouter = (labels[OS_LABEL] ?? 'linux') === 'linux' && !isVirtual;
    const known = this.#nodes.get(metadata.name);
    const families = (internalIps.length === 0 ? external : internalIps).map(ipFamily);
    const announcedIps = parseAnnouncement(parsed.data, addresses);
    const state = {
      ...parseNodeState(parsed.data),
      families,
      internalIps,
      externalIps: external,
      announcedIps,
    };
    const isControlPlane = CONTROL_PLANE_LABEL in labels;
    const [scheme = ''] = spec?.providerID?.split(':') ?? [];
    // These distributions give every node a provider ID, wherever it runs.
    const provider = ['k3s', 'rke2'].includes(scheme) ? '' : scheme;
    this.#nodes.set(metadata.name, { addresses, hasRouter, isControlPlane, provider, state });
    if (!isDeepStrictEqual(known?.state, state)) announce(this);
    return (
      known?.addresses.join() !== addresses.join() ||
      known.hasRouter !== hasRouter ||
      known.isControlPlane !== isControlPlane ||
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

const ANNOUNCEMENT = 'Weave Net carries traffic from pods to: ';

/** Returns the message of the NetworkUnavailable condition that announces these addresses. */
export const formatAnnouncement = (ips: readonly string[]): string => ANNOUNCEMENT + ips.join(' ');

/** Returns those of a node's addresses that its router has announced. */
function parseAnnouncement({ status }: NodeObject, addresses: readonly Ip[]): Ip[] {
  const message = status?.conditions?.find(({ type }) => type === 'NetworkUnavailable')?.message;
  const words = message?.startsWith(ANNOUNCEMENT) ? message.split(' ') : [];
  return [...new Set(addresses)].filter((ip) => words.includes(ip));
}

function parseNodeState({
  metadata,
  spec,
  status,
}: NodeObject): Omit<NodeState, 'families' | 'internalIps' | 'externalIps' | 'announcedIps'> {
  const conditions = status?.conditions ?? [];
  const findTrueCondition = (wanted: string) =>
    conditions.find(({ type, status }) => type === wanted && status === 'True');
  const networkUnavailable = findTrueCondition('NetworkUnavailable');
  const kubelet = conditions.find(({ type }) => type === 'Ready')?.message ?? '';
  const bootId = status?.nodeInfo?.bootID ?? '';
  const isolation = conditions.find(
    ({ type, message }) => type === ISOLATED_CONDITION && message?.includes(bootId),
  );
  return {
    uid: metadata.uid ?? undefined,
    bootId,
    isIsolated: isolation ? isolation.status !== 'False' : null,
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
