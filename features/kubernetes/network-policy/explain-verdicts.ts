/**
 * Describes policy verdicts in terms of pod names instead of IP addresses. The descriptions appear
 * in the output of `weave npc explain` and in the log lines for dropped connections.
 */

import type { Protocol } from '../../../host/filter/filter-rule.ts';
import type { PacketFlow } from '../../../host/filter/parse-flow.ts';
import {
  invalidPortError,
  type PolicyExplanationReply,
  parsePort,
} from '../../../lib/api/network-policy-endpoints.ts';
import { RequestError } from '../../../lib/core/errors.ts';
import {
  anyCidrContains,
  type Cidr,
  type Ip,
  ipFamily,
  isLoopbackIp,
  parseIpOrNull,
} from '../../../lib/core/ip.ts';
import type { Ipv4ToIpv6Mapping } from '../../../lib/core/ipv6-mapping.ts';
import {
  type Node,
  namespacedName,
  type Pod,
  selectorMatches,
} from './compiler/cluster-objects.ts';
import { buildBroadcastSet, clusterPolicyId } from './compiler/cluster-policy-rules.ts';
import type { ClusterState } from './compiler/cluster-state.ts';
import {
  cacheRulesets,
  explainConnection,
  type PolicyExplanation,
  podAt,
} from './compiler/explain-connection.ts';
import type { DroppedFlowDetails } from './drop-log.ts';

/** Maximum number of unevaluated policies that an explanation names. */
const MAX_GAPS = 10;
export const DEFAULT_PORT = '80';

/** What an explanation depends on. All nodes are assumed to have this node's settings. */
export interface ExplainContext {
  readonly cluster: ClusterState;
  /** The default IPAM subnet, or undefined if IPAM is disabled. */
  readonly podSubnet?: Cidr | undefined;
  readonly ipv6Mapping: Ipv4ToIpv6Mapping;
  readonly isSecondNetwork: boolean;
  readonly meshPort: number;
  /** The port of the router's DNS server, or null if it is disabled. */
  readonly dnsPort: number | null;
  /**
   * Whether a pod that reaches another node's pod through a Service keeps its source address,
   * whatever kube-proxy's `--cluster-cidr` is.
   */
  readonly keepsPodSources: boolean;
}

export const isInPodRange = ({ podSubnet, ipv6Mapping }: ExplainContext, address: Ip): boolean =>
  podSubnet !== undefined && anyCidrContains(ipv6Mapping.withDerived([podSubnet]), address);

/**
 * Resolves the ends of a connection, and pairs their addresses by IP family.
 * @param from The source, as `namespace/pod`, a node's name or an IP address, and likewise `to`.
 * @throws {RequestError} If a pod is unknown or has no address, or if the families differ.
 */
export function resolveEndpoints(cluster: ClusterState, from: string, to: string) {
  const sources = endpoint(cluster, from);
  const targets = endpoint(cluster, to);
  const [pair, ...otherPairs] = sources.addresses.flatMap((source) =>
    targets.addresses
      .filter((target) => ipFamily(target) === ipFamily(source))
      .map((target) => ({ source, target })),
  );
  if (pair === undefined) {
    throw new RequestError('family-differs', `${from} and ${to} have no IP family in common`);
  }
  return { sources, targets, pair, otherPairs };
}

/**
 * Explains whether the policies allow a connection whose destination is not translated.
 * @param port A port such as `80` or `80/udp`, or a named port of the destination. Empty means
 *   80/tcp.
 * @throws {RequestError} If `resolveEndpoints` does, or if the port is invalid.
 */
export function explainConnectionBetweenEndpoints(
  cluster: ClusterState,
  from: string,
  to: string,
  port: string,
  podSubnet?: Cidr,
): PolicyExplanation {
  const { sources, targets, pair, otherPairs } = resolveEndpoints(cluster, from, to);
  if (buildBroadcastSet(podSubnet).elements.has(pair.target)) {
    return { allowed: null, lines: ['unknown: broadcast addresses are not evaluated'] };
  }
  if (isLoopbackIp(pair.target)) {
    return { allowed: null, lines: ['unknown: loopback addresses are not evaluated'] };
  }
  const explanation = explainAddressPair(cluster, sources, targets, pair, port, podSubnet);
  // A CIDR matches only one IP family, so dual-stack pods can get a different verdict for each.
  const notes = otherPairs.flatMap((other) => {
    const { allowed } = explainAddressPair(cluster, sources, targets, other, port, podSubnet);
    if (allowed === null || allowed === explanation.allowed) return [];
    const verdict = allowed ? 'allowed' : 'denied';
    return `warning: the connection from ${other.source} to ${other.target} is ${verdict}`;
  });
  return { ...explanation, lines: [...explanation.lines, ...notes] };
}

function explainAddressPair(
  cluster: ClusterState,
  sources: Endpoint,
  targets: Endpoint,
  pair: { readonly source: Ip; readonly target: Ip },
  port: string,
  podSubnet: Cidr | undefined,
): PolicyExplanation {
  const notes = [sources, targets].flatMap(({ pod }) =>
    pod?.hostNetwork
      ? [`${namespacedName(pod)} is on the host network, so policies do not apply to it`]
      : [],
  );
  const node = nodeAt(cluster, pair.source);
  const target = podAt(cluster, pair.target);
  if (node !== null && target?.nodeName === node.name) {
    const line = `${namespacedName(target)} runs on ${node.name}, and a node can always reach its own pods`;
    return { allowed: true, lines: [line, ...notes] };
  }
  const bridge = node?.bridgeAddresses.find(
    (address) => ipFamily(address) === ipFamily(pair.source),
  );
  if (bridge !== undefined && target !== null) {
    notes.push(`${node?.name} reaches pods on other nodes from its bridge address, ${bridge}`);
  }
  const source = (target !== null && bridge) || pair.source;
  const attempt = { from: source, to: pair.target, ...resolvePort(port, targets.pod) };
  const { allowed, lines } = explainConnection(cluster, attempt, cacheRulesets(cluster, podSubnet));
  return { allowed, lines: [...lines, ...notes] };
}

