/**
 * Answers `weave npc explain`. Policies apply after address translation, so a destination that is
 * not a pod is first looked up among the Services and host ports. If the outcome depends on
 * something that the router cannot see, the verdict is "unknown".
 */
import {
  type PolicyExplanationReply,
  type PortSpec,
  parsePort,
} from '../../../lib/api/network-policy-endpoints.ts';
import { errorText } from '../../../lib/core/errors.ts';
import type { Ip } from '../../../lib/core/ip.ts';
import { countLanePorts, DEFAULT_MESH_PORT, getLaneUdpPort } from '../../../lib/core/mesh-ports.ts';
import type { JsonClient } from '../client/client.ts';
import { BRIDGE_ADDRESS_ANNOTATION } from '../client/object-fields.ts';
import { namespacedName } from './compiler/cluster-objects.ts';
import { type PolicyExplanation, podAt } from './compiler/explain-connection.ts';
import { explainTranslation } from './explain-translation.ts';
import {
  DEFAULT_PORT,
  doubtAllowed,
  type ExplainContext,
  explainConnectionBetweenEndpoints,
  isInPodRange,
  nodeAt,
  nodesAt,
  resolveEndpoints,
  withdrawVerdict,
} from './explain-verdicts.ts';
import { type FrontendLookup, findFrontends } from './find-frontends.ts';

export interface ExplainRequest {
  /** The source, as `namespace/pod`, a node's name or an IP address. `to` has the same form. */
  readonly from: string;
  readonly to: string;
  /** A port such as `80` or `80/udp`, or the name of a pod's or a Service's port. May be empty. */
  readonly port: string;
}

/**
 * Explains whether a connection is allowed.
 * @param client The API server's client, or undefined while the router is starting.
 * @throws {RequestError} If a pod is unknown or has no address, or if the port is invalid.
 */
export async function explainRequest(
  context: ExplainContext,
  client: JsonClient | undefined,
  request: ExplainRequest,
): Promise<PolicyExplanationReply> {
  const { cluster } = context;
  const { source, target } = resolveEndpoints(cluster, request.from, request.to).pair;
  const sourceNode = nodeAt(cluster, source)?.name;
  const node = nodeAt(cluster, target);
  // A node's name stands for its router, whereas the path to its address is not traced.
  const isToAddress = node !== null && node.name !== request.to && node.addresses.includes(target);
  const connection = { source, target, port: parsePort(request.port || DEFAULT_PORT) };
  const reply = await explainAddresses(context, client, request, connection);
  return {
    ...(sourceNode !== undefined && { sourceNode }),
    ...(isToAddress && { delivery: { viaNode: node.name, backends: [] } }),
    ...doubtNodeLocalDns(context, connection, reply),
  };
}

async function explainAddresses(
  context: ExplainContext,
  client: JsonClient | undefined,
  { from, to, port: portText }: ExplainRequest,
  connection: Connection,
): Promise<PolicyExplanationReply> {
  const { cluster, podSubnet, isSecondNetwork } = context;
  const { source, target, port } = connection;
  const shared = [source, target].find((address) => nodesAt(cluster, address).length > 1);
  if (shared !== undefined) {
    const line = `unknown: several nodes have the address ${shared}; ask about the address in a Node's annotation ${BRIDGE_ADDRESS_ANNOTATION} instead`;
    return { allowed: null, lines: [line] };
  }
  const explainDirect = () =>
    applyMeshPortBlock(
      context,
      connection,
      explainConnectionBetweenEndpoints(cluster, from, to, portText, podSubnet),
    );
  const isOutside = (address: Ip): boolean =>
    podSubnet !== undefined && !isInPodRange(context, address) && podAt(cluster, address) === null;

  if (podAt(cluster, target) !== null) {
    if (!isOutside(source) || nodeAt(cluster, source) !== null) return explainDirect();
    const reason = `${source} is outside the pod network, so this applies only if its packets are routed to the pod without source NAT`;
    return withdrawVerdict(explainDirect(), reason);
  }
  if (isSecondNetwork && isOutside(target)) {
    const reason = `${target} is outside Weave Net, so this applies only if the pod does not reach it through its primary network`;
    return withdrawVerdict(explainDirect(), reason);
  }

  const node = nodeAt(cluster, target);
  let lookup: FrontendLookup = { frontends: [], miss: null };
  try {
    if (client === undefined) throw new Error('the router is still starting');
    // kube-proxy and host ports belong to the primary network.
    if (!isSecondNetwork)
      lookup = await findFrontends(client, cluster, { address: target, node, port });
  } catch (error) {
    const line = `unknown: cannot check whether ${target} belongs to a Service or a host port: ${errorText(error)}`;
    return { allowed: null, lines: [line] };
  }
  const { frontends, miss } = lookup;
  const [frontend, rival] = frontends;
  const delivery = { viaNode: null, backends: [] };
  if (frontend !== undefined && rival !== undefined) {
    const line = `unknown: both ${frontend.owner} and ${rival.owner} claim this address and port`;
    return { allowed: null, lines: [line], delivery };
  }
  if (frontend !== undefined) {
    const { protocol } = port;
    return explainTranslation(context, { from: source, to: target, protocol, frontend });
  }
  if (miss?.isClusterIp) return { allowed: false, lines: [`refused: ${miss.reason}`], delivery };
  if (miss !== null) return { ...doubtAllowed(explainDirect(), miss.reason), delivery };
  if (node === null && isOutside(source) && isOutside(target)) {
    const reason = `no pod, node or Service has the address ${target}; if NAT forwards it to a node, ask about that node's InternalIP`;
    return doubtAllowed(explainDirect(), reason);
  }
  if (node !== null || !isInPodRange(context, target)) return explainDirect();
  const reason = `no pod has the address ${target}; it is unused, or belongs to a host or workload outside the cluster`;
  return doubtAllowed(explainDirect(), reason);
}

