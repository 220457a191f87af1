/** Changes and exports the access rules for `weave allow`, and predicts the effect of a change. */

import type {
  AllowRuleChangeEffect,
  AllowRuleChangeReply,
  AllowRuleChangeRequest,
  RuleFileReply,
  RuleFileRequest,
} from '../../lib/api/allow-and-route-endpoints.js';
import { RequestError } from '../../lib/core/errors.js';
import { type Ip, parseCidr } from '../../lib/core/ip.js';
import type { StoredState } from '../../lib/core/stored-state.js';
import { listIncomingTcpConnections } from './incoming-tcp-connections.js';
import { createKnownTargets, type KnownTargetsDeps, listHostEntries } from './known-targets.js';
import {
  type AllowRule,
  DENY_ALL_SOURCE_KEYWORD,
  EVERY_TARGET,
  formatAllowRule,
  formatCanonicalRule,
  MAX_RULES,
  parseAndSortRules,
  parseRule,
} from './rule.js';
import { getLocalHostIdentityForRules, type LocalIdentitySources } from './rule-enforcer.js';
import type { AllowRuleIdentity, RuleEvaluator } from './rule-evaluator.js';
import type { RuleFaultExchange } from './rule-fault-exchange.js';
import { createRuleFault } from './rule-faults.js';
import { formatRuleFile, formatRuleFileLine, parseRuleFile } from './rule-file.js';
import type { RuleChange, RuleSource } from './rule-source.js';
import type { AllowRulesState } from './state.js';
import {
  assertTargetInOverlay,
  findUnmatchedEnds,
  findUnmatchedRules,
  isTargetMatched,
} from './unmatched-rules.js';

export interface RuleCommandsDeps extends KnownTargetsDeps {
  readonly store: Pick<StoredState<AllowRulesState>, 'flush' | 'saveError'>;
  readonly source: RuleSource;
  readonly faults: Pick<RuleFaultExchange, 'update'>;
  readonly identities: LocalIdentitySources;
}

export class RuleCommands {
  readonly #deps: RuleCommandsDeps;

  constructor(deps: RuleCommandsDeps) {
    this.#deps = deps;
  }

