/**
 * Explains what the access rules do, for `weave status`, `weave doctor` and `weave trace`.
 * Nothing here changes the rules or the tables.
 */

import type { ConnectionAttempt } from '../../../host/filter/filter-rule.ts';
import type {
  AllowRulesReport,
  RuleTargetProbeResult,
} from '../../../lib/api/allow-and-route-endpoints.ts';
import {
  type PolicyExplanationReply,
  parsePort,
} from '../../../lib/api/network-policy-endpoints.ts';
import { RequestError } from '../../../lib/core/errors.ts';
import { type Ip, parseCidr, parseIpOrNull } from '../../../lib/core/ip.ts';
import { formatPeerName, type PeerName, parsePeerName } from '../../../lib/core/peer-name.ts';
import { formatProblem } from '../../../lib/core/problem.ts';
import { SerialQueue } from '../../../lib/core/promises.ts';
import { parseOrNull, truncateText } from '../../../lib/core/untrusted-text.ts';
import { getHostIdentity, hasDns, listHostEntries } from '../context.ts';
import type { RuleEvaluator } from '../names/rule-evaluator.ts';
import { MAX_NAME_WARNINGS } from '../names/rule-name-notices.ts';
import type { RuleNames } from '../names/rule-names.ts';
import { isStaticEntry } from '../names/target-record-trust.ts';
import { DENY_ALL_SOURCE_KEYWORD, formatAllowCommand, formatAllowRule } from '../rules/rule.ts';
import { createRuleFault } from '../rules/rule-faults.ts';
import { type CommandContext, KnownTargets } from './known-targets.ts';
import {
  chooseProbeSources,
  listLanTargets,
  planTargetProbes,
  runTargetProbes,
} from './target-probe.ts';
import { findUnmatchedRules } from './unmatched-rules.ts';

/** The peer names of the hosts of a connection's ends, as far as the caller knows them. */
type EndHosts = Partial<Record<'fromHost' | 'toHost', string | undefined>>;

const isWithinHost = ({ fromHost, toHost }: EndHosts): boolean =>
  Boolean(fromHost) && fromHost === toHost;

export class RuleDiagnostics {
  readonly #context: CommandContext;
  readonly #probeQueue = new SerialQueue();

  constructor(context: CommandContext) {
    this.#context = context;
  }

