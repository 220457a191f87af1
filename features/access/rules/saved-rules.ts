/** Reads the rules in `state.json`, which are what this host enforces. */

import { isEnforcedPolicy, type SavedPolicies } from '../../../mesh/members/enforced-policies.ts';
import {
  type AllowRule,
  FLAT_RULE,
  formatCanonicalRule,
  isFlatRule,
  listRuleNames,
  parseAndSortRules,
  toEnforcedRule,
} from './rule.ts';

export interface SavedRules {
  /** The rules that restrict a target, sorted. */
  readonly restricting: readonly AllowRule[];
  /** Whether `FLAT_RULE` is saved. It has no part in the tables. */
  readonly isFlat: boolean;
  /** All rules, as they are listed and exported. */
  readonly all: readonly AllowRule[];
  /** The DNS names in the rules, without the domain. */
  readonly names: readonly string[];
  readonly sourceNames: readonly string[];
}

/** Returns the rules that this host must enforce, in canonical text form. */
export const listEnforcedRules = ({ entries }: { entries: Readonly<SavedPolicies['entries']> }) =>
  new Set(
    entries.filter(isEnforcedPolicy).map((each) => formatCanonicalRule(toEnforcedRule(each))),
  );

export function parseSavedRules(saved: SavedPolicies): SavedRules {
  const parsed = parseAndSortRules(listEnforcedRules(saved));
  const restricting = parsed.filter((rule) => !isFlatRule(rule));
  const isFlat = parsed.length > restricting.length;
  return {
    restricting,
    isFlat,
    all: isFlat ? [FLAT_RULE, ...restricting] : restricting,
    names: listRuleNames(restricting),
    sourceNames: listRuleNames(restricting, ['from']),
  };
}
