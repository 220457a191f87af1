/**
 * Explains to a user why a connection is allowed or denied: which policies select each end, and
 * which rule, if any, decides.
 */
import type { ConnectionAttempt, Direction, Rule } from '../../../../host/filter/filter-rule.ts';
import {
  type Cidr,
  cidrContains,
  formatCidr,
  formatPortRange,
  type Ip,
} from '../../../../lib/core/ip.ts';
import {
  isSubjectToPolicies,
  namespacedName,
  type Pod,
  type RuleAction,
} from './cluster-objects.ts';
import type { ClusterState } from './cluster-state.ts';
import { NODE_SET_NAME_PREFIX } from './compile-policy.ts';
import { compileNodeRuleset } from './compiler.ts';
import { type Evaluation, type EvaluationStep, evaluateConnection } from './evaluate-connection.ts';
import { LINK_SCOPE_RANGES, type Ruleset } from './ruleset.ts';

export interface PolicyExplanation {
  /** Whether the connection is allowed, or null if that cannot be determined. */
  readonly allowed: boolean | null;
  readonly lines: readonly string[];
}

/** Returns the ruleset of the named node. */
export type RulesetSource = (node: string) => Ruleset;

/** Compiles each node's ruleset at most once. Discard the result when the cluster changes. */
export function cacheRulesets(cluster: ClusterState, podSubnet?: Cidr): RulesetSource {
  const rulesets = new Map<string, Ruleset>();
  return (node) =>
    rulesets.getOrInsertComputed(node, () =>
      compileNodeRuleset(cluster, node, { allowMulticast: true, podSubnet }),
    );
}

/**
 * Explains the verdict for a connection. Egress is evaluated on the source's node, and ingress on
 * the destination's node.
 */
export function explainConnection(
  cluster: ClusterState,
  attempt: ConnectionAttempt,
  rulesets = cacheRulesets(cluster),
): PolicyExplanation {
  const { from, to, protocol, port } = attempt;
  const source = podAt(cluster, from);
  const target = podAt(cluster, to);
  const lines = [
    `${describeEndpoint(from, source)} to ${describeEndpoint(to, target)}, ${protocol} port ${port}`,
  ];
  if (source !== null && source === target) {
    return { allowed: true, lines: [...lines, "a pod's traffic to itself is always allowed"] };
  }
  if (LINK_SCOPE_RANGES.some((range) => cidrContains(range, from) || cidrContains(range, to))) {
    lines.push('unknown: multicast, broadcast and link-local addresses are not evaluated');
    return { allowed: null, lines };
  }
  const egress = explainDirection(cluster, 'egress', attempt, rulesets);
  const ingress = explainDirection(cluster, 'ingress', attempt, rulesets);
  const allowed = egress.isAllowed && ingress.isAllowed;
  lines.push(...egress.lines, ...ingress.lines, allowed ? 'allowed' : 'denied');
  return { allowed, lines };
}

/** Explains the check on the source's node (egress) or on the destination's node (ingress). */
export function explainDirection(
  cluster: ClusterState,
  direction: Direction,
  attempt: ConnectionAttempt,
  rulesets: RulesetSource,
): { readonly isAllowed: boolean; readonly lines: readonly string[] } {
  const { from, to } = attempt;
  const pod = podAt(cluster, direction === 'egress' ? from : to);
  if (pod === null) {
    const line = `${direction}: not filtered, because the address is not a pod that is subject to network policies`;
    return { isAllowed: true, lines: [line] };
  }
  const evaluation = evaluateConnection(rulesets(pod.nodeName), direction, attempt);
  return { isAllowed: evaluation.isAllowed, lines: describeEvaluation(direction, evaluation) };
}

function describeEvaluation(direction: Direction, { isAllowed, steps }: Evaluation): string[] {
  if (steps.length === 0) return [`${direction}: allowed, because no policy isolates the pod`];
  const lines = [...steps.flatMap(describeStep), isAllowed ? 'passes' : 'dropped'];
  return lines.map((line) => `${direction}: ${line}`);
}

const ACTION_PHRASES: Readonly<Record<RuleAction, string>> = {
  Accept: 'accepts it',
  Deny: 'denies it',
  Pass: 'skips the rest of the tier',
};

function describeStep(step: EvaluationStep): string[] {
  if (step.kind === 'policy') {
    return [
      step.rule === undefined
        ? `policy ${step.policy} isolates the pod and has no matching rule`
        : `policy ${step.policy} allows it: ${describeRule(step.rule)}`,
    ];
  }
  const { chain, rule } = step;
  const policy = `ClusterNetworkPolicy ${chain.policy}`;
  const outcome =
    rule === undefined ? 'has no matching rule' : `${ACTION_PHRASES[rule.action]} in ${rule.label}`;
  return [
    `${policy} (${chain.tier} tier, priority ${chain.priority}) ${outcome}`,
    ...chain.warnings.map((warning) => `warning: ${policy}: ${warning}`),
  ];
}

/** Describes a rule of a NetworkPolicy, whose peer is always a set or a block. */
function describeRule({ peer, protocol, ports, endpoints }: Rule): string {
  const parts: string[] = [];
  if (peer === null) parts.push('any peer');
  else if (peer.kind === 'set')
    parts.push(
      peer.set.startsWith(NODE_SET_NAME_PREFIX)
        ? 'a node whose address matches an ipBlock'
        : 'a selected pod',
    );
  else if (peer.kind === 'block') {
    const except =
      peer.except.length === 0 ? '' : ` except ${peer.except.map(formatCidr).join(', ')}`;
    parts.push(`addresses in ${formatCidr(peer.cidr)}${except}`);
  }
  if (endpoints !== null) parts.push(`a named ${protocol} port`);
  else if (ports !== null) {
    const ranges = ports.map(([first, last]) => formatPortRange({ first, last }));
    parts.push(`${protocol} ports ${ranges.join(', ')}`);
  } else parts.push(protocol === null ? 'any port' : `any ${protocol} port`);
  return parts.join(', ');
}

/** Returns the pod that has the address and is subject to policies, or null if there is none. */
export function podAt(cluster: ClusterState, address: Ip): Pod | null {
  for (const pod of cluster.pods.values()) {
    if (isSubjectToPolicies(pod) && pod.addresses.includes(address)) return pod;
  }
  return null;
}

export const describeEndpoint = (address: Ip, pod: Pod | null): string =>
  pod === null ? address : `${namespacedName(pod)} (${address})`;
