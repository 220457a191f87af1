/** Renders the policy rules as the reconciler does, for tests that have none. */
import { buildPolicyTables } from '../../../features/kubernetes/network-policy/compiler/render-ruleset.ts';
import type { Ruleset } from '../../../features/kubernetes/network-policy/compiler/ruleset.ts';
import {
  renderTableDiffScript,
  renderTablesScript,
} from '../../../host/firewall/nft-table-spec.ts';
import { memoise } from '../../../lib/core/caches.ts';

const tablesOf = memoise(buildPolicyTables);

export const renderRuleset = (ruleset: Ruleset): string => renderTablesScript(tablesOf(ruleset));

/** Returns an empty string if nothing has changed. */
export const renderRulesetChange = (before: Ruleset, after: Ruleset): string =>
  renderTableDiffScript(tablesOf(before), tablesOf(after));
