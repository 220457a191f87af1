/** Changes and exports the access rules for `weave allow`, and predicts the effect of a change. */

import type {
  AllowRuleChangeEffect,
  AllowRuleChangeReply,
  AllowRuleChangeRequest,
  RuleFileReply,
  RuleFileRequest,
} from '../../../lib/api/allow-and-route-endpoints.ts';
import { RequestError } from '../../../lib/core/errors.ts';
import { commitChanges, noteChange } from '../../../lib/core/io/commit-barrier.ts';
import { formatPortRange, type Ip, parseCidr } from '../../../lib/core/ip.ts';
import { getHostIdentity, listHostEntries, type WithDns } from '../context.ts';
import { type CommandContext, KnownTargets } from '../explain/known-targets.ts';
import { judgePorts } from '../explain/shared-facts.ts';
import { findUnmatchedEnds, findUnmatchedRules } from '../explain/unmatched-rules.ts';
import type { RuleEvaluator } from '../names/rule-evaluator.ts';
import { listIncomingTcpConnections } from '../rules/incoming-connections.ts';
import { sharePorts, toOpeningRule, toRulePorts } from '../rules/published-ports.ts';
import {
  type AllowRule,
  type AllowRuleIdentity,
  ANY_SOURCE_KEYWORD,
  DENY_ALL_SOURCE_KEYWORD,
  EVERY_TARGET,
  formatAllowCommand,
  formatAllowRule,
  formatCanonicalRule,
  formatRuleFile,
  formatRuleFileLine,
  isFlatRule,
  listRuleNames,
  MAX_RULES,
  parseAndSortRules,
  parseRule,
  parseRuleFile,
  toClosingRule,
} from '../rules/rule.ts';
import { createRuleFault } from '../rules/rule-faults.ts';
import type { RuleChange } from '../rules/rule-source.ts';
import { checkNewRule } from './check-new-rule.ts';

export class RuleCommands {
  readonly #context: WithDns<CommandContext>;

  constructor(context: WithDns<CommandContext>) {
    this.#context = context;
  }

