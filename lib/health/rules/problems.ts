/** The kinds of problems with access rules that follow from the report, or from a probe. */
import { defineFault, defineWarning } from '../../core/problem.js';

export const RULES_NOT_ENFORCED = defineWarning('rules-not-enforced', {
  meaning: 'A host does not fully enforce the access rules.',
  advice: 'keep protected workloads on other hosts until the stated cause is removed',
});

export const RULE_UNMATCHED = defineWarning('rule-unmatched', {
  meaning: 'A rule protects nothing, because its target has never been seen or is not trusted.',
  advice:
    "check the target's spelling against 'weave ps'; if it is right, the rule applies as soon as the target starts",
});

export const RULE_ACROSS_SUBNETS = defineWarning('rule-across-subnets', {
  meaning: 'A rule allows nothing, because its source and target share no subnet.',
  advice: 'put both in one subnet; with Docker, connect both containers to the same network',
});

export const RULE_BYPASSED = defineFault('rule-bypassed', {
  meaning: 'A probe reached a target although no rule allows it.',
  advice:
    "look for errors in 'weave status', and for tables of other programs in 'nft list ruleset'",
});