  /** Builds the rules section of the status report. Returns null if it would be empty. */
  report(): AllowRulesReport | null {
    const { enforcement, source, faults, hasWaitedForPeers, env } = this.#context;
    const denied = enforcement.blockedFlows.list(env.clock.nowMs());
    const hasRules = enforcement.rules.restricting.length > 0 || source.hasUnparsableRules;
    if (!hasRules && !enforcement.rules.isFlat && denied.length === 0) return null;
    return {
      rules: enforcement.rules.all.map(formatAllowRule),
      origins: source.describeOrigins(),
      unmatched:
        hasDns(this.#context) && hasWaitedForPeers()
          ? findUnmatchedRules(this.#createEvaluator(), new KnownTargets(this.#context))
          : [],
      unenforced: hasRules ? faults.listUnenforcingHosts() : [],
      nameWarnings: listNameWarnings(enforcement.names),
      denied,
    };
  }

  /**
   * Tests in the kernel that each local target drops a packet that no rule allows.
   * @throws {RequestError} If the kernel cannot trace packets.
   */
  probeTargets(): Promise<RuleTargetProbeResult[]> {
    return this.#probeQueue.run('', async () => {
      const { config, enforcement, localPeer, facts, host, hostDeps } = this.#context;
      if (!enforcement.isEnforcing) return [];
      const [ports, evaluator] = [enforcement.ports, enforcement.names.enforced];
      // A port without carrier, such as that of a stopped VM, receives no frames at all.
      const links = hostDeps.ip.links(hostDeps.netns.host);
      const running = new Set(links.flatMap(({ index, carrier }) => (carrier ? index : [])));
      const self = getHostIdentity(this.#context);
      const offered = (facts.offeredLans.value.get(localPeer) ?? []).map(parseCidr);
      const targets = [
        { ...self, portIndex: null },
        ...listLanTargets(offered, evaluator),
        ...ports.flatMap((port) =>
          running.has(port.index) ? { ...port, portIndex: port.index } : [],
        ),
      ];
      const sources = chooseProbeSources(host.exposedCidrs(), hostDeps.ipv6Mapping);
      const probes = planTargetProbes(targets, evaluator, sources, config.dns?.listen.clientPort);
      return await runTargetProbes(probes, this.#context);
    });
  }

  /**
   * Explains whether a connection is allowed. Returns null if nothing restricts the network.
   * @param from The source, as an IP address or a host's peer name. `to` has the same form.
   * @param port The destination port, in the syntax of `parsePort`.
   * @throws {RequestError} If an endpoint or the port is invalid.
   */
  explain(
    from: string,
    to: string,
    port: string,
    hosts: EndHosts = {},
  ): PolicyExplanationReply | null {
    const { grants } = this.#context;
    const byRules =
      this.#explainGate(from, to, port, hosts) ?? this.#explainRules(from, to, port, hosts);
    const missing = grants?.explain(from) ?? grants?.explain(to);
    if (!missing) return byRules;
    // Whether a missing grant for a name matters depends on the host that applies the rules.
    const allowed =
      (missing.blocksTraffic && !isWithinHost(hosts)) || byRules?.allowed === false ? false : null;
    const verdict = allowed === null ? 'unknown' : 'refused';
    return { allowed, lines: [`${verdict}: ${missing.reason}; ${missing.fix}`] };
  }

  /** Returns null unless the connection leads from a worker to a closed admin's target without rules. */
  #explainGate(from: string, to: string, port: string, hosts: EndHosts) {
    const { gate, names, source: rules } = this.#context;
    const { number, protocol } = parsePort(port);
    if (gate.listClosedHosts().length === 0 || names === null || number === null) return null;
    const [source, target] = [from, to].map((end) => this.#findAddress(end));
    if (!source || !target || rules.hasUnparsableRules) return null;
    const [fromHost, toHost] = [
      this.#hostOf(source, hosts.fromHost),
      this.#hostOf(target, hosts.toHost),
    ];
    const evaluator = this.#createEvaluator();
    const hasRules = evaluator.targetsOf(evaluator.identityAt(target)).length > 0;
    if (fromHost === null || toHost === null || hasRules) return null;
    const attempt = { from: source, to: target, protocol, port: number };
    const command = formatAllowCommand(evaluator.suggestRule(attempt), names.domain);
    return gate.explain({ from: fromHost, to: toHost }, attempt, command);
  }

  /** @param given The peer name that the caller has found, if any. */
  #hostOf(address: Ip, given = ''): PeerName | null {
    const entries = this.#createEvaluator().entriesAt(address);
    return (
      parseOrNull(parsePeerName, given) ??
      entries.find((each) => !isStaticEntry(each))?.origin ??
      null
    );
  }

  #explainRules(
    from: string,
    to: string,
    port: string,
    hosts: EndHosts,
  ): PolicyExplanationReply | null {
    const { names, enforcement, faults, grants } = this.#context;
    if (names === null) return null;
    // Report the result as unknown if a newer version of Weave Net has published a rule that this
    // version cannot parse. That rule might allow or block the connection.
    if (this.#context.source.hasUnparsableRules)
      return { allowed: null, lines: [`unknown: ${createRuleFault('version').text}`] };
    if (enforcement.rules.restricting.length === 0) return null;
    const [source, target] = [from, to].map((end) => this.#addressOf(end)) as [Ip, Ip];
    // The target's host accepts its own names without a grant, but not those of other hosts.
    const evaluator = this.#createEvaluator(
      isWithinHost(hosts) ? [] : grants?.listUngrantedNames(source),
    );
    const identity = evaluator.identityAt(target);
    const labels = [...identity.labels, ...(grants?.listUngrantedNames(target) ?? [])];
    const { number, protocol } = parsePort(port);
    if (number === null)
      return { allowed: null, lines: ['unknown: access rules need a port number, not a name'] };
    const attempt = { from: source, protocol, port: number };
    const { rules, allowing, isAllowed, isPublished } = evaluator.evaluate(
      { ...identity, labels },
      attempt,
    );
    const asQuery = isAllowed ? null : this.#explainDnsQuery({ ...attempt, to: target }, hosts);
    if (asQuery !== null) return asQuery;
    const name = evaluator.displayName(target);
    const service = `${protocol.toLowerCase()}/${number}`;
    const lines =
      allowing !== undefined
        ? [`allowed by the rule ${formatAllowRule(allowing)}`]
        : isAllowed
          ? [
              isPublished
                ? 'allowed, because the port is published'
                : `${name} has no rules, so it accepts all traffic`,
            ]
          : rules.length === 0
            ? [`${service} is refused: ${name} accepts nothing; 'weave allow' shows why`]
            : [`${service} is refused: ${name} accepts only`, ...rules.map(formatAllowRule)];
    const unenforced = faults.listUnenforcingHosts();
    if (!isAllowed && unenforced.length > 0)
      lines.push(`not enforced on: ${unenforced.join(', ')}`);
    return { allowed: isAllowed, lines };
  }

  /**
   * Explains a connection that no rule admits, if it leads to a host's DNS port, where the router
   * answers it. Only that host knows whether it also runs another DNS server.
   */
  #explainDnsQuery(attempt: ConnectionAttempt, hosts: EndHosts): PolicyExplanationReply | null {
    const { config, names, localPeer } = this.#context;
    const transport = attempt.protocol.toLowerCase();
    if (attempt.port !== config.dns?.listen.clientPort || transport === 'sctp') return null;
    const host = listHostEntries(this.#context).find(({ data }) => data === attempt.to)?.origin;
    if (host === undefined || names === null) return null;
    const isOnlyServer =
      host === localPeer &&
      names.server.redirector.exclusive.some(
        ({ address, protocol }) => address === attempt.to && protocol === transport,
      );
    if (isOnlyServer || this.#hostOf(attempt.from, hosts.fromHost) === host)
      return { allowed: true, lines: ["allowed, because the router's DNS server is always open"] };
    const evaluator = this.#createEvaluator();
    const name = evaluator.displayName(attempt.to);
    if (host !== localPeer) {
      const line = `unknown: the router's DNS server on ${name} is open, but another one there would need a rule; run this trace on ${name} to find out`;
      return { allowed: null, lines: [line] };
    }
    const command = formatAllowCommand(evaluator.suggestRule(attempt), names.domain);
    const lines = [
      `${transport}/${attempt.port} is refused: no rule opens the other DNS server on ${name}, so the router answers instead`,
      `-> to open it, run this on an admin: ${command}`,
    ];
    return { allowed: false, lines };
  }

  #findAddress(end: string): Ip | null {
    const host = listHostEntries(this.#context).find(
      ({ origin }) => formatPeerName(origin) === end,
    );
    return parseIpOrNull(host?.data ?? end);
  }

  #addressOf(end: string): Ip {
    const address = this.#findAddress(end);
    if (address !== null) return address;
    throw new RequestError(
      'endpoint-invalid',
      `cannot find an overlay address for ${truncateText(end, 100)}`,
    );
  }

  /**
   * Creates an evaluator that predicts how each target's own host applies the rules.
   * @param ignoredSources The names that match no source.
   */
  #createEvaluator(ignoredSources: readonly string[] = []): RuleEvaluator {
    const { names, rules } = this.#context.enforcement;
    if (ignoredSources.length === 0) return names.predicted;
    return names.predict(
      rules.restricting.map((rule) =>
        ignoredSources.includes(rule.from) ? { ...rule, from: DENY_ALL_SOURCE_KEYWORD } : rule,
      ),
    );
  }
}

/** Returns the warnings about the names in rules, from this host and from its peers. */
export function listNameWarnings(names: RuleNames): string[] {
  const remote = names.remoteNotices.flatMap(([host, notices]) =>
    notices
      .flatMap(({ warning }) => warning ?? [])
      .slice(0, MAX_NAME_WARNINGS)
      .map(
        (each) =>
          `on ${names.facts.nicknameOf(host)}, ${formatProblem(names.describeWarning(each))}`,
      ),
  );
  return [...names.problems.map(formatProblem), ...remote];
}
