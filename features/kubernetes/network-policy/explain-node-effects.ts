/** Corrects a verdict for what a pod's node does to a connection regardless of the policies. */
import type {
  PolicyExplanationReply,
  PortSpec,
} from '../../../lib/api/network-policy-endpoints.js';
import type { Ip } from '../../../lib/core/ip.js';
import { countLanePorts, DEFAULT_MESH_PORT, getLaneUdpPort } from '../../../lib/core/mesh-ports.js';
import { namespacedName } from './compiler/cluster-objects.js';
import { type PolicyExplanation, podAt } from './compiler/explain-connection.js';
import {
  doubtAllowed,
  type ExplainContext,
  isInPodRange,
  nodeAt,
  withdrawVerdict,
} from './explain-verdicts.js';

export interface Connection {
  readonly source: Ip;
  readonly target: Ip;
  readonly port: PortSpec;
}

/** Source: the `peers` chain in host/firewall/host-ruleset.ts. */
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
export function applyMeshPortBlock(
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
export function doubtNodeLocalDns(
  { cluster, isSecondNetwork }: ExplainContext,
  { source, target, port }: Connection,
  reply: PolicyExplanationReply,
): PolicyExplanationReply {
  const isDns = port.number === 53 || port.name === 'dns' || port.name === 'dns-tcp';
  if (!isDns || isSecondNetwork) return reply;
  if (podAt(cluster, target) !== null || nodeAt(cluster, target) !== null) return reply;
  const nodeName = podAt(cluster, source)?.nodeName;
  const cache = [...cluster.pods.values()].find(
    (pod) =>
      pod.nodeName === nodeName &&
      pod.hostNetwork &&
      !pod.isFinished &&
      pod.labels.get('k8s-app') === 'node-local-dns',
  );
  if (cache === undefined) return reply;
  const reason = `if ${namespacedName(cache)} listens on ${target}, the query stays on the pod's node, and only a ClusterNetworkPolicy can deny it`;
  return {
    ...withdrawVerdict(reply, reason),
    ...(reply.delivery && { delivery: { viaNode: null, backends: [] } }),
  };
}
