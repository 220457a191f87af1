/**
 * Derives what the names in the saved rules mean, and keeps what this host must remember for that.
 * A rule thus keeps protecting its target even if the DNS record disappears. Protection ends only
 * when an operator removes the rule, or runs `weave dns-remove`.
 *
 *   saved-records.ts ─▶ name-meaning.ts ─▶ rule-evaluator.ts ─▶ local-names.ts
 *
 * Each of them is a pure function. Each name is a fact of its own, so a new rule or a new DNS
 * record resolves only the names that it concerns.
 */

import { isDeepStrictEqual } from 'node:util';
import type { DnsEntryFilter } from '../../../dns/name-registry.ts';
import { EXTERNAL_ADDRESS_ID } from '../../../lib/core/containers.ts';
import { stripDnsDomain } from '../../../lib/core/domain-name.ts';
import { derive, deriveEach, type Fact, Memory } from '../../../lib/core/facts.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import {
  identifyProblem,
  type Problem,
  removeDuplicateProblems,
} from '../../../lib/core/problem.ts';
import type { StoredState } from '../../../lib/core/stored-state.ts';
import type { PublishedPorts } from '../rules/published-ports.ts';
import type { AllowRule } from '../rules/rule.ts';
import { type AccessState, EMPTY_RULE_NAMES, type RuleNamesState } from '../state.ts';
import {
  type LocalNameHolders,
  type LocalNames,
  nextLocalNames,
  releaseLocalNames,
  restoreLocalNames,
} from './local-names.ts';
import type { NameFacts } from './name-facts.ts';
import { resolveSource, resolveTarget, type SourceOwner } from './name-meaning.ts';
import { type Meanings, RuleEvaluator } from './rule-evaluator.ts';
import {
  describeRuleNameWarning,
  MAX_NAME_WARNINGS,
  type NoticesByHost,
  type RuleNameNotice,
  type RuleNameWarning,
} from './rule-name-notices.ts';
import {
  deleteRecords,
  describeRecords,
  findLive,
  listRecordNotices,
  nextRecordMemory,
} from './saved-records.ts';
import {
  createTrust,
  predictTrust,
  type RecordMemory,
  type RecordTrust,
} from './target-record-trust.ts';

/** Each function reads facts. */
export interface RuleNamesInput {
  readonly store: Pick<StoredState<Pick<AccessState, 'ruleNames'>>, 'state' | 'update'>;
  readonly rules: () => readonly AllowRule[];
  readonly facts: () => NameFacts;
  /** Returns what can have a name on this host, or null while the memory must stay as it is. */
  readonly holders: () => LocalNameHolders | null;
  readonly notices: () => NoticesByHost;
  readonly published: (isLocalOnly: boolean) => PublishedPorts;
}

/** What the sources and targets of the rules have been. */
interface History {
  readonly sourceOwners: ReadonlyMap<string, SourceOwner>;
  readonly lastHosts: ReadonlyMap<string, PeerName>;
}

const restore = ({ records, closed, deletions, ...saved }: RuleNamesState) => ({
  records: { records, closed, deletions },
  history: { sourceOwners: new Map(saved.sourceOwners), lastHosts: new Map(saved.lastHosts) },
  local: restoreLocalNames(saved),
});
const EMPTY = restore(EMPTY_RULE_NAMES);

