/** The kinds of problems that the access rules of this host can have. */
import { defineWarning } from '../../lib/core/problem.ts';

export const RULE_UNSIGNED = defineWarning('rule-unsigned', {
  meaning: 'A rule no longer has a valid admin signature, so other hosts may not enforce it.',
  advice: "restore the rule on an admin with 'weave allow'",
});

export const RULE_NAME_KEPT = defineWarning('rule-name-kept', {
  meaning: 'The rules for a name still protect a target that no longer has that name in DNS.',
  advice: "to give the target that name again, run 'weave dns-add' on its host",
});

export const RULE_NAME_IGNORED = defineWarning('rule-name-ignored', {
  meaning: 'The rules for a name do not apply to an address that has it, which would widen access.',
  advice: "if you intended that name, confirm it with 'weave dns-add' on the address's host",
});

export const GRANT_MISSING = defineWarning('grant-missing', {
  meaning: 'A worker uses a name, a Docker network or an address without a grant, and is refused.',
  advice: "if you put it there, run 'weave grant HOST NAME' on an admin; otherwise remove the host",
});