// The rest corrects a verdict for what a pod's node does regardless of the policies.

interface Connection {
  readonly source: Ip;
  readonly target: Ip;
  readonly port: PortSpec;
}

/** Source: the chain `to-mesh-port` in host/firewall/host-protection-rules.ts. */
function isMeshPort(
  { meshPort, dnsPort }: ExplainContext,
  { protocol, number }: PortSpec,
): boolean {
  if (protocol !== 'UDP') return protocol === 'TCP' && number === meshPort;
  const lanes = Array.from({ length: countLanePorts(meshPort, dnsPort) }, (_, index) =>
    getLaneUdpPort(meshPort, index + 1),
  );
  return [meshPort, meshPort + 1, ...lanes].some((port) => port === number);
}

/** Denies a pod's connection to a mesh port of a node, or of a host outside the pod network. */
function applyMeshPortBlock(
  context: ExplainContext,
  { source, target, port }: Connection,
  explanation: PolicyExplanation,
): PolicyExplanation {
  const { cluster } = context;
  if (!explanation.allowed || !isMeshPort(context, port)) return explanation;
  if (podAt(cluster, source) === null || podAt(cluster, target) !== null) return explanation;
  const isToNode = nodeAt(cluster, target) !== null;
  if (!isToNode && isInPodRange(context, target)) return explanation;
  const reason = "the node's firewall blocks connections from pods to Weave Net's own ports";
  if (!isToNode && context.meshPort !== DEFAULT_MESH_PORT) {
    return doubtAllowed(explanation, `${reason}, unless it is an exit node`);
  }
  const steps = explanation.lines.filter((line) => line !== 'allowed');
  return { allowed: false, lines: [...steps, reason, 'denied'] };
}

/**
 * Withdraws the verdict for a DNS query that NodeLocal DNSCache may answer. The cache adds its
 * addresses, which can include the DNS Service's, to the node, and no API object lists them.
 * Source: kubernetes/kubernetes, cluster/addons/dns/nodelocaldns/nodelocaldns.yaml.
 */
function doubtNodeLocalDns(
  { cluster, isSecondNetwork }: ExplainContext,
  { source, target, port }: Connection,
  reply: PolicyExplanationReply,
): PolicyExplanationReply {
  const isDns = port.number === 53 || port.name === 'dns' || port.name === 'dns-tcp';
  if (!isDns || isSecondNetwork) return reply;
  if (podAt(cluster, target) !== null || nodeAt(cluster, target) !== null) return reply;
  const nodeName = podAt(cluster, source)?.nodeName;
  const cache = cluster.pods
    .values()
    .find(
      (pod) =>
        pod.nodeName === nodeName &&
        pod.hostNetwork &&
        !pod.isFinished &&
        pod.labels.get('k8s-app') === 'node-local-dns',
    );
  if (cache === undefined) return reply;
  const reason = `if ${namespacedName(cache)} listens on ${target}, the query stays on the pod's node, and an egress rule must allow that address instead of the DNS pods`;
  return {
    ...withdrawVerdict(reply, reason),
    ...(reply.delivery && { delivery: { viaNode: null, backends: [] } }),
  };
}
