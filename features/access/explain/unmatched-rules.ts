/**
 * Finds the access rules whose source or target currently matches nothing, and explains why. A
 * target that has never been seen is often a typo, which leaves the intended workload unprotected,
 * or an attempt to write an egress rule. A stopped or unreachable target still needs its rule.
 */

import type { UnmatchedRule } from '../../../lib/api/allow-and-route-endpoints.ts';
import { cidrsOverlap } from '../../../lib/core/ip.ts';
import { sh } from '../../../lib/core/shell.ts';
import { joinLabels } from '../../../lib/core/untrusted-text.ts';
import { isDnsNameChosenByVm } from '../names/name-meaning.ts';
import type { RuleEvaluator } from '../names/rule-evaluator.ts';
import { formatDnsCommand, toStaticRecord } from '../names/target-record-trust.ts';
import {
  type AllowRule,
  EVERY_TARGET,
  formatAllowRule,
  formatCanonicalRule,
  formatRuleFileLine,
  isNamedEndpoint,
} from '../rules/rule.ts';
import type { KnownTargets } from './known-targets.ts';

const MAX_NAMED_HOSTS = 3;
const MAX_SUGGESTED_RULES = 3;

export function isTargetMatched(to: string, evaluator: RuleEvaluator, known: KnownTargets) {
  const { isPublished, networks } = evaluator.target(to);
  if (isPublished || to === EVERY_TARGET || known.names().has(to)) return true;
  return networks.some((target) =>
    known.networks().some((network) => cidrsOverlap(network, target)),
  );
}

type Explanation = Pick<UnmatchedRule, 'cause' | 'reason' | 'fix'>;

/** Lists each rule that matches nothing once. If both ends are unmatched, the target counts. */
export const findUnmatchedRules = (
  evaluator: RuleEvaluator,
  known: KnownTargets,
): UnmatchedRule[] =>
  evaluator.rules.flatMap((rule) => findUnmatchedEnds(rule, evaluator, known).slice(-1));

/** Explains the ends of a rule that match nothing, starting with its source. */
export function findUnmatchedEnds(
  rule: AllowRule,
  evaluator: RuleEvaluator,
  known: KnownTargets,
): UnmatchedRule[] {
  const { from, to } = rule;
  const text = formatAllowRule(rule);
  const ends: UnmatchedRule[] = [];
  if (isNamedEndpoint(from) && evaluator.source(from).addresses.size === 0) {
    const explanation = explain(from, explainUntrustedSource(from, evaluator), known);
    ends.push({ rule: text, side: 'source', endpoint: from, ...explanation });
  }
  if (!isTargetMatched(to, evaluator, known)) {
    const untrusted = isNamedEndpoint(to)
      ? (explainUntrustedTarget(to, evaluator) ?? explainUnnamedNamespace(to, known))
      : null;
    ends.push({ rule: text, side: 'target', endpoint: to, ...explain(to, untrusted, known) });
  }
  const unseen = ends.flatMap(({ cause, endpoint }) => (cause === 'unseen' ? endpoint : []));
  const fix = unseen.length === 0 ? null : adviseProjectRules(rule, unseen, evaluator.rules, known);
  return ends.map((end) => (end.cause === 'unseen' && fix !== null ? { ...end, fix } : end));
}

/** @param untrusted Why a name that is in DNS is ignored, or null if it is not in DNS. */
function explain(
  endpoint: string,
  untrusted: Omit<Explanation, 'cause'> | null,
  known: KnownTargets,
): Explanation {
  const host = known.findLastHost(endpoint);
  // Never advise adopting an untrusted record while the name's real owner is absent.
  if (host?.isAbsent) {
    const subject =
      host.name === endpoint ? endpoint : `${endpoint} was last seen on ${host.name}, which`;
    return { cause: 'unreachable', reason: `${subject} is unreachable` };
  }
  const ungranted = known.explainMissingGrant(endpoint);
  if (ungranted !== null) return { cause: 'untrusted', ...ungranted };
  if (untrusted !== null) return { cause: 'untrusted', ...untrusted };
  if (host !== null) return { cause: 'stopped', reason: `${endpoint} has stopped on ${host.name}` };
  const absent = joinLabels([...known.absentHosts().keys()].sort(), MAX_NAMED_HOSTS);
  const reason = isNamedEndpoint(endpoint)
    ? `a workload or host called ${endpoint} has never been seen`
    : `${endpoint} is outside the overlay and its routes`;
  return {
    cause: 'unseen',
    reason: absent ? `${reason} (${absent} could not be checked)` : reason,
  };
}

