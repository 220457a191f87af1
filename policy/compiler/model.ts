/**
 * Evaluates a new connection against a ruleset in the same way as the kernel. It is used for tests
 * and explanations.
 */
import { cidrContains, type Ip, ipFamily } from '../../core/ip.js';
import type { Protocol } from './objects.js';
import type { Direction, Rule, Ruleset } from './ruleset.js';

export interface ConnectionAttempt {
  /** The source address, which must be in the same IP family as `to`. */
  readonly from: Ip;
  readonly to: Ip;
  readonly protocol: Protocol;
  readonly port: number;
}

/** Reports whether the rules for one direction allow the first packet of a connection. */
export function isConnectionAllowed(
  ruleset: Ruleset,
  direction: Direction,
  attempt: ConnectionAttempt,
): boolean {
  const subject = direction === 'ingress' ? attempt.to : attempt.from;
  const group = ruleset.chains.get(ruleset[direction].get(subject) ?? '');
  if (group?.kind !== 'group') return true;
  return group.policies.some((name) => {
    const chain = ruleset.chains.get(name);
    return (
      chain?.kind === 'policy' &&
      chain.rules.some((rule) => ruleMatches(ruleset, rule, direction, attempt))
    );
  });
}

/** Reports whether a single rule matches a connection. */
export function ruleMatches(
  ruleset: Ruleset,
  rule: Rule,
  direction: Direction,
  attempt: ConnectionAttempt,
): boolean {
  const other = direction === 'ingress' ? attempt.from : attempt.to;
  const { peer, ports, endpoints } = rule;
  if (rule.family !== null && rule.family !== ipFamily(other)) return false;
  if (peer?.kind === 'set' && !ruleset.sets.get(peer.set)?.elements.has(other)) return false;
  if (peer?.kind === 'block') {
    if (!cidrContains(peer.cidr, other)) return false;
    if (peer.except.some((except) => cidrContains(except, other))) return false;
    if (ruleset.sets.get(peer.exceptNodes ?? '')?.elements.has(other)) return false;
  }
  if (rule.protocol !== null && rule.protocol !== attempt.protocol) return false;
  if (ports?.every(([first, last]) => attempt.port < first || attempt.port > last)) return false;
  const endpoint = `${attempt.to} . ${attempt.port}`;
  return endpoints === null || ruleset.sets.get(endpoints)?.elements.has(endpoint) === true;
}
