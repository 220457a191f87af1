/**
 * Evaluates a new connection against a ruleset in the same way as the kernel. It is used for tests
 * and explanations.
 */
import type { ConnectionAttempt, Direction, Rule } from '../../../../host/filter/filter-rule.ts';
import {
  anyCidrContains,
  cidrContains,
  type Ip,
  ipFamily,
  parseCidr,
} from '../../../../lib/core/ip.ts';
import type { RuleAction } from './cluster-objects.ts';
import type { ClusterPolicyChain, NamedSet, OrderedRule, Ruleset } from './ruleset.ts';

/** A policy that was evaluated for a connection, with its first matching rule, if any. */
export type EvaluationStep =
  | { readonly kind: 'policy'; readonly policy: string; readonly rule: Rule | undefined }
  | {
      readonly kind: 'cluster-policy';
      readonly chain: ClusterPolicyChain;
      readonly rule: OrderedRule | undefined;
    };

export interface Evaluation {
  readonly isAllowed: boolean;
  readonly steps: readonly EvaluationStep[];
}

/** Evaluates the Admin, NetworkPolicy and Baseline tiers in order, until one of them decides. */
export function evaluateConnection(
  ruleset: Ruleset,
  direction: Direction,
  attempt: ConnectionAttempt,
): Evaluation {
  const subject = direction === 'ingress' ? attempt.to : attempt.from;
  const group = ruleset.chains.get(ruleset[direction].get(subject) ?? '');
  const steps: EvaluationStep[] = [];
  if (group?.kind !== 'group') return { isAllowed: true, steps };
  const matches = (rule: Rule): boolean => ruleMatches(ruleset, rule, direction, attempt);
  const evaluateTier = (names: readonly string[]): RuleAction => {
    for (const name of names) {
      const chain = ruleset.chains.get(name);
      if (chain?.kind !== 'cluster-policy') continue;
      const rule = chain.rules.find(matches);
      steps.push({ kind: 'cluster-policy', chain, rule });
      if (rule !== undefined) return rule.action;
    }
    return 'Pass';
  };
  const action = evaluateTier(group.admin);
  if (action !== 'Pass') return { isAllowed: action === 'Accept', steps };
  if (group.policies.length === 0)
    return { isAllowed: evaluateTier(group.baseline) !== 'Deny', steps };
  let isAllowed = false;
  for (const name of group.policies) {
    const chain = ruleset.chains.get(name);
    if (chain?.kind !== 'policy') continue;
    const rule = chain.rules.find(matches);
    steps.push({ kind: 'policy', policy: chain.policy, rule });
    isAllowed ||= rule !== undefined;
  }
  return { isAllowed, steps };
}

function setContains(set: NamedSet | undefined, address: Ip): boolean {
  if (set?.type !== 'range') return set?.elements.has(address) === true;
  return [...set.elements].some((range) => cidrContains(parseCidr(range), address));
}

/** Reports whether a single rule matches a connection. */
function ruleMatches(
  ruleset: Ruleset,
  rule: Rule,
  direction: Direction,
  attempt: ConnectionAttempt,
): boolean {
  const other = direction === 'ingress' ? attempt.from : attempt.to;
  const { peer, ports, endpoints } = rule;
  if (rule.family !== null && rule.family !== ipFamily(other)) return false;
  const isIn = (set: string): boolean => setContains(ruleset.sets.get(set), other);
  if (peer?.kind === 'set' && !isIn(peer.set)) return false;
  if (peer?.kind === 'broadcast') return false;
  if (peer?.kind === 'unknown-pod' && (!isIn(peer.ranges) || peer.known.some(isIn))) return false;
  if (peer?.kind === 'block') {
    if (!cidrContains(peer.cidr, other)) return false;
    if (anyCidrContains(peer.except, other)) return false;
    if (peer.exceptSets?.some(isIn)) return false;
    if (peer.within !== undefined && !isIn(peer.within)) return false;
  }
  if (rule.protocol !== null && rule.protocol !== attempt.protocol) return false;
  if (ports?.every(([first, last]) => attempt.port < first || attempt.port > last)) return false;
  const endpoint = `${attempt.to} . ${attempt.port}`;
  return endpoints === null || ruleset.sets.get(endpoints)?.elements.has(endpoint) === true;
}