/** After a reboot, it is easy to attach a namespace again and forget `--name`. */
function explainUnnamedNamespace(name: string, known: KnownTargets) {
  if (!known.isLocalNamespace(name)) return null;
  return {
    reason: `the namespace ${name} is attached on this host, but does not have that DNS name`,
    fix: sh`if the rule is meant for it, run 'weave attach --name ${name} ${name}'`,
  };
}

/** Explains why a target that matches nothing still resolves in DNS, or returns null. */
function explainUntrustedTarget(target: string, evaluator: RuleEvaluator) {
  const untrusted = evaluator.findUntrustedRecord(target);
  if (untrusted === null) return null;
  const { entry, address } = untrusted;
  const { domain, nicknameOf } = evaluator.facts;
  const record = toStaticRecord(entry, domain);
  return {
    reason: `${nicknameOf(entry.origin)} published the name ${record.name}, but may not name ${address}`,
    fix: `if that name is legitimate, run '${formatDnsCommand('add', record, domain)}' on an admin, or on the host or approved gateway of ${address}`,
  };
}

function explainUntrustedSource(name: string, evaluator: RuleEvaluator): { reason: string } | null {
  const { entries } = evaluator.source(name);
  if (entries.length === 0) return null;
  const reason = entries.every(isDnsNameChosenByVm)
    ? `${name} is a hostname supplied by a VM, so it is not trusted as the source of a rule`
    : `the name ${name} has moved to a new owner, which an operator has not confirmed`;
  return { reason };
}

/**
 * Recognises a rule that names a Compose service without its project, such as `db` for `db.shop`.
 * Such a rule matches nothing, so it leaves the service open or its client locked out.
 * Returns advice with the rules that the user may have meant, or null if there is none to add.
 * @param missing The rule's source, its target or both, if they match nothing.
 * @param existing The rules that are already in force.
 */
function adviseProjectRules(
  rule: AllowRule,
  missing: readonly string[],
  existing: readonly AllowRule[],
  known: KnownTargets,
): string | null {
  const projectsOf = (name: string): string[] =>
    missing.includes(name) ? known.projectsOf(name) : [];
  const candidates = [projectsOf(rule.to), projectsOf(rule.from)].find(({ length }) => length > 0);
  if (candidates === undefined) return null;
  // If a project has both ends of the rule, then that project is meant.
  const hasBothEnds = (project: string): boolean =>
    [rule.from, rule.to].every(
      (name) => name.endsWith(`.${project}`) || projectsOf(name).includes(project),
    );
  const qualify = (name: string, preferred: string): string => {
    const projects = projectsOf(name);
    if (projects.includes(preferred)) return `${name}.${preferred}`;
    return projects.length === 1 ? `${name}.${projects[0]}` : name;
  };
  const present = new Set(existing.map(formatCanonicalRule));
  const commands = (candidates.some(hasBothEnds) ? candidates.filter(hasBothEnds) : candidates)
    .map((project) => ({
      ...rule,
      from: qualify(rule.from, project),
      to: qualify(rule.to, project),
    }))
    .filter((meant) => !present.has(formatCanonicalRule(meant)))
    .slice(0, MAX_SUGGESTED_RULES)
    .map((meant) => sh`'weave allow ${formatRuleFileLine(meant, known.domain).split(' ')}'`);
  if (commands.length === 0) return null;
  return `a Compose service is named with its project, so use ${commands.join(' or ')} instead, and then delete this rule`;
}
