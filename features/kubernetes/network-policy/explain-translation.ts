/**
 * Explains a connection to a Service or a host port. One node, the entry node, translates the
 * destination to a backend. That is the client's own node, unless the client connects to another
 * node's address. The policies then see these addresses:
 *
 *   entry node          egress sees       ingress sees
 *   the client's node   the backend       the client; a node appears as its bridge address
 *   another node        the entry node    on the entry node: the client's node or the outside
 *                                         client; on other nodes: the entry node's bridge address
 *
 * Source: kube-proxy's KUBE-EXT chains; `renderKeepPodSourceRules` in host/firewall/nat-rules.ts.
 */

import type { Protocol } from '../../../host/filter/filter-rule.ts';
import type { PolicyExplanationReply } from '../../../lib/api/network-policy-endpoints.ts';
import { type Ip, ipFamily } from '../../../lib/core/ip.ts';
import { type Node, namespacedName } from './compiler/cluster-objects.ts';
import type { ClusterState } from './compiler/cluster-state.ts';
import {
  cacheRulesets,
  describeEndpoint,
  explainDirection,
  type PolicyExplanation,
  podAt,
  type RulesetSource,
} from './compiler/explain-connection.ts';
import { doubtAllowed, type ExplainContext, isInPodRange, nodeAt } from './explain-verdicts.ts';
import type { Backend, Frontend } from './find-frontends.ts';

/** Maximum number of backends to evaluate. Each can require compiling another node's rules. */
const MAX_BACKENDS = 16;

export interface TranslatedConnection {
  readonly from: Ip;
  readonly to: Ip;
  readonly protocol: Protocol;
  readonly frontend: Frontend;
}

interface Path extends TranslatedConnection {
  /** The node on which the client runs, or null if the client is outside the cluster. */
  readonly clientNode: Node | null;
  readonly isFromPod: boolean;
  readonly entryNode: Node;
}

export function explainTranslation(
  context: ExplainContext,
  connection: TranslatedConnection,
): PolicyExplanationReply {
  const { cluster } = context;
  const { from, to, protocol, frontend } = connection;
  const heading = `${describeEndpoint(from, podAt(cluster, from))} to ${to}, ${protocol} port ${frontend.port}: ${frontend.kind} of ${frontend.owner}`;
  const conclude = (allowed: false | null, verdict: string): PolicyExplanationReply => ({
    allowed,
    lines: [heading, verdict],
    delivery: { viaNode: null, backends: [] },
  });
  const path = findPath(context, connection);
  if (typeof path === 'string') return conclude(null, `unknown: ${path}`);
  const { entryNode, clientNode } = path;
  const { backends, doubt } = selectBackends(path);
  if (backends.length === 0) {
    const where = frontend.isLocal ? ` on ${entryNode.name}, and its traffic policy is Local` : '';
    return conclude(false, `refused: ${frontend.owner} has no ready endpoints${where}`);
  }
  const rulesets = cacheRulesets(cluster, context.podSubnet);
  const results = backends.slice(0, MAX_BACKENDS).map((backend) => ({
    backend,
    pod: podAt(cluster, backend.address),
    ...explainBackend(context, path, backend, rulesets),
  }));
  const verdicts = results.map(({ allowed }) => allowed);
  const { allowed, line } = combineVerdicts(verdicts, backends.length);
  const details = results.flatMap(({ backend, pod, lines }) => [
    `backend ${describeEndpoint(backend.address, pod)}, port ${backend.port}:`,
    ...lines.map((text) => `  ${text}`),
  ]);
  const explanation = { allowed, lines: [heading, ...details, line] };
  return {
    ...(doubt === null ? explanation : doubtAllowed(explanation, doubt)),
    delivery: {
      viaNode: entryNode === clientNode ? null : entryNode.name,
      backends: results.map(({ pod, allowed: verdict }) => ({
        pod: pod && namespacedName(pod),
        allowed: verdict,
      })),
    },
  };
}