export class RuleNames {
  readonly #input: RuleNamesInput;
  readonly #records: Memory<RecordMemory>;
  readonly #history: Memory<History>;
  readonly #local: Memory<LocalNames>;
  readonly #isLearning = derive(() => this.#input.holders() !== null);
  readonly #enforced: Fact<RuleEvaluator>;
  readonly #predicted: Fact<RuleEvaluator>;
  readonly #predictedMeanings: Fact<Meanings>;
  readonly #formerNames = derive(() => [
    ...this.local.formerNames.map((former) => ({ ...former, origin: this.facts.self })),
    ...this.remoteNotices.flatMap(([origin, notices]) =>
      notices.flatMap(({ former }) => (former === undefined ? [] : { ...former, origin })),
    ),
  ]);
  readonly #problems = derive(() => this.#listProblems());
  readonly #state = derive((): RuleNamesState => {
    const { sourceOwners, lastHosts } = this.#history.value;
    const history = { sourceOwners: [...sourceOwners], lastHosts: [...lastHosts] };
    return { ...this.#records.value, ...this.local.saved, ...history };
  }, Object.is);

  constructor(input: RuleNamesInput) {
    const { rules, facts, notices, holders, published } = input;
    this.#input = input;
    const saved = restore(input.store.state.ruleNames);
    const hasRules = derive(() => rules().length > 0);
    const remember = <T>(first: T, empty: T, next: (previous: T) => T): Memory<T> =>
      new Memory(first, (previous) => {
        if (!hasRules.value) return empty;
        return this.#isLearning.value ? next(previous) : previous;
      });
    const sources = derive(() => [...new Set(rules().map(({ from }) => from))]);
    const targets = derive(() => [...new Set(rules().map(({ to }) => to))]);

    this.#records = remember(saved.records, EMPTY.records, (previous) =>
      nextRecordMemory(previous, targets.value, notices(), facts()),
    );
    // A remembered owner is one that this function has returned, so it need not be a fact.
    const source = deriveEach(sources, (name) =>
      resolveSource(name, facts(), this.#history.kept.sourceOwners),
    );
    const deriveMeanings = (readTrust: () => RecordTrust, isLocalOnly: boolean): Fact<Meanings> => {
      const trust = derive(readTrust, Object.is);
      const target = deriveEach(targets, (name) => resolveTarget(name, facts(), trust.value));
      const ports = derive(() => published(isLocalOnly));
      return derive(() => ({ trust: trust.value, source, target, published: ports }), Object.is);
    };
    const meanings = deriveMeanings(() => createTrust(this.records, facts()), true);
    this.#enforced = derive(() => new RuleEvaluator(rules(), facts(), meanings.value), Object.is);
    this.#history = remember<History>(saved.history, EMPTY.history, (previous) =>
      nextHistory(previous, this.enforced),
    );
    this.#local = remember(saved.local, EMPTY.local, (previous) =>
      nextLocalNames(previous, holders() as LocalNameHolders, this.enforced),
    );
    this.#predictedMeanings = deriveMeanings(
      () => predictTrust(this.records, this.formerNames, facts()),
      false,
    );
    this.#predicted = derive(() => this.predict(rules()), Object.is);
  }

  get facts(): NameFacts {
    return this.#input.facts();
  }

  /** Evaluates the traffic that this host filters. */
  get enforced(): RuleEvaluator {
    return this.#enforced.value;
  }

  /**
   * Estimates how each target's own host applies the rules. The estimate relies on data from
   * untrusted hosts, so use it only for display.
   */
  get predicted(): RuleEvaluator {
    return this.#predicted.value;
  }

  /** Like `predicted`, for other rules. The result does not follow the facts. */
  predict(rules: readonly AllowRule[]): RuleEvaluator {
    return new RuleEvaluator(rules, this.facts, this.#predictedMeanings.value);
  }

  get records(): RecordMemory {
    return this.#records.value;
  }

  get history(): History {
    return this.#history.value;
  }

  get local(): LocalNames {
    return this.#local.value;
  }

  /** The names on any host that are not in DNS, but whose rules still apply. */
  get formerNames() {
    return this.#formerNames.value;
  }

  get remoteNotices(): NoticesByHost {
    return this.#input.notices();
  }

  /** What other hosts need of this host's memory. */
  get notices(): RuleNameNotice[] {
    if (!this.#isLearning.value) return [];
    const { warnings, formerNames } = this.local;
    return [
      ...warnings.slice(0, MAX_NAME_WARNINGS).map((warning) => ({ warning })),
      ...listRecordNotices(this.records, this.facts),
      ...formerNames.map((former) => ({ former })),
    ];
  }

  get problems(): readonly Problem[] {
    return this.#problems.value;
  }

  describeWarning(warning: RuleNameWarning): Problem {
    return describeRuleNameWarning(warning, this.facts.domain, this.enforced.hasRules);
  }

  /** Makes what follows from the current facts the new memory, and saves it. */
  save(): void {
    const { store } = this.#input;
    for (const memory of [this.#records, this.#history, this.#local]) memory.keep();
    const ruleNames = this.#state.value;
    if (!isDeepStrictEqual(ruleNames, store.state.ruleNames)) store.update({ ruleNames });
  }

  /**
   * Forgets the names that match a `weave dns-remove` command. Returns whether that released a
   * local name, or a record that is no longer in DNS.
   */
  release({ hostname, containerId, record }: DnsEntryFilter): boolean {
    const { facts, records, local } = this;
    const { domain } = facts;
    const data = record?.type === 'CNAME' ? stripDnsDomain(record.data, domain) : record?.data;
    const isAnyHolder = containerId === undefined || containerId === EXTERNAL_ADDRESS_ID;
    const matches = (name: string, id: string, values: readonly string[]): boolean =>
      (hostname === undefined || stripDnsDomain(hostname, domain) === name) &&
      (id === containerId || (isAnyHolder && (data === undefined || values.includes(data))));
    const holders = this.#input.holders();
    const left = holders === null ? local : releaseLocalNames(local, holders, matches);
    const deleted = [...records.records, ...records.closed].filter(
      (saved) =>
        (data ?? saved.data) === saved.data &&
        matches(saved.name, containerId ?? '', [saved.data]) &&
        // Saved records have no container ID, so look it up in the DNS table.
        (isAnyHolder || findLive(saved, facts).some((entry) => entry.containerId === containerId)),
    );
    this.#local.kept = left;
    this.#records.kept = deleteRecords(records, deleted);
    return (
      !isDeepStrictEqual(left, local) || deleted.some((each) => findLive(each, facts).length === 0)
    );
  }

  /** Forgets the names of a container that was removed, and so cannot start again. */
  forgetContainer(id: string): void {
    const { saved, ...rest } = this.#local.kept;
    const workloads = saved.workloads.filter(([key]) => key !== id);
    if (workloads.length < saved.workloads.length)
      this.#local.kept = { ...rest, saved: { ...saved, workloads } };
  }

  #listProblems(): Problem[] {
    if (!this.#isLearning.value) return [];
    return removeDuplicateProblems([
      ...this.local.warnings.map((warning) => this.describeWarning(warning)),
      ...this.enforced.sources.values().flatMap(({ warnings }) => warnings),
      ...describeRecords(this.records, this.facts),
    ])
      .sort((a, b) => (identifyProblem(a) < identifyProblem(b) ? -1 : 1))
      .slice(0, MAX_NAME_WARNINGS);
  }
}

function nextHistory(previous: History, evaluator: RuleEvaluator): History {
  const removed = new Map<PeerName, boolean>();
  const isRemoved = (host: PeerName): boolean =>
    removed.getOrInsertComputed(host, () => evaluator.facts.isRemoved(host));
  const sourceOwners = new Map<string, SourceOwner>();
  const lastHosts = new Map<string, PeerName>();
  for (const { owners } of evaluator.sources.values())
    for (const [name, owner] of owners) sourceOwners.set(name, owner);
  for (const [endpoint, meaning] of [...evaluator.sources, ...evaluator.meaningByTarget]) {
    const host = meaning.host ?? previous.lastHosts.get(endpoint);
    if (host !== undefined && !isRemoved(host)) lastHosts.set(endpoint, host);
  }
  return { sourceOwners, lastHosts };
}
