/**
 * Reference implementation of NetworkPolicy and ClusterNetworkPolicy semantics, used as a test
 * oracle. It shares no code with the policy compiler or the parsers, so they are unlikely to have
 * the same bug.
 * Source: networking.k8s.io/v1, policy.networking.k8s.io/v1beta1.
 */
export type Labels = Record<string, string>;

export interface SelectorText {
  matchLabels?: Labels;
  matchExpressions?: { key: string; operator: string; values?: string[] }[];
}
export interface PeerText {
  podSelector?: SelectorText;
  namespaceSelector?: SelectorText;
  ipBlock?: { cidr: string; except?: string[] };
}
export interface PortText {
  protocol?: string;
  port?: number | string;
  endPort?: number;
}
export interface PolicyText {
  namespace: string;
  podSelector: SelectorText;
  policyTypes?: string[];
  ingress?: { from?: PeerText[]; ports?: PortText[] }[];
  egress?: { to?: PeerText[]; ports?: PortText[] }[];
}
export interface ClusterPeerText {
  namespaces?: SelectorText;
  pods?: { namespaceSelector?: SelectorText; podSelector: SelectorText };
  nodes?: SelectorText;
  networks?: string[];
  domainNames?: string[];
}
interface TransportText {
  destinationPort: { number?: number; range?: { start: number; end: number } };
}
export interface ProtocolText {
  tcp?: TransportText;
  udp?: TransportText;
  sctp?: TransportText;
  destinationNamedPort?: string;
}
interface ClusterRuleText {
  action: string;
  from?: ClusterPeerText[];
  to?: ClusterPeerText[];
  protocols?: ProtocolText[];
}
export interface ClusterPolicyText {
  tier: string;
  priority: number;
  subject: ClusterPeerText;
  ingress?: ClusterRuleText[];
  egress?: ClusterRuleText[];
}
/** A node on which none of the model's pods run. */
interface NodeText {
  labels: Labels;
  ips: string[];
}
export interface PodText {
  namespace: string;
  labels: Labels;
  ips: string[];
  finished: boolean;
  /** Number of the pod's TCP port named `web`. */
  web: number;
}

export interface ClusterModel {
  /** Labels of each namespace, in the order of NAMESPACES. */
  namespaceLabels: Labels[];
  pods: PodText[];
  policies: PolicyText[];
  /** The cluster policies, in the order of their names. */
  clusterPolicies?: ClusterPolicyText[];
  nodes?: NodeText[];
}

export const NAMESPACES = ['a', 'b', 'c'];

export interface ModelConnection {
  from: string;
  to: string;
  protocol: string;
  port: number;
}

/**
 * Returns whether the policies allow a new connection, regardless of which nodes the pods run on.
 */
export function allowed(world: ClusterModel, trip: ModelConnection): boolean {
  return (['Ingress', 'Egress'] as const).every((direction) => {
    const subject = podAt(world, direction === 'Ingress' ? trip.to : trip.from);
    return subject === undefined || allowedOneWay(world, direction, subject, trip);
  });
}

type Direction = 'Ingress' | 'Egress';

function allowedOneWay(
  world: ClusterModel,
  direction: Direction,
  subject: PodText,
  trip: ModelConnection,
): boolean {
  const other = direction === 'Ingress' ? trip.from : trip.to;
  const admin = tierAction(world, 'Admin', direction, trip);
  if (admin !== 'Pass') return admin === 'Accept';
  let isIsolated = false;
  let isAllowed = false;
  for (const policy of world.policies) {
    const types = policy.policyTypes ?? ['Ingress', ...(policy.egress?.length ? ['Egress'] : [])];
    if (policy.namespace !== subject.namespace || !types.includes(direction)) continue;
    if (!selected(policy.podSelector, subject.labels)) continue;
    isIsolated = true;
    const rules =
      direction === 'Ingress'
        ? (policy.ingress ?? []).map((rule) => ({ peers: rule.from, ports: rule.ports }))
        : (policy.egress ?? []).map((rule) => ({ peers: rule.to, ports: rule.ports }));
    isAllowed ||= rules.some(
      ({ peers = [], ports = [] }) =>
        (peers.length === 0 || peers.some((peer) => peerFits(world, policy, peer, other))) &&
        (ports.length === 0 || ports.some((port) => portFits(world, port, trip))),
    );
  }
  return isIsolated ? isAllowed : tierAction(world, 'Baseline', direction, trip) !== 'Deny';
}