/** Finds the entry node. Returns the reason instead if the connection's path cannot be known. */
function findPath(context: ExplainContext, connection: TranslatedConnection): Path | string {
  const { cluster } = context;
  const { from, to, frontend } = connection;
  if (frontend.hasOtherProxy) {
    return 'a proxy other than kube-proxy forwards the connection; ask about one of its pods instead';
  }
  const pod = podAt(cluster, from);
  const clientNode =
    pod === null ? nodeAt(cluster, from) : (cluster.nodes.get(`/${pod.nodeName}`) ?? null);
  const addressedNode = nodeAt(cluster, to);
  const isPortOfNode = frontend.kind === 'node port' || frontend.kind === 'host port';
  // Every node translates a Service's own addresses, so the first node on the path does.
  const entryNode = isPortOfNode ? addressedNode : (clientNode ?? addressedNode);
  if (entryNode === null || (clientNode === null && isInPodRange(context, from))) {
    return `${from} is not a pod or a node, so the source address that the backends see depends on how its connection enters the cluster; ask about a pod, or about a node port and the client's address on the nodes' network`;
  }
  if (isPortOfNode && entryNode.bridgeAddresses.includes(to)) {
    return `${to} is a bridge address; ask about the address of ${entryNode.name} that 'kubectl get nodes -o wide' shows`;
  }
  return { ...connection, clientNode, isFromPod: pod !== null, entryNode };
}

/**
 * Returns the backends that the entry node chooses from, and a reason why it might drop the
 * connection although the policies allow it.
 */
function selectBackends({ to, frontend, clientNode, entryNode, isFromPod }: Path): {
  readonly backends: readonly Backend[];
  readonly doubt: string | null;
} {
  const preferReady = (all: readonly Backend[]): readonly Backend[] =>
    all.some(({ isReady }) => isReady) ? all.filter(({ isReady }) => isReady) : all;
  const { kind, isLocal } = frontend;
  const all = preferReady(frontend.backends);
  const local = preferReady(
    frontend.backends.filter(({ nodeName }) => nodeName === entryNode.name),
  );
  // `externalTrafficPolicy` does not apply to the entry node itself. It does not apply to the
  // node's pods either, provided that kube-proxy recognises their addresses.
  const isInternal = kind !== 'cluster IP' && entryNode === clientNode;
  const mayBeLocal = isLocal && isInternal && isFromPod;
  const backends = mayBeLocal
    ? [...new Set([...local, ...all])]
    : isLocal && !isInternal
      ? local
      : all;
  let doubt: string | null = null;
  if (mayBeLocal && local.length === 0) {
    doubt = `externalTrafficPolicy is Local and ${entryNode.name} has no endpoint, so the connection is dropped unless kube-proxy's --cluster-cidr contains the pod's address`;
  } else if (frontend.hasSourceRanges) {
    doubt = "the Service's loadBalancerSourceRanges are not evaluated";
  } else if (kind === 'node port' && inFamilyOf(to, entryNode.addresses)[0] !== to) {
    doubt = `${to} is not the primary address of ${entryNode.name}, so it depends on kube-proxy's --nodeport-addresses`;
  }
  return { backends, doubt };
}

const inFamilyOf = (address: Ip, all: readonly Ip[]): Ip[] =>
  all.filter((other) => ipFamily(other) === ipFamily(address));

/**
 * Lists the source addresses with which the connection can arrive at a pod on the given node. The
 * list is empty if a node has not published the address that it would use.
 */
function listArrivingSources(
  { keepsPodSources }: ExplainContext,
  { from, clientNode, entryNode, isFromPod }: Path,
  nodeName: string,
): readonly Ip[] {
  const isOnEntryNode = nodeName === entryNode.name;
  const bridge = inFamilyOf(from, entryNode.bridgeAddresses);
  if (entryNode === clientNode && isFromPod) {
    return isOnEntryNode || keepsPodSources ? [from] : [from, ...bridge];
  }
  // Ingress policies are checked before source NAT, so only other nodes see its result.
  if (!isOnEntryNode) return bridge;
  return clientNode === null ? [from] : inFamilyOf(from, clientNode.addresses);
}