  /**
   * Adds or removes a rule, and reports the effect. A dry run only reports the effect. A target's
   * last rule makes way for `nobody TARGET`, so that only removing that rule opens the target.
   * @throws {RequestError} If the rule is invalid, this host is a worker, or the change cannot be
   *   saved.
   */
  async change({
    from,
    to,
    action,
    isDryRun = false,
  }: AllowRuleChangeRequest): Promise<AllowRuleChangeReply> {
    const { enforcement, source } = this.#context;
    const rule =
      action === 'add' ? this.#createRuleParser()(from, to) : this.#parseRuleToRemove(from, to);
    const change = { text: formatCanonicalRule(rule), isActive: action === 'add' };
    const yielding = (change.isActive ? this.#listYieldingRules(rule) : []).map(
      formatCanonicalRule,
    );
    const listOthers = (): AllowRule[] =>
      enforcement.rules.restricting.filter(
        (other) => ![change.text, ...yielding].includes(formatCanonicalRule(other)),
      );
    if (source.isNeeded(change) && change.isActive && listOthers().length >= MAX_RULES) {
      const text = `the limit of ${MAX_RULES} rules has been reached; give several workloads the same DNS name, and write one rule for that name`;
      throw new RequestError('too-many-rules', text, 409);
    }
    const listClosing = (): AllowRule[] =>
      change.isActive || rule.from === DENY_ALL_SOURCE_KEYWORD
        ? []
        : this.#listClosingRules(listOthers());
    const effect = await this.#predictEffect([
      ...listOthers(),
      ...(change.isActive ? [rule] : listClosing()),
    ]);
    // Decide again, because a concurrent request may have made the change during the prediction.
    const closing = listClosing().map((each) => ({
      text: formatCanonicalRule(each),
      isActive: true,
    }));
    const withdrawn = enforcement.rules.restricting
      .map(formatCanonicalRule)
      .flatMap((text) => (yielding.includes(text) ? { text, isActive: false } : []));
    const changes = source.isNeeded(change) ? [change, ...closing, ...withdrawn] : [];
    // A worker may discard an unsigned rule, but not if that would open its target.
    if (changes.length > 1) this.#context.authority.assertAdmin();
    const granted = isDryRun ? [] : await this.#commit(changes);
    const evaluator = this.#createEvaluator();
    const known = new KnownTargets(this.#context);
    const remaining = enforcement.rules.all.filter(({ to }) => to === rule.to);
    const isClosed = remaining.length === 1 && remaining[0]?.from === DENY_ALL_SOURCE_KEYWORD;
    return {
      ...effect,
      ...this.#describeChanges(changes),
      granted,
      target: rule.to,
      rules: remaining.map(formatAllowRule),
      published: listPublishedPorts(rule.to, evaluator),
      openCommand:
        !change.isActive && isClosed
          ? formatAllowCommand(toClosingRule(rule.to), known.domain, '--remove')
          : null,
      unmatched: isFlatRule(rule) ? [] : findUnmatchedEnds(rule, evaluator, known),
    };
  }

  /**
   * Compares the rules with a rule file. In `apply` mode, makes them equal to it in one change,
   * except that the targets which it does not name stay closed.
   * @throws {RequestError} If the file is invalid, or for the same reasons as `change`.
   */
  async applyFile({ text, mode }: RuleFileRequest): Promise<RuleFileReply> {
    const { source, authority } = this.#context;
    this.#assertAllRulesParsed();
    const rules = parseRuleFile(text, this.#createRuleParser());
    if (mode !== 'check') authority.assertAdmin();
    const effect = await this.#predictEffect([...rules, ...this.#listClosingRules(rules)]);
    const closing = this.#listClosingRules(rules);
    const changes = source.diff(new Set([...rules, ...closing].map(formatCanonicalRule)));
    const granted = mode === 'apply' ? await this.#commit(changes) : [];
    return {
      ...effect,
      ...this.#describeChanges(changes),
      granted,
      closed: closing.map(({ to }) => to),
      count: rules.length,
      unmatched: findUnmatchedRules(this.#createEvaluator(rules), new KnownTargets(this.#context)),
    };
  }

  /**
   * Returns the rules as a rule file.
   * @throws {RequestError} If the file would be incomplete.
   */
  exportFile(): string {
    this.#assertAllRulesParsed();
    return formatRuleFile(this.#context.enforcement.rules.all, this.#context.names.domain);
  }

  /** Lists the rules that earlier releases stored for publications, and that give way to a rule. */
  #listYieldingRules({ from, to, ports }: AllowRule): AllowRule[] {
    if (from === ANY_SOURCE_KEYWORD || ports === null) return [];
    return this.#context.facts.publications.value
      .flatMap(({ ruleTarget, target }) =>
        ruleTarget === to ? toOpeningRule(to, target.ports) : [],
      )
      .filter((rule) => sharePorts(rule.ports, ports));
  }

  /** Returns `nobody TARGET` for each current target that has none of the remaining rules. */
  #listClosingRules(remaining: readonly AllowRule[]): AllowRule[] {
    const kept = new Set([EVERY_TARGET, ...remaining.map(({ to }) => to)]);
    const targets = new Set(this.#context.enforcement.rules.restricting.map(({ to }) => to));
    return [...targets.difference(kept)].map(toClosingRule);
  }

  #describeChanges(changes: readonly RuleChange[]): Pick<RuleFileReply, 'added' | 'removed'> {
    const linesOf = (isActive: boolean): string[] =>
      parseAndSortRules(
        changes.flatMap((change) => (change.isActive === isActive ? change.text : [])),
      ).map((rule) => formatRuleFileLine(rule, this.#context.names.domain));
    return { added: linesOf(true), removed: linesOf(false) };
  }

  #assertAllRulesParsed(): void {
    if (!this.#context.source.hasUnparsableRules) return;
    throw new RequestError('rules-too-new', createRuleFault('version').text, 409);
  }

  /** Also accepts `nobody any`, which stands for unreadable rules and cannot be added. */
  #parseRuleToRemove(from: string, to: string): AllowRule {
    if (from === DENY_ALL_SOURCE_KEYWORD && to === EVERY_TARGET) return { from, to, ports: null };
    return parseRule(from, to, this.#context.names.domain);
  }

  /** Returns a function that parses and checks the rules to be added. */
  #createRuleParser(): (from: string, to: string) => AllowRule {
    const { domain } = this.#context.names;
    const evaluator = this.#createEvaluator();
    const known = new KnownTargets(this.#context);
    return (from, to) => {
      const rule = parseRule(from, to, domain);
      checkNewRule(rule, { from, to }, evaluator, known);
      return rule;
    };
  }

  /**
   * Applies changes, and returns the new grants. A name that is already in a rule gets none, or any
   * worker could wait for it.
   */
  async #commit(changes: readonly RuleChange[]): Promise<string[]> {
    const { source, enforcement, grants } = this.#context;
    const added = parseAndSortRules(
      changes.flatMap(({ text, isActive }) => (isActive ? text : [])),
    );
    const known = new Set(enforcement.rules.names);
    const granted = grants?.grantToHolders(
      listRuleNames(added.filter((rule) => !isFlatRule(rule))).filter((name) => !known.has(name)),
    );
    if (changes.length > 0) source.set(changes);
    // An existing rule must not be confirmed while the kernel rejects it.
    else noteChange(enforcement.plan);
    await commitChanges();
    return granted ?? [];
  }

  /**
   * Predicts the impact of a rule change, so that the user can be warned. `deniedConnections` lists
   * the open TCP connections to this host and its workloads that the change would block.
   * `restrictedHosts` lists the hosts that would accept less traffic than before.
   */
  async #predictEffect(rules: readonly AllowRule[]): Promise<AllowRuleChangeEffect> {
    const { host, hostDeps, mesh, localPeer, authority } = this.#context;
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
    const self = getHostIdentity(this.#context);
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
      listHostEntries(this.#context).map(({ origin, data }) => [origin, [data as Ip]]),
    );
    const others = [...new Set(authority.members.list().map(({ name }) => name))]
      .filter((peer) => peer !== localPeer)
      .filter((peer) =>
        isNarrowed({ addresses: addresses.get(peer) ?? [], labels: [authority.nicknameOf(peer)] }),
      )
      .map(authority.nicknameOf)
      .sort()
      .map((name) => ({ name, isThisHost: false }));
    const thisHost = isNarrowed(self)
      ? [{ name: mesh.topology.self.nickname, isThisHost: true }]
      : [];
    const closed = this.#listClosedPublications(before, after);
    const restricted = [...thisHost, ...others, ...closed.map(({ target }) => target)];
    return {
      isSigned: authority.members.isAdmin,
      deniedConnections: [
        ...new Set([
          ...blockedConnections(null, self),
          ...blockedWorkloadConnections,
          ...closed.map(({ clients }) => clients),
        ]),
      ],
      restrictedHosts: [...new Map(restricted.map((each) => [each.name, each])).values()],
    };
  }

  /** Lists the published ports that a change would close to all of their clients. */
  #listClosedPublications(before: RuleEvaluator, after: RuleEvaluator) {
    const { authority, localPeer, names } = this.#context;
    return this.#context.facts.publications.value.flatMap(({ address, target }) => {
      const { host, workload, ports } = target;
      const isClosed = (evaluator: RuleEvaluator): boolean =>
        judgePorts(evaluator, address, toRulePorts(ports)) === 'closed';
      if (!isClosed(after) || isClosed(before)) return [];
      const name = workload ?? authority.nicknameOf(host);
      const command = formatAllowCommand(toOpeningRule(name, ports), names.domain);
      return {
        target: { name, isThisHost: host === localPeer && workload === undefined },
        clients: `the clients of the published port ${ports.first}, unless you run '${command}'`,
      };
    });
  }

  /** Creates an evaluator that predicts how each target's own host applies the rules. */
  #createEvaluator(rules?: readonly AllowRule[]): RuleEvaluator {
    const { names } = this.#context.enforcement;
    return rules ? names.predict(rules.filter((rule) => !isFlatRule(rule))) : names.predicted;
  }
}

/** Lists the ports, such as `tcp/25`, that publications keep open on a rule's target. */
function listPublishedPorts(target: string, evaluator: RuleEvaluator): string[] {
  const open = [...new Set(evaluator.published.targets.map(({ address }) => address))]
    .map((address) => evaluator.identityAt(address))
    .filter((identity) => evaluator.targetsOf(identity).includes(target))
    .flatMap((identity) => evaluator.publishedPortsOf(identity))
    .map(({ ports }) => `${ports.protocol.toLowerCase()}/${formatPortRange(ports)}`);
  return [...new Set(open)].sort();
}
