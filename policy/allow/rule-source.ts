/**
 * Synchronises the access rules in `state.json` with the other hosts. In a network with a password,
 * an admin signs each rule with the CA key. In a network without a password, rules are unsigned and
 * any host may change them. When a password is set or removed, the saved rules are converted to the
 * other form, so that they keep being enforced.
 */

import type { NetworkEvent } from '../../api/overview.js';
import type { Env } from '../../core/env.js';
import { RequestError } from '../../core/errors.js';
import type { PeerName } from '../../core/peer-name.js';
import { createWarning } from '../../core/problem.js';
import type { StoredState } from '../../core/stored-state.js';
import {
  EnforcedPolicies,
  isEnforcedPolicy,
  type PolicyAuthority,
  type PolicyFormat,
  type SavedPolicy,
} from '../../mesh/members/enforced-policies.js';
import type { Mesh } from '../../mesh/mesh.js';
import {
  type AllowRule,
  formatAllowRule,
  formatRuleArguments,
  parseCanonicalRule,
} from './rule.js';
import { RuleEventTracker } from './rule-events.js';
import { AllowRuleReplicator } from './shared-rules.js';
import type { AllowRulesState } from './state.js';

export interface RuleChange {
  /** The rule's canonical text. */
  readonly text: string;
  readonly isActive: boolean;
}

export interface RuleSource {
  /** Whether the network has an active rule that this version of Weave Net cannot parse. */
  readonly hasUnparsableRules: boolean;
  /** Processes pending changes to the access rules. Call this periodically. */
  check(): void;
  /** @throws {RequestError} With code `rule-unknown` or `not-admin`. */
  assertAllowed(change: RuleChange): void;
  /** Adds and removes rules in one step. Check each change with `assertAllowed` first. */
  set(changes: readonly RuleChange[]): void;
  /**
   * Returns the additions and removals needed to replace the network's rules with `wanted`, which
   * is a set of rules in canonical text form.
   */
  diff(wanted: ReadonlySet<string>): RuleChange[];
  /**
   * Returns the rule change events since the last call. In a network with a password, the list is
   * always empty, because router/peers/member-monitor.ts generates the events.
   */
  takeEvents(): readonly NetworkEvent[];
  /** Describes where each rule comes from. The keys are the results of `formatAllowRule`. */
  describeOrigins(): Record<string, string>;
}

export interface RuleSourceDeps {
  readonly mesh: Pick<Mesh, 'records' | 'topology'>;
  readonly authority: PolicyAuthority | null;
  readonly store: Pick<StoredState<AllowRulesState>, 'state' | 'update'>;
  readonly env: Pick<Env, 'clock' | 'health' | 'log'>;
  /** Called after the rules in `store` have changed. */
  readonly onChange: () => void;
}

/** Returns the saved access rules that this host must enforce, in canonical text form. */
export const listSavedRules = ({ rules, signedRules }: AllowRulesState): Set<string> =>
  new Set(
    [...rules.filter((one) => one.isActive), ...signedRules.entries.filter(isEnforcedPolicy)].map(
      ({ text }) => text,
    ),
  );

export const createRuleSource = (deps: RuleSourceDeps): RuleSource =>
  deps.authority === null ? createUnsignedSource(deps) : createSignedSource(deps, deps.authority);

function createUnsignedSource({ mesh, store, env, onChange }: RuleSourceDeps): RuleSource {
  const { records: recordStore, topology } = mesh;
  const self = topology.self.name;
  const { rules, signedRules } = store.state;
  if (signedRules.entries.length > 0) {
    const converted = signedRules.entries
      .filter(isEnforcedPolicy)
      .map(({ text }) => ({ text, version: 0, isActive: true }));
    store.update({ rules: [...rules, ...converted], signedRules: { caKey: null, entries: [] } });
  }
  const replicator = new AllowRuleReplicator(store.state.rules, {
    self,
    recordStore,
    rank: () =>
      [...topology.peers.keys()].filter((one) => one < self && recordStore.isOrigin(one)).length,
    wallMs: () => env.clock.wallMs(),
    onChange: (records) => {
      store.update({ rules: [...records] });
      onChange();
    },
  });
  const events = new RuleEventTracker(store.state.rules, {
    self,
    nicknameOf: (name) => topology.peers.get(name)?.nickname ?? '',
    wallMs: () => env.clock.wallMs(),
  });
  return {
    get hasUnparsableRules() {
      return replicator.hasUnparsableRules;
    },
    check: () => replicator.check(env.clock.nowMs()),
    assertAllowed: ({ text, isActive }) => {
      if (!isActive && !listSavedRules(store.state).has(text)) throw unknownRuleError();
    },
    set: (changes) => replicator.set(changes),
    diff: (wanted) => diffRules(wanted, listSavedRules(store.state), listSavedRules(store.state)),
    takeEvents: () => events.update(store.state.rules),
    describeOrigins: () => ({}),
  };
}

