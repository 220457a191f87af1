/** Derives what other features need to know about the rules (../../facts.ts). */

import type { Ip } from '../../../lib/core/ip.ts';
import { formatProblem } from '../../../lib/core/problem.ts';
import type { PublishedPortRules, RemovalWarning } from '../../facts.ts';
import { listHostEntries, type WithDns } from '../context.ts';
import type { RuleEvaluator } from '../names/rule-evaluator.ts';
import { MAX_NAME_WARNINGS } from '../names/rule-name-notices.ts';
import { sourcesOf } from '../names/saved-records.ts';
import { formatDnsCommand } from '../names/target-record-trust.ts';
import {
  excludePorts,
  hasPublicSource,
  type RulePorts,
  sharePorts,
  toOpeningRule,
} from '../rules/published-ports.ts';
import {
  ANY_SOURCE_KEYWORD,
  formatCanonicalRule,
  formatRuleFileLine,
  toClosingRule,
} from '../rules/rule.ts';
import type { SavedRecord } from '../state.ts';
import type { CommandContext } from './known-targets.ts';

export function judgePorts(
  evaluator: RuleEvaluator,
  address: Ip | null,
  wanted: RulePorts,
): PublishedPortRules['access'] {
  if (address === null) return 'open';
  if (evaluator.deniesAll) return 'closed';
  const identity = evaluator.identityAt(address);
  if (evaluator.targetsOf(identity).length === 0) return 'open';
  const rules = evaluator.rulesOf(identity).filter((rule) => sharePorts(wanted, rule.ports));
  const open = [
    ...rules.filter(({ from }) => from === ANY_SOURCE_KEYWORD),
    ...evaluator.publishedPortsOf(identity).filter((each) => each.address === address),
  ].flatMap((each) => (sharePorts(wanted, each.ports) ? [each.ports] : []));
  if (excludePorts(wanted, open).length === 0) return 'open';
  return open.length > 0 || rules.some(hasPublicSource) ? 'narrowed' : 'closed';
}

export function mapPublishedPortRules(context: WithDns<CommandContext>) {
  const { enforcement, source, facts, names } = context;
  const byText = new Map<string, PublishedPortRules>();
  if (enforcement.rules.restricting.length === 0) return byText;
  for (const { text, address, target, ruleTarget = '' } of facts.publications.value) {
    const evaluator = enforcement.names.predicted;
    const rule = toOpeningRule(ruleTarget, target.ports);
    const texts = (evaluator.rulesByTarget.get(ruleTarget) ?? []).map(formatCanonicalRule);
    const removal = [{ text: formatCanonicalRule(rule), isActive: false }];
    if (texts.length === 1)
      removal.push({ text: formatCanonicalRule(toClosingRule(ruleTarget)), isActive: true });
    byText.set(text, {
      access: judgePorts(evaluator, address, rule.ports),
      storedRule: texts.includes(formatCanonicalRule(rule))
        ? { line: formatRuleFileLine(rule, names.domain), removal: source.toPolicies(removal) }
        : null,
    });
  }
  return byText;
}

export function listBlockedPings(context: CommandContext): Ip[] {
  const { enforcement, source, facts, localPeer } = context;
  const own = listHostEntries(context).find(({ origin }) => origin === localPeer);
  if (own === undefined || source.hasUnparsableRules) return [];
  const evaluator = enforcement.names.predicted;
  const ping = { from: own.data as Ip, protocol: 'ICMP', port: 0 } as const;
  return facts.lanProbeTargets.value.filter(
    (address) => !evaluator.evaluate(evaluator.identityAt(address), ping).isAllowed,
  );
}

export function listRemovalWarnings({ enforcement }: CommandContext): RemovalWarning[] {
  const { exemption, rules, names } = enforcement;
  if (exemption !== null && rules.names.length > 0) {
    const text = `this host does not enforce access rules (${exemption.text}), so it cannot list the names that end with this removal, whose addresses then refuse all clients; run this command on an admin that enforces rules, or first check 'weave allow' and 'weave status dns' on a worker that does`;
    return [{ text, ifRemoved: [] }];
  }
  const { predicted, facts } = names;
  // An outranked name has no effect, and adopting it could complete the publisher's attack.
  const isOutranked = (record: SavedRecord): boolean => {
    const addresses = predicted.addressesOfRecord(record);
    const { applied, ignored } = predicted.match({ addresses, labels: [] });
    const targets = predicted.targetsNamed(record.name);
    return targets.some((to) => ignored.has(to)) && !targets.some((to) => applied.has(to));
  };
  const copies = Map.groupBy(names.records.records, ({ name, data }) => `${data} ${name}`);
  const ending = [...copies.keys()].sort().flatMap((key) => {
    const all = copies.get(key) as SavedRecord[];
    const record = all[0] as SavedRecord;
    const text = `${record.data} will refuse the clients that the rules for ${record.name} allow; if that name is legitimate, first run '${formatDnsCommand('add', record, facts.domain)}' on this host`;
    const ifRemoved = all.map((copy) => sourcesOf(copy).map(({ origin }) => origin));
    return isOutranked(record) ? [] : { text, ifRemoved };
  });
  const reserved = [...names.history.sourceOwners].flatMap(([name, owner]) => {
    const text = `the source name ${name} will stay reserved, so a workload that takes it gets no access until you confirm it with 'weave dns-add'`;
    return owner === null ? [] : { text, ifRemoved: [[owner]] };
  });
  // A removed host may have supplied a VM's name by faking a migration.
  const pinned = [[facts.self, names.notices] as const, ...names.remoteNotices].flatMap(
    ([host, notices]) =>
      notices
        .flatMap(({ warning }) => (warning?.code === 'vm-renamed' ? warning : []))
        .slice(0, MAX_NAME_WARNINGS)
        .map((warning) => ({
          text: `a name that may have come from a removed host will stay: on ${facts.nicknameOf(host)}, ${formatProblem(names.describeWarning(warning))}`,
          ifRemoved: [],
          unlessRemoved: host,
        })),
  );
  return [...ending, ...reserved, ...pinned];
}