/** Changes the verdict to "unknown", and keeps the lines that describe the evaluation. */
export function withdrawVerdict(
  { allowed, lines }: PolicyExplanation,
  reason: string,
): PolicyExplanation {
  if (allowed === null) return { allowed, lines };
  const steps = lines.filter((line) => line !== 'allowed' && line !== 'denied');
  return { allowed: null, lines: [...steps, `unknown: ${reason}`] };
}

/** Changes the verdict "allowed" to "unknown". A denial stands. */
export const doubtAllowed = (explanation: PolicyExplanation, reason: string): PolicyExplanation =>
  explanation.allowed ? withdrawVerdict(explanation, reason) : explanation;

/**
 * Adds warnings about policies that were not evaluated, and changes the verdict "allowed" to
 * "unknown" if there are any.
 * @param gaps One sentence about each such policy.
 */
export function qualifyVerdict(
  reply: PolicyExplanationReply,
  gaps: readonly string[],
): PolicyExplanationReply {
  if (gaps.length === 0) return reply;
  const warnings = gaps.slice(0, MAX_GAPS).map((gap) => `warning: ${gap}`);
  const reason =
    'the policies that were evaluated let this connection through, but others may deny it';
  return { ...reply, ...doubtAllowed({ ...reply, lines: [...reply.lines, ...warnings] }, reason) };
}

interface Endpoint {
  readonly pod: Pod | null;
  readonly addresses: readonly Ip[];
}

function endpoint(cluster: ClusterState, text: string): Endpoint {
  if (!text.includes('/')) {
    const ip = parseIpOrNull(text);
    if (ip !== null) return { pod: podAt(cluster, ip), addresses: [ip] };
    const node = cluster.nodes.get(`/${text}`);
    if (node !== undefined) return { pod: null, addresses: node.addresses };
    const expected = 'expected NAMESPACE/POD, a node or an address';
    throw new RequestError('endpoint-invalid', `${expected}, got "${text.slice(0, 100)}"`);
  }
  const pod = cluster.pods.get(text);
  if (pod === undefined) {
    throw new RequestError(
      'pod-unknown',
      `there is no pod "${text.slice(0, 300)}" in the cluster; for a Service, give its cluster IP`,
    );
  }
  assertNotFinished(pod);
  if (pod.addresses.length === 0) {
    throw new RequestError('pod-without-address', `the pod ${text} has no address yet`);
  }
  return { pod, addresses: pod.addresses };
}

/** Refuses a pod that has finished, because another pod may have its address by now. */
export function assertNotFinished(pod: Pod): void {
  if (!pod.isFinished) return;
  const text = `the pod ${namespacedName(pod)} has finished, so it has no address`;
  throw new RequestError('pod-without-address', text);
}

function resolvePort(text: string, target: Pod | null): { protocol: Protocol; port: number } {
  const { number, name, protocol } = parsePort(text || DEFAULT_PORT);
  const named = target?.ports.find((port) => port.name === name && port.protocol === protocol);
  const port = named?.number ?? number;
  if (port === null) throw invalidPortError(text);
  return { protocol, port };
}

/**
 * Identifies the pods and policies involved in a dropped flow. `prefix` is the NFLOG prefix, which
 * names the direction. If a ClusterNetworkPolicy denied the flow, the policy's ID follows.
 */
export function explainDrop(
  cluster: ClusterState,
  flow: PacketFlow,
  prefix: string,
): DroppedFlowDetails {
  const from = podAt(cluster, flow.source);
  const to = podAt(cluster, flow.destination);
  const [side, id] = prefix.split(' ');
  const direction = side === 'ingress' || side === 'egress' ? side : null;
  const isolated = direction === 'ingress' ? to : direction === 'egress' ? from : null;
  const policies: string[] = [];
  if (id !== undefined) {
    for (const { name } of cluster.clusterPolicies.values()) {
      if (clusterPolicyId(name) === id) policies.push(name);
    }
  } else if (isolated !== null && direction !== null) {
    for (const policy of cluster.policies.values()) {
      const applies = policy.namespace === isolated.namespace && policy[direction] !== null;
      if (applies && selectorMatches(policy.pods, isolated.labels))
        policies.push(namespacedName(policy));
    }
  }
  return {
    from: from === null ? (nodeAt(cluster, flow.source)?.name ?? null) : namespacedName(from),
    to: to === null ? null : namespacedName(to),
    direction,
    policies,
  };
}

/** Returns the nodes that have a node address or bridge address. Two homes may use the same one. */
export const nodesAt = (cluster: ClusterState, address: Ip): Node[] =>
  [...cluster.nodes.values()].filter(
    (node) => node.bridgeAddresses.includes(address) || node.addresses.includes(address),
  );

/** Returns the node that an address identifies, or null if it belongs to none or to several. */
export function nodeAt(cluster: ClusterState, address: Ip): Node | null {
  const [node = null, rival] = nodesAt(cluster, address);
  return rival === undefined ? node : null;
}