/** Returns the action of the first matching rule in a tier, or `Pass` if no rule matches. */
function tierAction(
  world: ClusterModel,
  tier: string,
  direction: Direction,
  trip: ModelConnection,
): string {
  const [subject, other] = direction === 'Ingress' ? [trip.to, trip.from] : [trip.from, trip.to];
  const rules = (world.clusterPolicies ?? [])
    .filter((policy) => policy.tier === tier && clusterPeerFits(world, policy.subject, subject))
    .sort((a, b) => a.priority - b.priority)
    .flatMap((policy) => (direction === 'Ingress' ? policy.ingress : policy.egress) ?? []);
  for (const { action, from, to, protocols } of rules) {
    const peers = from ?? to ?? [];
    // A rule with an empty or unsupported peer fails closed.
    if (peers.some((peer) => Object.keys(peer).length === 0 || 'domainNames' in peer)) {
      if (action === 'Accept') continue;
      return 'Deny';
    }
    if (!peers.some((peer) => clusterPeerFits(world, peer, other))) continue;
    if (protocols?.some((protocol) => protocolFits(world, protocol, trip)) ?? true) return action;
  }
  return 'Pass';
}

function clusterPeerFits(world: ClusterModel, peer: ClusterPeerText, ip: string): boolean {
  const { namespaces, pods, nodes, networks } = peer;
  if (networks !== undefined) return networks.some((cidr) => inRange(cidr, ip));
  if (nodes !== undefined) {
    return (world.nodes ?? []).some(
      ({ ips, labels }) => ips.includes(ip) && selected(nodes, labels),
    );
  }
  const pod = podAt(world, ip);
  return (
    pod !== undefined &&
    selected(namespaces ?? pods?.namespaceSelector ?? {}, namespaceLabels(world, pod)) &&
    selected(pods?.podSelector ?? {}, pod.labels)
  );
}

function protocolFits(world: ClusterModel, protocol: ProtocolText, trip: ModelConnection): boolean {
  if (protocol.destinationNamedPort !== undefined) {
    return protocol.destinationNamedPort === 'web' && trip.protocol === 'TCP' && isWeb(world, trip);
  }
  const transport = { TCP: protocol.tcp, UDP: protocol.udp, SCTP: protocol.sctp }[trip.protocol];
  const { number, range } = transport?.destinationPort ?? {};
  if (range === undefined) return number === trip.port;
  return trip.port >= range.start && trip.port <= range.end;
}

function peerFits(world: ClusterModel, policy: PolicyText, peer: PeerText, ip: string): boolean {
  if (peer.ipBlock !== undefined) {
    const { cidr, except = [] } = peer.ipBlock;
    return inRange(cidr, ip) && !except.some((range) => inRange(range, ip));
  }
  const pod = podAt(world, ip);
  if (pod === undefined) return false;
  const fits =
    peer.namespaceSelector === undefined
      ? pod.namespace === policy.namespace
      : selected(peer.namespaceSelector, namespaceLabels(world, pod));
  return fits && selected(peer.podSelector ?? {}, pod.labels);
}

function portFits(world: ClusterModel, port: PortText, trip: ModelConnection): boolean {
  if ((port.protocol ?? 'TCP') !== trip.protocol) return false;
  if (port.port === undefined) return true;
  if (typeof port.port === 'string') return port.port === 'web' && isWeb(world, trip);
  return trip.port >= port.port && trip.port <= (port.endPort ?? port.port);
}

const podAt = ({ pods }: ClusterModel, ip: string): PodText | undefined =>
  pods.find((pod) => pod.ips.includes(ip) && !pod.finished);

const namespaceLabels = (world: ClusterModel, pod: PodText): Labels =>
  world.namespaceLabels[NAMESPACES.indexOf(pod.namespace)] ?? {};

const isWeb = (world: ClusterModel, { to, port }: ModelConnection): boolean =>
  podAt(world, to)?.web === port;

function selected(selector: SelectorText, labels: Labels): boolean {
  for (const [key, wanted] of Object.entries(selector.matchLabels ?? {})) {
    if (labels[key] !== wanted) return false;
  }
  for (const { key, operator, values = [] } of selector.matchExpressions ?? []) {
    const has = key in labels;
    const isListed = has && values.includes(labels[key] ?? '');
    if (operator === 'In' && !isListed) return false;
    if (operator === 'NotIn' && isListed) return false;
    if (operator === 'Exists' && !has) return false;
    if (operator === 'DoesNotExist' && has) return false;
  }
  return true;
}

/**
 * Converts an address to a fixed-width bit string. Supports only the forms that these tests use,
 * such as `10.1.0.4` and `fd00::1:4`.
 */
function bits(ip: string): string {
  const binary = (part: number, width: number): string => part.toString(2).padStart(width, '0');
  if (!ip.includes(':')) return [...ip.split('.')].map((part) => binary(Number(part), 8)).join('');
  const [head = '', tail = ''] = ip.split('::').map((half) =>
    half
      .split(':')
      .filter((group) => group !== '')
      .map((group) => binary(Number.parseInt(group, 16), 16))
      .join(''),
  );
  return head + tail.padStart(128 - head.length, '0');
}

function inRange(cidr: string, ip: string): boolean {
  const [network = '', length] = cidr.split('/');
  const a = bits(network);
  const b = bits(ip);
  return a.length === b.length && a.slice(0, Number(length)) === b.slice(0, Number(length));
}
