/** Changes and exports the access rules for `weave allow`, and predicts the effect of a change. */

import { type NetnsManager, runInsideNetns } from '../../host/linux/netns-manager.js';
import type {
  AllowRuleChangeEffect,
  AllowRuleChangeReply,
  AllowRuleChangeRequest,
  RuleFileReply,
  RuleFileRequest,
} from '../../lib/api/allow-and-route-endpoints.js';
import { RequestError } from '../../lib/core/errors.js';
import { commitChanges } from '../../lib/core/io/commit-barrier.js';
import { readSockets, SocketState } from '../../lib/core/io/socket-table.js';
import { readOrNull } from '../../lib/core/io/tolerant-read.js';
import { type Ip, parseCidr } from '../../lib/core/ip.js';
import { getHostIdentity, listHostEntries, type WithDns } from './context.js';
import { type CommandContext, KnownTargets } from './known-targets.js';
import {
  type AllowRule,
  DENY_ALL_SOURCE_KEYWORD,
  EVERY_TARGET,
  formatAllowRule,
  formatCanonicalRule,
  formatRuleFile,
  formatRuleFileLine,
  listRuleNames,
  MAX_RULES,
  parseAndSortRules,
  parseRule,
  parseRuleFile,
} from './rule.js';
import type { AllowRuleIdentity, RuleEvaluator } from './rule-evaluator.js';
import { createRuleFault } from './rule-faults.js';
import type { RuleChange } from './rule-source.js';
import {
  assertTargetInOverlay,
  findUnmatchedEnds,
  findUnmatchedRules,
  isTargetMatched,
} from './unmatched-rules.js';

export class RuleCommands {
  readonly #context: WithDns<CommandContext>;

  constructor(context: WithDns<CommandContext>) {
    this.#context = context;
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
    const { enforcement, source } = this.#context;
    source.check();
    const rule =
      action === 'add' ? this.#createRuleParser()(from, to) : this.#parseRuleToRemove(from, to);
    const change = { text: formatCanonicalRule(rule), isActive: action === 'add' };
    const others = enforcement.rules.filter(
      (other) => formatAllowRule(other) !== formatAllowRule(rule),
    );
    if (source.isNeeded(change) && change.isActive && others.length >= MAX_RULES) {
      const text = `the limit of ${MAX_RULES} rules has been reached; give several workloads the same DNS name, and write one rule for that name`;
      throw new RequestError('too-many-rules', text, 409);
    }
    const effect = await this.#predictEffect(change.isActive ? [...others, rule] : others);
    // Decide again, because a concurrent request may have made the change during the prediction.
    const changes = source.isNeeded(change) ? [change] : [];
    const granted = isDryRun ? [] : await this.#commit(changes);
    const evaluator = this.#createEvaluator();
    const known = new KnownTargets(this.#context);
    return {
      ...effect,
      ...this.#describeChanges(changes),
      granted,
      target: rule.to,
      rules: enforcement.rules.filter(({ to }) => to === rule.to).map(formatAllowRule),
      unmatched: findUnmatchedEnds(rule, evaluator, known),
    };
  }

  /**
   * Compares the rules with a rule file. In `apply` mode, makes them equal to it in one change.
   * @throws {RequestError} If the file is invalid, or for the same reasons as `change`.
   */
  async applyFile({ text, mode }: RuleFileRequest): Promise<RuleFileReply> {
    const { enforcement, source, authority } = this.#context;
    source.check();
    this.#assertAllRulesParsed();
    const rules = parseRuleFile(text, this.#createRuleParser());
    if (mode !== 'check') authority.assertAdmin();
    const effect = await this.#predictEffect(rules);
    const changes = source.diff(new Set(rules.map(formatCanonicalRule)));
    const targets = new Set(rules.map(({ to }) => to));
    const opened = new Set(enforcement.rules.flatMap(({ to }) => (targets.has(to) ? [] : to)));
    const granted = mode === 'apply' ? await this.#commit(changes) : [];
    return {
      ...effect,
      ...this.#describeChanges(changes),
      granted,
      opened: [...opened],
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
    return formatRuleFile(this.#context.enforcement.rules, this.#context.names.domain);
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

  /** Returns a function that parses the rules to be added, and refuses external targets. */
  #createRuleParser(): (from: string, to: string) => AllowRule {
    const { domain } = this.#context.names;
    const evaluator = this.#createEvaluator();
    const known = new KnownTargets(this.#context);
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
   * Applies changes, and publishes the resulting faults, which the CLI reads next. Returns the new
   * grants. A name that is already in a rule gets none, or any worker could wait for it.
   */
  async #commit(changes: readonly RuleChange[]): Promise<string[]> {
    const { source, enforcement, faults, grants } = this.#context;
    const added = parseAndSortRules(
      changes.flatMap(({ text, isActive }) => (isActive ? text : [])),
    );
    const known = new Set(enforcement.ruleNames.all);
    const granted = grants?.grantToHolders(listRuleNames(added).filter((name) => !known.has(name)));
    if (changes.length > 0) source.set(changes);
    else enforcement.rebuild();
    await commitChanges();
    await enforcement.check();
    faults.update();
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
    return {
      isSigned: authority.members.isAdmin,
      deniedConnections: [
        ...new Set([...blockedConnections(null, self), ...blockedWorkloadConnections]),
      ],
      restrictedHosts: [...thisHost, ...others],
    };
  }

  /** Creates an evaluator that predicts how each target's own host applies the rules. */
  #createEvaluator(rules = this.#context.enforcement.rules): RuleEvaluator {
    return this.#context.enforcement.names.createEvaluator(rules, 'predict');
  }
}

/**
 * Returns the established connections to listening ports in a network namespace.
 * @param path The namespace's path, or null for the host's namespace.
 */
function listIncomingTcpConnections(
  path: string | null,
  netns: NetnsManager,
): { from: Ip; to: Ip; port: number }[] {
  const target = { ...netns.host, path: path ?? netns.host.path };
  // The namespace disappears when its workload exits.
  const sockets = readOrNull(() => runInsideNetns(target, () => readSockets('tcp'))) ?? [];
  const listeningPorts = new Set(
    sockets.flatMap(({ state, localPort }) => (state === SocketState.listening ? localPort : [])),
  );
  return sockets
    .filter(
      ({ state, localPort }) => state === SocketState.established && listeningPorts.has(localPort),
    )
    .map((socket) => ({ from: socket.remoteIp(), to: socket.localIp(), port: socket.localPort }));
}
