/**
 * Keeps the access rules in `state.json` in step with the network's rules, which an admin signs
 * with the CA key.
 */

import { toDictionary } from '../../../lib/core/dictionary.ts';
import { ROOT_DOMAIN } from '../../../lib/core/domain-name.ts';
import { RequestError } from '../../../lib/core/errors.ts';
import { OwnedFact } from '../../../lib/core/facts.ts';
import type { Follower } from '../../../lib/core/io/follower.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { sh } from '../../../lib/core/shell.ts';
import { truncateText } from '../../../lib/core/untrusted-text.ts';
import {
  EnforcedPolicies,
  isEnforcedPolicy,
  type PolicyAuthority,
  type PolicyFormat,
  type SavedPolicy,
} from '../../../mesh/members/enforced-policies.ts';
import type { PolicyChange } from '../../../mesh/members/network-membership.ts';
import { RECORD_UNREADABLE } from '../../../mesh/problems.ts';
import type { FeatureContext } from '../../../workloads/context.ts';
import { RULE_UNSIGNED } from '../problems.ts';
import type { AccessState } from '../state.ts';
import {
  EVERY_TARGET,
  formatAllowRule,
  formatCanonicalRule,
  formatRuleFileLine,
  parseAndSortRules,
  parseCanonicalRule,
  toEnforcedRule,
} from './rule.ts';
import { listEnforcedRules } from './saved-rules.ts';

const MAX_LOGGED_CHARS = 300;

export interface RuleChange {
  /** The rule's canonical text. */
  readonly text: string;
  readonly isActive: boolean;
}

const toEnforcedText = (entry: SavedPolicy): string => formatCanonicalRule(toEnforcedRule(entry));

/**
 * How far the saved rules have caught up with the network since the start: not yet, with the hosts
 * that could be reached, or with every member.
 */
export type RuleArrival = 'pending' | 'partial' | 'complete';

export class RuleSource {
  /** This changes only after the rules that have arrived are saved. */
  readonly arrival = new OwnedFact<RuleArrival>('pending');
  readonly #authority: PolicyAuthority;
  readonly #policies: EnforcedPolicies;
  readonly #follower: Follower;

  constructor(
    { store, env, names, isSynced, hasWaitedForPeers }: FeatureContext<unknown, AccessState>,
    authority: PolicyAuthority,
  ) {
    const domain = names?.domain ?? ROOT_DOMAIN;
    this.#authority = authority;
    this.#policies = new EnforcedPolicies(store.state.signedRules, createRuleFormat(domain), {
      ...authority,
      log: env.log,
      onChange: (signedRules) => {
        const [before, after] = [store.state.signedRules, signedRules].map(listEnforcedRules) as [
          Set<string>,
          Set<string>,
        ];
        store.update({ signedRules });
        const [added, removed] = [after.difference(before), before.difference(after)].map(describe);
        if (added || removed) env.log.info('allow rules changed', { added, removed });
      },
    });
    this.#follower = env.scheduler.follow('the saved access rules', () => {
      this.#policies.update();
      this.arrival.value = isSynced() ? 'complete' : hasWaitedForPeers() ? 'partial' : 'pending';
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

  /**
   * Returns whether a change is still needed, which it is not if the network has already made it.
   * @throws {RequestError} With code `not-admin`, or `rule-unknown` if a rule to remove has not
   *   existed since the last password rotation. A typo must not pass for a removal.
   */
  isNeeded({ text, isActive }: RuleChange): boolean {
    this.#follower.catchUp();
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

  /** Returns the entries that an admin must sign for changes of readable rules. */
  toPolicies(changes: readonly RuleChange[]): PolicyChange[] {
    return changes.map((change) => {
      const savedVersion = this.#find(change)[0]?.version;
      return { ...change, type: 'rule', savedVersion };
    });
  }

  /**
   * Returns the additions and removals needed to replace the network's rules with `wanted`, which
   * is a set of rules in canonical text form.
   */
  diff(wanted: ReadonlySet<string>): RuleChange[] {
    this.#follower.catchUp();
    // A wanted rule that only this host enforces is added too, so that all hosts receive it.
    const signed = new Set(
      this.#policies.entries.flatMap(({ text, status }) => (status === 'signed' ? text : [])),
    );
    const added = [...wanted.difference(signed)];
    const removed = [...listEnforcedRules(this.#policies)].filter((text) => !wanted.has(text));
    return [
      ...added.map((text) => ({ text, isActive: true })),
      ...removed.map((text) => ({ text, isActive: false })),
    ];
  }

  /** Describes where each rule comes from. The keys are the results of `formatAllowRule`. */
  describeOrigins(): Record<string, string> {
    return toDictionary(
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

const describe = (texts: ReadonlySet<string>): string =>
  truncateText(parseAndSortRules(texts).map(formatAllowRule).join(', '), MAX_LOGGED_CHARS);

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
