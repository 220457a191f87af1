/**
 * Explains to a user why a connection is allowed or denied: which policies isolate each end, and
 * which rule, if any, allows it.
 */
import { formatCidr, type Ip } from '../../core/ip.js';
import type { ClusterState } from './cluster.js';
import { compileNodeRuleset } from './compiler.js';
import { type ConnectionAttempt, ruleMatches } from './model.js';
import { isSubjectToPolicies, namespacedName, type Pod } from './objects.js';
import { NODE_SET_NAME_PREFIX } from './policy-rules.js';
import type { Direction, Rule, Ruleset } from './ruleset.js';

export interface PolicyExplanation {
  readonly allowed: boolean;
  readonly lines: readonly string[];
}

/**
 * Explains the verdict for a connection. Egress is evaluated on the source's node, and ingress on
 * the destination's node.
 */
export function explainConnection(
  cluster: ClusterState,
  attempt: ConnectionAttempt,
): PolicyExplanation {
  const { from, to, protocol, port } = attempt;
  const [source, target] = [podAt(cluster, from), podAt(cluster, to)];
  const lines = [
    `${describeEndpoint(from, source)} to ${describeEndpoint(to, target)}, ${protocol} port ${port}`,
  ];
  if (source !== null && source === target) {
    return { allowed: true, lines: [...lines, "a pod's traffic to itself is always allowed"] };
  }
  const evaluate = (direction: Direction, pod: Pod | null): boolean => {
    if (pod === null) {
      lines.push(
        `${direction}: not filtered, because the address is not a pod that is subject to network policies`,
      );
      return true;
    }
    const ruleset = compileNodeRuleset(cluster, pod.node, { allowMulticast: true });
    return explainSide(ruleset, direction, attempt, lines);
  };
  const passesOut = evaluate('egress', source);
  const passesIn = evaluate('ingress', target);
  const allowed = passesOut && passesIn;
  lines.push(allowed ? 'allowed' : 'denied');
  return { allowed, lines };
}

function explainSide(
  ruleset: Ruleset,
  direction: Direction,
  attempt: ConnectionAttempt,
  lines: string[],
): boolean {
  const subject = direction === 'ingress' ? attempt.to : attempt.from;
  const group = ruleset.chains.get(ruleset[direction].get(subject) ?? '');
  if (group?.kind !== 'group') {
    lines.push(`${direction}: allowed, because no policy isolates the pod`);
    return true;
  }
  let allowed = false;
  for (const name of group.policies) {
    const chain = ruleset.chains.get(name);
    if (chain?.kind !== 'policy') continue;
    const rule = chain.rules.find((one) => ruleMatches(ruleset, one, direction, attempt));
    allowed ||= rule !== undefined;
    lines.push(
      rule === undefined
        ? `${direction}: policy ${chain.policy} isolates the pod and has no matching rule`
        : `${direction}: policy ${chain.policy} allows it: ${describeRule(rule)}`,
    );
  }
  lines.push(`${direction}: ${allowed ? 'passes' : 'dropped'}`);
  return allowed;
}

function describeRule({ peer, protocol, ports, endpoints }: Rule): string {
  const parts: string[] = [];
  if (peer === null) parts.push('any peer');
  else if (peer.kind === 'set')
    parts.push(
      peer.set.startsWith(NODE_SET_NAME_PREFIX)
        ? 'a node whose address matches an ipBlock'
        : 'a selected pod',
    );
  else {
    const except =
      peer.except.length === 0 ? '' : ` except ${peer.except.map(formatCidr).join(', ')}`;
    parts.push(`addresses in ${formatCidr(peer.cidr)}${except}`);
  }
  if (endpoints !== null) parts.push(`a named ${protocol} port`);
  else if (ports !== null) {
    const ranges = ports.map(([first, last]) => (first === last ? `${first}` : `${first}-${last}`));
    parts.push(`${protocol} ports ${ranges.join(', ')}`);
  } else parts.push(protocol === null ? 'any port' : `any ${protocol} port`);
  return parts.join(', ');
}

function podAt(cluster: ClusterState, address: Ip): Pod | null {
  for (const pod of cluster.pods.values()) {
    if (isSubjectToPolicies(pod) && pod.addresses.includes(address)) return pod;
  }
  return null;
}

const describeEndpoint = (address: Ip, pod: Pod | null): string =>
  pod === null ? address : `${namespacedName(pod)} (${address})`;
