/** Refuses a rule that is valid, but would not do what its author means. */
import { RequestError } from '../../../lib/core/errors.ts';
import { findClosestWord } from '../../../lib/core/find-closest-word.ts';
import { joinLabels } from '../../../lib/core/untrusted-text.ts';
import type { KnownTargets } from '../explain/known-targets.ts';
import { isTargetMatched } from '../explain/unmatched-rules.ts';
import type { RuleEvaluator } from '../names/rule-evaluator.ts';
import {
  type AllowRule,
  ANY_SOURCE_KEYWORD,
  DENY_ALL_SOURCE_KEYWORD,
  FLAT_RULE,
  formatAllowCommand,
  isDottedName,
  isFlatRule,
  isNamedEndpoint,
} from '../rules/rule.ts';

const MAX_SUGGESTIONS = 3;
const SOURCE_KEYWORDS = [ANY_SOURCE_KEYWORD, DENY_ALL_SOURCE_KEYWORD];

/**
 * Checks the names of a rule that is about to be added. A name that matches nothing is accepted if
 * it resembles nothing either, if another rule has it, or if it is written with the network's domain.
 * @param typed The source and the target as the user wrote them.
 * @throws {RequestError} With code `rule-invalid`.
 */
export function checkNewRule(
  rule: AllowRule,
  typed: Pick<AllowRule, 'from' | 'to'>,
  evaluator: RuleEvaluator,
  known: KnownTargets,
): void {
  if (isFlatRule(rule)) return;
  const refuse = (text: string): RequestError => new RequestError('rule-invalid', text);
  for (const side of ['to', 'from'] as const) {
    const name = rule[side];
    const qualified = `${name}.${known.domain.slice(0, -1)}`;
    if (!isNamedEndpoint(name) || typed[side].toLowerCase().includes(qualified)) continue;
    if (name === FLAT_RULE.from || name === FLAT_RULE.to)
      throw refuse(`${name} is valid only in '${formatAllowCommand(FLAT_RULE, '')}'`);
    if (isKnown(name, evaluator, known)) continue;
    const keyword = side === 'from' ? findClosestWord(name, SOURCE_KEYWORDS) : undefined;
    const meant = [...listSimilarNames(name, known), ...(keyword ? [keyword] : [])];
    const later = `will get this name later, write ${qualified}`;
    if (meant.length > 0) {
      const names = joinLabels(meant, MAX_SUGGESTIONS);
      throw refuse(
        `no workload or host is called ${name}, so nothing was changed. Did you mean ${names}? For a workload that ${later}`,
      );
    }
    if (side === 'to' && isDottedName(name)) {
      throw refuse(
        `${name} is not a workload or host in this network. Rules restrict incoming traffic only, so they cannot limit where a workload connects to. To protect a workload that ${later}`,
      );
    }
  }
}

const isKnown = (name: string, evaluator: RuleEvaluator, known: KnownTargets): boolean =>
  evaluator.rulesByTarget.has(name) ||
  evaluator.sources.has(name) ||
  isTargetMatched(name, evaluator, known) ||
  known.allNames().has(name) ||
  known.findLastHost(name) !== null;

/** Returns the name in each Compose project that has it, or else the closest spelling. */
function listSimilarNames(name: string, known: KnownTargets): string[] {
  const services = known.projectsOf(name).map((project) => `${name}.${project}`);
  if (services.length > 0) return services;
  const closest = findClosestWord(name, known.allNames());
  if (closest !== undefined) return [closest];
  const service = findClosestWord(name, known.serviceNames());
  return service === undefined ? [] : listSimilarNames(service, known);
}
