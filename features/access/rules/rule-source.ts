/**
 * Keeps the access rules in `state.json` in step with the network's rules, which an admin signs
 * with the CA key.
 */

import { ROOT_DOMAIN } from '../../../lib/core/domain-name.ts';
import { RequestError } from '../../../lib/core/errors.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { sh } from '../../../lib/core/shell.ts';
import {
  EnforcedPolicies,
  isEnforcedPolicy,
  type PolicyAuthority,
  type PolicyFormat,
  type SavedPolicy,
} from '../../../mesh/members/enforced-policies.ts';
import { RECORD_UNREADABLE } from '../../../mesh/problems.ts';
import type { FeatureContext } from '../../../workloads/context.ts';
import { RULE_UNSIGNED } from '../problems.ts';
import type { AccessState } from '../state.ts';
import {
  EVERY_TARGET,
  formatAllowRule,
  formatCanonicalRule,
  formatRuleFileLine,
  parseCanonicalRule,
  toEnforcedRule,
} from './rule.ts';

export interface RuleChange {
  /** The rule's canonical text. */
  readonly text: string;
  readonly isActive: boolean;
}

const toEnforcedText = (entry: SavedPolicy): string => formatCanonicalRule(toEnforcedRule(entry));

const listEnforced = ({ entries }: { readonly entries: readonly SavedPolicy[] }): Set<string> =>
  new Set(entries.filter(isEnforcedPolicy).map(toEnforcedText));

/** Returns the saved access rules that this host must enforce, in canonical text form. */
export const listSavedRules = ({ signedRules }: AccessState) => listEnforced(signedRules);

export class RuleSource {
  readonly #authority: PolicyAuthority;
  readonly #policies: EnforcedPolicies;

  /** @param onChange Called after the rules in `state.json` have changed. */
  constructor(
    { store, env, names }: FeatureContext<unknown, AccessState>,
    authority: PolicyAuthority,
    onChange: () => void,
  ) {
    const domain = names?.domain ?? ROOT_DOMAIN;
    this.#authority = authority;
    this.#policies = new EnforcedPolicies(store.state.signedRules, createRuleFormat(domain), {
      ...authority,
      log: env.log,
      onChange: (state) => {
        store.update({ signedRules: state });
        onChange();
      },
    });
    env.health.watch(() => this.#policies.warnings);
  }

  /** Finds the entries that a change affects. An unreadable rule is removed as it is listed. */
  #find({ text, isActive }: RuleChange): SavedPolicy[] {
    const same = this.#policies.entries.filter((entry) => entry.text === text);
    if (isActive || same.length > 0) return same;
    return [...this.#policies.unreadable].filter((entry) => toEnforcedText(entry) === text);
  }

  /** Whether the network has an active rule that this version of Weave Net cannot parse. */
  get hasUnparsableRules(): boolean {
    return this.#policies.unreadable.size > 0;
  }

  /** Processes pending changes to the access rules. Call this periodically. */
  check(): void {
    this.#policies.update();
  }

  /**
   * Returns whether a change is still needed, which it is not if the network has already made it.
   * @throws {RequestError} With code `not-admin`, or `rule-unknown` if a rule to remove has not
   *   existed since the last password rotation. A typo must not pass for a removal.
   */
  isNeeded({ text, isActive }: RuleChange): boolean {
    const { status, hasUnknownFields = false } = this.#find({ text, isActive })[0] ?? {};
    // Changing a rule requires an admin host, with one exception: a worker may discard an
    // unsigned rule that exists only in its local state.
    if (isActive || status === undefined || status === 'signed') this.#authority.assertAdmin();
    if (isActive) return status !== 'signed' || hasUnknownFields;
    if (status !== undefined) return true;
    if (this.#authority.members.policies('rule').some((policy) => policy.text === text))
      return false;
    throw new RequestError('rule-unknown', "no such rule; run 'weave allow' to list the rules");
  }

  /** Adds and removes rules in one step. Check each change with `isNeeded` first. */
  set(requested: readonly RuleChange[]): void {
    const changes = requested.flatMap((change) =>
      change.isActive ? change : this.#find(change).map(({ text }) => ({ ...change, text })),
    );
    if (this.#authority.members.isAdmin || changes.some(({ isActive }) => isActive))
      this.#policies.signChanges(changes);
    else this.#policies.discard(changes.map(({ text }) => text));
  }

  /**
   * Returns the additions and removals needed to replace the network's rules with `wanted`, which
   * is a set of rules in canonical text form.
   */
  diff(wanted: ReadonlySet<string>): RuleChange[] {
    // A wanted rule that only this host enforces is added too, so that all hosts receive it.
    const signed = new Set(
      this.#policies.entries.flatMap(({ text, status }) => (status === 'signed' ? text : [])),
    );
    const added = [...wanted.difference(signed)];
    const removed = [...listEnforced(this.#policies)].filter((text) => !wanted.has(text));
    return [
      ...added.map((text) => ({ text, isActive: true })),
      ...removed.map((text) => ({ text, isActive: false })),
    ];
  }

  /** Describes where each rule comes from. The keys are the results of `formatAllowRule`. */
  describeOrigins(): Record<string, string> {
    return Object.fromEntries(
      this.#policies.entries
        .filter(isEnforcedPolicy)
        .map((entry) => [
          formatAllowRule(toEnforcedRule(entry)),
          entry.status === 'signed'
            ? `${this.#policies.unreadable.has(entry) ? "in place of a newer version's rule, " : ''}added by ${this.#authority.nicknameOf(entry.author as PeerName)}`
            : "unsigned, but still enforced by this host; see 'weave status'",
        ]),
    );
  }
}

const createRuleFormat = (domain: string): PolicyFormat => ({
  type: 'rule',
  subjectOf: (text) => toEnforcedRule({ text }).to,
  isReadable: ({ text, hasUnknownFields }) =>
    !hasUnknownFields && parseCanonicalRule(text) !== null,
  describeUnreadable: (entry) => {
    const { to } = toEnforcedRule(entry);
    const problem =
      to === EVERY_TARGET
        ? 'a rule needs a newer version and could restrict anything, so hosts that enforce rules with this version refuse all connections from the overlay'
        : `a rule for ${to} needs a newer version; with this version, it protects ${to} but allows nothing`;
    return RECORD_UNREADABLE.create(`rules/${to}`, problem);
  },
  describeUnsigned: ({ text, status }) => {
    const rule = toEnforcedRule({ text });
    const shown = formatAllowRule(rule);
    const args = formatRuleFileLine(rule, domain).split(' ');
    const problem =
      status === 'lost'
        ? `the rule ${shown} was lost when the network password changed, and is no longer enforced`
        : `the rule ${shown} is not signed with the current network password, but this host still enforces it`;
    const restore = sh`restore it on an admin with 'weave allow ${args}'`;
    // Discarding a rule that is still enforced could open its target.
    const discard =
      status === 'lost' ? sh`, or discard it here with 'weave allow --remove ${args}'` : '';
    return RULE_UNSIGNED.create(`rules/${shown}`, problem, restore + discard);
  },
});