function explainBackend(
  context: ExplainContext,
  path: Path,
  backend: Backend,
  rulesets: RulesetSource,
): PolicyExplanation {
  const { cluster } = context;
  const { from, to, protocol, frontend, entryNode, clientNode, isFromPod } = path;
  const pod = podAt(cluster, backend.address);
  const isTranslatedFirst = entryNode === clientNode;
  if (isTranslatedFirst && isFromPod && backend.address === from) {
    return { allowed: true, lines: ["a pod's traffic to itself is always allowed"] };
  }
  if (isTranslatedFirst && !isFromPod && pod?.nodeName === entryNode.name) {
    return { allowed: true, lines: ['a node can always reach its own pods'] };
  }
  const translated = { from, to: backend.address, protocol, port: backend.port };
  const sent = isTranslatedFirst ? translated : { from, to, protocol, port: frontend.port };
  const egress = explainDirection(cluster, 'egress', sent, rulesets);
  const sources = pod === null ? [from] : listArrivingSources(context, path, pod.nodeName);
  const arrivals = sources.map((source) => ({
    source,
    ...explainDirection(cluster, 'ingress', { ...translated, from: source }, rulesets),
  }));
  const lines = [
    ...(isFromPod && !isTranslatedFirst
      ? [`egress: the destination is still ${to} port ${frontend.port}, on ${entryNode.name}`]
      : []),
    ...egress.lines,
    ...arrivals.flatMap(({ source, lines: steps }) =>
      source === from
        ? steps
        : [`ingress: the source is ${describeNodeAddress(cluster, source)}`, ...steps],
    ),
  ];
  const passing = arrivals.filter(({ isAllowed }) => isAllowed).length;
  if (!egress.isAllowed || (passing === 0 && arrivals.length > 0)) {
    return { allowed: false, lines: [...lines, 'denied'] };
  }
  let doubt: string | null = null;
  if (arrivals.length === 0) doubt = 'a node on the path has not published its address';
  else if (passing < arrivals.length) {
    doubt = `the source can be ${sources.join(' or ')}, depending on the routes and the kube-proxy settings of ${clientNode?.name}`;
  } else if (pod === null && isUnknownPodAddress(context, backend.address)) {
    doubt = `no pod has the address ${backend.address}`;
  }
  const verdict = doubt === null ? 'allowed' : `unknown: ${doubt}`;
  return { allowed: doubt === null ? true : null, lines: [...lines, verdict] };
}

const isUnknownPodAddress = (context: ExplainContext, address: Ip): boolean =>
  isInPodRange(context, address) && nodeAt(context.cluster, address) === null;

function describeNodeAddress(cluster: ClusterState, address: Ip): string {
  const node = nodeAt(cluster, address);
  const kind = node?.bridgeAddresses.includes(address) ? 'bridge address' : 'address';
  return `${address}, the ${kind} of ${node?.name}`;
}

/** Combines the verdicts of the evaluated backends, which are the first of `total`. */
function combineVerdicts(
  verdicts: readonly (boolean | null)[],
  total: number,
): { readonly allowed: boolean | null; readonly line: string } {
  const count = (verdict: boolean): number => verdicts.filter((v) => v === verdict).length;
  if (count(true) === total) return { allowed: true, line: 'allowed' };
  if (count(false) === total) return { allowed: false, line: 'denied' };
  const open = total - count(true) - count(false);
  const limit = total > MAX_BACKENDS ? `; only ${MAX_BACKENDS} backends are evaluated` : '';
  return {
    allowed: null,
    line: `unknown: by backend, ${count(true)} allowed, ${count(false)} denied and ${open} unknown${limit}`,
  };
}
