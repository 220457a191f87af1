/**
 * Finds the access rules whose source or target currently matches nothing. An unmatched target is
 * often a typo, which leaves the intended workload unprotected, or an attempt to write an egress
 * rule.
 */
import type { UnmatchedRule } from '../../lib/api/allow-and-route-endpoints.js';
import { RequestError } from '../../lib/core/errors.js';
import { type Cidr, cidrsOverlap } from '../../lib/core/ip.js';
import { type AllowRule, formatAllowRule, formatRuleArguments, isNamedEndpoint } from './rule.js';
import { isDnsNameChosenByVm, type RuleEvaluator } from './rule-evaluator.js';
import { isDottedName } from './rule-file.js';
import type { RuleNameTracker } from './rule-name-tracker.js';

/**
 * The names and networks that a rule's target can match, in addition to DNS records. These lists
 * can be long in a large network, so they are computed lazily.
 */
export interface KnownTargets {
  /**
   * Returns the names that are known to refer to something: the name of every host in the network,
   * and every rule target that matches this host or one of its workloads or VMs.
   */
  readonly names: () => ReadonlySet<string>;
  /** Returns the overlay's subnets, the advertised LANs and the addresses that have a DNS name. */
  readonly networks: () => readonly Cidr[];
  /** Returns advice for a rule whose `missing` names exist within a Compose project, or null. */
  readonly adviseProjectRules: (
    rule: AllowRule,
    missing: readonly string[],
    existing: readonly AllowRule[],
  ) => string | null;
}

export function isTargetMatched(to: string, evaluator: RuleEvaluator, known: KnownTargets) {
  if (isNamedEndpoint(to) && evaluator.targetEntriesOf(to).length > 0) return true;
  if (known.names().has(to)) return true;
  return evaluator
    .networksOf(to)
    .some((target) => known.networks().some((network) => cidrsOverlap(network, target)));
}

export function findUnmatchedRules(
  evaluator: RuleEvaluator,
  known: KnownTargets,
  tracker: Pick<RuleNameTracker, 'explainUntrustedTarget'>,
): UnmatchedRule[] {
  const unmatched = new Set(
    evaluator.targets.filter((to) => !isTargetMatched(to, evaluator, known)),
  );
  return evaluator.rules.flatMap((rule): UnmatchedRule[] => {
    const { from, to } = rule;
    const Arguments = formatRuleArguments(rule).replaceAll("'", '');
    const names = { Rule: formatAllowRule(rule), Arguments };
    const isSourceMissing = isNamedEndpoint(from) && evaluator.entriesOf(from).length === 0;
    const missing = [isSourceMissing ? from : [], unmatched.has(to) ? to : []].flat();
    const Fix =
      missing.length === 0 ? null : known.adviseProjectRules(rule, missing, evaluator.rules);
    const advice = Fix === null ? {} : { Fix };
    if (unmatched.has(to)) {
      const untrusted = isNamedEndpoint(to) ? tracker.explainUntrustedTarget(to, evaluator) : null;
      if (untrusted !== null)
        return [{ ...names, Side: 'target', Endpoint: to, Cause: 'untrusted', ...untrusted }];
      const Reason = isNamedEndpoint(to)
        ? `no workload or host is called ${to}`
        : `${to} is outside the overlay and its routes`;
      return [{ ...names, Side: 'target', Endpoint: to, Cause: 'missing', Reason, ...advice }];
    }
    if (!isNamedEndpoint(from) || evaluator.trustedAddresses(from).size > 0) return [];
    const Reason = explainUnmatchedSource(from, evaluator);
    const Cause = isSourceMissing ? 'missing' : 'untrusted';
    return [{ ...names, Side: 'source', Endpoint: from, Cause, Reason, ...advice }];
  });
}

function explainUnmatchedSource(name: string, evaluator: RuleEvaluator): string {
  const entries = evaluator.entriesOf(name);
  if (entries.length === 0) return `no workload or host is called ${name}`;
  return entries.every(isDnsNameChosenByVm)
    ? `${name} is a hostname supplied by a VM, so it is not trusted as the source of a rule`
    : `the name ${name} has moved to a new owner, which an operator has not confirmed`;
}

/**
 * Refuses a target such as `api.example.com`, which looks like the destination of an egress rule.
 * @param typedTarget The target as the user wrote it. A name in the network's domain is accepted.
 * @param isKnown Returns whether a target already has a rule or matches something.
 * @throws {RequestError} With code `rule-invalid`.
 */
export function assertTargetInOverlay(
  { to }: AllowRule,
  typedTarget: string,
  domain: string,
  isKnown: (to: string) => boolean,
): void {
  const qualified = `${to}.${domain.slice(0, -1)}`;
  if (!isDottedName(to) || typedTarget.toLowerCase().includes(qualified) || isKnown(to)) return;
  throw new RequestError(
    'rule-invalid',
    `${to} is not a workload or host in this network. Rules restrict incoming traffic only, so they cannot limit where a workload connects to. To protect a workload that will get this name later, write ${qualified}`,
  );
}