function createSignedSource(deps: RuleSourceDeps, authority: PolicyAuthority): RuleSource {
  const { store, env, onChange } = deps;
  const { members } = authority;
  const { rules, signedRules } = store.state;
  if (rules.length > 0) {
    const converted = rules
      .filter(({ isActive }) => isActive)
      .map(({ text }): SavedPolicy => ({ text, author: null, version: 0, status: 'pending' }));
    const entries = [...signedRules.entries, ...converted];
    store.update({ rules: [], signedRules: { ...signedRules, entries } });
  }
  const policies = new EnforcedPolicies(store.state.signedRules, RULE_FORMAT, {
    ...authority,
    log: env.log,
    onChange: (state) => {
      store.update({ signedRules: state });
      onChange();
    },
  });
  const find = (text: string) => policies.entries.find((one) => one.text === text);
  return {
    get hasUnparsableRules() {
      return policies.hasIgnoredEntries;
    },
    check: () => {
      policies.update();
      env.health.set('unsigned rules', policies.warnings);
    },
    assertAllowed: ({ text, isActive }) => {
      const status = find(text)?.status;
      // Changing a rule requires an admin host, with one exception: a worker may discard an
      // unsigned rule that exists only in its local state.
      if (isActive || status === undefined || status === 'signed') authority.assertAdmin();
      if (!isActive && status === undefined) throw unknownRuleError();
    },
    set: (changes) => {
      if (members.isAdmin || changes.some(({ isActive }) => isActive))
        policies.signChanges(changes);
      else policies.discard(changes.map(({ text }) => text));
    },
    diff: (wanted) => {
      const signed = policies.entries.filter(({ status }) => status === 'signed');
      return diffRules(
        wanted,
        new Set(signed.map(({ text }) => text)),
        listSavedRules(store.state),
      );
    },
    takeEvents: () => [],
    describeOrigins: () =>
      Object.fromEntries(
        policies.entries
          .filter(isEnforcedPolicy)
          .map(({ text, status, author }) => [
            formatAllowRule(parseCanonicalRule(text) as AllowRule),
            status === 'signed'
              ? `added by ${authority.nicknameOf(author as PeerName)}`
              : "unsigned, but still enforced by this host; see 'weave status'",
          ]),
      ),
  };
}

/**
 * Returns the rules to add and remove in order to arrive at the `wanted` set.
 * @param shared The rules that all hosts know. A wanted rule that is missing from this set is
 *   added, even if this host already enforces it.
 * @param enforced The rules that this host enforces.
 */
const diffRules = (
  wanted: ReadonlySet<string>,
  shared: ReadonlySet<string>,
  enforced: ReadonlySet<string>,
): RuleChange[] => [
  ...[...wanted].flatMap((text) => (shared.has(text) ? [] : { text, isActive: true })),
  ...[...enforced].flatMap((text) => (wanted.has(text) ? [] : { text, isActive: false })),
];

const RULE_FORMAT: PolicyFormat = {
  type: 'rule',
  subjectOf: (text) => parseCanonicalRule(text)?.to ?? null,
  describeUnsigned: ({ text, status }) => {
    const rule = parseCanonicalRule(text) as AllowRule;
    const [shown, args] = [formatAllowRule(rule), formatRuleArguments(rule)];
    const problem =
      status === 'lost'
        ? `the rule ${shown} was lost when the network password changed, and is no longer enforced`
        : `the rule ${shown} is not signed with the current network password, but this host still enforces it`;
    return createWarning(
      'rule-unsigned',
      `rules/${shown}`,
      problem,
      `restore it on an admin with 'weave allow ${args}', or discard it here with 'weave allow --remove ${args}'`,
    );
  },
};

const unknownRuleError = (): RequestError =>
  new RequestError('rule-unknown', "no such rule; run 'weave allow' to list the rules");