  /**
   * Adds or removes a rule, and reports the effect. A dry run only reports the effect.
   * @throws {RequestError} If the rule is invalid, this host is a worker, or the change cannot be
   *   saved.
   */
  async change({
    from,
    to,
    action,
    isDryRun = false,
  }: AllowRuleChangeRequest): Promise<AllowRuleChangeReply> {
    const { identities, source } = this.#deps;
    source.check();
    const rule =
      action === 'add' ? this.#createRuleParser()(from, to) : this.#parseRuleToRemove(from, to);
    const change = { text: formatCanonicalRule(rule), isActive: action === 'add' };
    const others = this.#deps.enforcement.rules.filter(
      (other) => formatAllowRule(other) !== formatAllowRule(rule),
    );
    if (source.isNeeded(change) && change.isActive && others.length >= MAX_RULES) {
      const text = `the limit of ${MAX_RULES} rules has been reached; give several workloads the same DNS name, and write one rule for that name`;
      throw new RequestError('too-many-rules', text, 409);
    }
    const effect = await this.#predictEffect(change.isActive ? [...others, rule] : others);
    // Decide again, because a concurrent request may have made the change during the prediction.
    const changes = source.isNeeded(change) ? [change] : [];
    if (!isDryRun) await this.#commit(changes);
    const evaluator = this.#createEvaluator();
    const known = createKnownTargets(this.#deps, identities);
    return {
      ...effect,
      ...this.#describeChanges(changes),
      target: rule.to,
      rules: this.#deps.enforcement.rules.filter(({ to }) => to === rule.to).map(formatAllowRule),
      unmatched: findUnmatchedEnds(rule, evaluator, known, this.#deps.enforcement.names),
    };
  }

  /**
   * Compares the rules with a rule file. In `apply` mode, makes them equal to it in one change.
   * @throws {RequestError} If the file is invalid, or for the same reasons as `change`.
   */
  async applyFile({ text, mode }: RuleFileRequest): Promise<RuleFileReply> {
    const { identities, source, authority } = this.#deps;
    source.check();
    this.#assertAllRulesParsed();
    const rules = parseRuleFile(text, this.#createRuleParser());
    if (mode !== 'check') authority.assertAdmin();
    const effect = await this.#predictEffect(rules);
    const changes = source.diff(new Set(rules.map(formatCanonicalRule)));
    const targets = new Set(rules.map(({ to }) => to));
    const opened = new Set(
      this.#deps.enforcement.rules.flatMap(({ to }) => (targets.has(to) ? [] : to)),
    );
    if (mode === 'apply') await this.#commit(changes);
    return {
      ...effect,
      ...this.#describeChanges(changes),
      opened: [...opened],
      count: rules.length,
      unmatched: findUnmatchedRules(
        this.#createEvaluator(rules),
        createKnownTargets(this.#deps, identities),
        this.#deps.enforcement.names,
      ),
    };
  }

  /**
   * Returns the rules as a rule file.
   * @throws {RequestError} If the file would be incomplete.
   */
  exportFile(): string {
    this.#assertAllRulesParsed();
    return formatRuleFile(this.#deps.enforcement.rules, this.#deps.identities.names.domain);
  }

  #describeChanges(changes: readonly RuleChange[]): Pick<RuleFileReply, 'added' | 'removed'> {
    const linesOf = (isActive: boolean): string[] =>
      parseAndSortRules(
        changes.flatMap((change) => (change.isActive === isActive ? change.text : [])),
      ).map((rule) => formatRuleFileLine(rule, this.#deps.identities.names.domain));
    return { added: linesOf(true), removed: linesOf(false) };
  }

  #assertAllRulesParsed(): void {
    if (!this.#deps.source.hasUnparsableRules) return;
    throw new RequestError('rules-too-new', createRuleFault('version').text, 409);
  }

  /** Also accepts `nobody any`, which stands for unreadable rules and cannot be added. */
  #parseRuleToRemove(from: string, to: string): AllowRule {
    if (from === DENY_ALL_SOURCE_KEYWORD && to === EVERY_TARGET) return { from, to, ports: null };
    return parseRule(from, to, this.#deps.identities.names.domain);
  }

  /** Returns a function that parses the rules to be added, and refuses external targets. */
  #createRuleParser(): (from: string, to: string) => AllowRule {
    const { identities } = this.#deps;
    const { domain } = identities.names;
    const evaluator = this.#createEvaluator();
    const known = createKnownTargets(this.#deps, identities);
    const isKnown = (to: string): boolean =>
      evaluator.targets.includes(to) ||
      isTargetMatched(to, evaluator, known) ||
      known.findLastHost(to) !== null;
    return (from, to) => {
      const rule = parseRule(from, to, domain);
      assertTargetInOverlay(rule, to, domain, isKnown);
      return rule;
    };
  }

  /**
   * Applies changes, and waits until the rules are saved and in the kernel. Without changes, this
   * completes an earlier call that failed.
   */
  async #commit(changes: readonly RuleChange[]): Promise<void> {
    const { store, source, authority, enforcement, faults } = this.#deps;
    if (changes.length > 0) source.set(changes);
    await Promise.all([enforcement.settle(), store.flush(), authority.flush()]);
    await enforcement.check();
    faults.update();
    if (store.saveError === null) return;
    const text = `the rule change is in effect, but could not be saved (${store.saveError}); it may be lost when this router restarts`;
    throw new RequestError('rules-unsaved', text, 503);
  }

  /**
   * Predicts the impact of a rule change, so that the user can be warned. `deniedConnections` lists
   * the open TCP connections to this host and its workloads that the change would block.
   * `restrictedHosts` lists the hosts that would accept less traffic than before.
   */
  async #predictEffect(rules: readonly AllowRule[]): Promise<AllowRuleChangeEffect> {
    const { host, hostDeps, identities, authority } = this.#deps;
    const before = this.#createEvaluator();
    const after = this.#createEvaluator(rules);
    const kept = new Set(rules.map(formatCanonicalRule));
    const removed = before.rules.filter((rule) => !kept.has(formatCanonicalRule(rule)));
    // Returns whether the change restricts access to a workload or host. Adding the first rule for
    // a target restricts it, because a target without rules accepts all traffic. Removing a rule
    // also restricts the target, unless no rule remains.
    const isNarrowed = (identity: AllowRuleIdentity): boolean => {
      const targets = before.targetsOf(identity);
      const isStricter = targets.length === 0 || removed.some(({ to }) => targets.includes(to));
      return isStricter && after.targetsOf(identity).length > 0;
    };
    const { table } = identities.names;
    const self = getLocalHostIdentityForRules(this.#deps, identities);
    const blockedConnections = (path: string | null, identity: AllowRuleIdentity): string[] =>
      (isNarrowed(identity) ? listIncomingTcpConnections(path, hostDeps.netns) : [])
        .filter(({ from, to }) => from !== to)
        // Skip connections that don't use the overlay, because the rules don't apply to them.
        .filter(({ from, to }) =>
          path === null
            ? host.routes.overlayNetworkOf(from) !== null
            : identity.addresses.includes(to),
        )
        .filter(
          (connection) => !after.evaluate(identity, { ...connection, protocol: 'TCP' }).isAllowed,
        )
        .map(({ from, port }) => `${after.displayName(from)} (port ${port})`);
    const blockedWorkloadConnections = (await host.attachments()).flatMap(({ netnsPath, cidrs }) =>
      blockedConnections(netnsPath, {
        addresses: cidrs.map((cidr) => parseCidr(cidr).address),
        labels: [],
      }),
    );
    // An absent host has no DNS entries, but will apply the rules for its name when it returns.
    const addresses = new Map(
      listHostEntries(identities).map(({ origin, data }) => [origin, [data as Ip]]),
    );
    const others = [...new Set(authority.members.list().map(({ name }) => name))]
      .filter((peer) => peer !== table.localPeer)
      .filter((peer) =>
        isNarrowed({ addresses: addresses.get(peer) ?? [], labels: [authority.nicknameOf(peer)] }),
      )
      .map(authority.nicknameOf)
      .sort()
      .map((name) => ({ name, isThisHost: false }));
    const thisHost = isNarrowed(self) ? [{ name: identities.nickname(), isThisHost: true }] : [];
    return {
      isSigned: authority.members.isAdmin,
      deniedConnections: [
        ...new Set([...blockedConnections(null, self), ...blockedWorkloadConnections]),
      ],
      restrictedHosts: [...thisHost, ...others],
    };
  }

  /** Creates an evaluator that predicts how each target's own host applies the rules. */
  #createEvaluator(rules = this.#deps.enforcement.rules): RuleEvaluator {
    return this.#deps.enforcement.names.createEvaluator(rules, 'predict');
  }
}
