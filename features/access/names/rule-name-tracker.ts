/**
 * Saves what the DNS names in access rules resolve to, so that a rule keeps protecting its target
 * even if the DNS record disappears. Protection ends only when an operator removes the rule, or
 * runs `weave dns-remove`. The state is saved in `state.json`.
 *
 *   target-record-trust.ts   names from `weave dns-add`, which apply while their publisher is
 *                            offline
 *   closed-records.ts        those names, once their publisher has been removed
 *   local-name-tracker.ts    the names of this host, its workloads and its VMs
 *   source-name-owners.ts    the holders of the names that rules grant access to
 *
 * Each host also publishes the parts of this state that other hosts need (rule-name-notices.ts).
 */

import { isDeepStrictEqual } from 'node:util';
import type { DnsNameEntry } from '../../../dns/name-entry.ts';
import { isAddressRecord } from '../../../dns/name-entry.ts';
import type { DnsEntryFilter } from '../../../dns/name-registry.ts';
import { DnsNameTable } from '../../../dns/name-table.ts';
import { toReverseLookupName } from '../../../dns/record-data.ts';
import { encodeUtf8 } from '../../../lib/core/bytes.ts';
import { EXTERNAL_ADDRESS_ID, HOST_DNS_PSEUDO_CONTAINER_ID } from '../../../lib/core/containers.ts';
import { canonicalizeDomainName, stripDnsDomain } from '../../../lib/core/domain-name.ts';
import { type Ip, parseIpOrNull } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import {
  formatProblem,
  identifyProblem,
  type Problem,
  removeDuplicateProblems,
} from '../../../lib/core/problem.ts';
import { HOST_RECORD_TYPE, type RecordPubSub } from '../../../mesh/records/signed-record.ts';
import type { EnforcementContext } from '../context.ts';
import { RULE_NAME_KEPT } from '../problems.ts';
import { NO_PUBLISHED_PORTS, type PublishedPorts } from '../rules/published-ports.ts';
import {
  type AllowRule,
  isNamedEndpoint,
  listRuleNames,
  parseEndpointCidr,
} from '../rules/rule.ts';
import {
  EMPTY_RULE_NAMES,
  type FormerName,
  type RuleNamesState,
  type SavedRecord,
  type StaticRecord,
  savedRecordSchema,
} from '../state.ts';
import {
  describeClosedRecord,
  isClosedEntry,
  isSuperseded,
  toClosedEntry,
} from './closed-records.ts';
import { type LocalNameHolders, LocalNameTracker } from './local-name-tracker.ts';
import {
  CLOSED_TARGET,
  type DnsNameLookup,
  type DnsRecordTrustPolicy,
  OWN_NAME_RANK,
  RuleEvaluator,
  UNTRUSTED_NAME_RANK,
} from './rule-evaluator.ts';
import {
  decodeRuleNameNotices,
  describeRuleNameWarning,
  NAME_NOTICES_PER_RECORD,
  type RuleNameNotice,
  type RuleNameWarning,
} from './rule-name-notices.ts';
import { SourceNameOwners } from './source-name-owners.ts';
import {
  formatDnsCommand,
  isSameRecord,
  isStaticEntry,
  type PublisherCheck,
  SavedRecords,
  toNameEntry,
  toStaticRecord,
} from './target-record-trust.ts';

/** Maximum number of DNS records to save. The same limit applies to the list of deleted records. */
const MAX_SAVED_RECORDS = 20_000;
const MAX_NOTICES = 2000;
const MAX_WARNINGS = 20;
/** The rank of the oldest saved record. Each later record ranks one higher. */
const FIRST_SAVED_RANK = OWN_NAME_RANK + 1;
const UNSAVED_RANK = Number.MAX_SAFE_INTEGER;

type Purpose = 'enforce' | 'predict';

export interface RuleNamesNetwork {
  readonly names: DnsNameLookup & { readonly table: DnsNameTable };
  readonly publishers: PublisherCheck;
  readonly records: Pick<RecordPubSub, 'publish' | 'subscribe'>;
  readonly nicknameOf: (peer: PeerName) => string;
  /**
   * Called when a peer's notices change or a name is removed. The owner must then call `update`.
   */
  readonly onChange: () => void;
}

export class RuleNameTracker {
  readonly #context: EnforcementContext;
  readonly #readPublished: (purpose: Purpose) => PublishedPorts;
  /**
   * Access to the DNS table and the mesh, or null until `connect` is called. Until then, names in
   * rules are resolved only from the DNS records saved on disk.
   */
  #network: RuleNamesNetwork | null = null;
  #loadedState: ReturnType<typeof load> | null = null;
  /** The saved DNS records, deletions and warnings published by each remote host, by peer name. */
  #notices = new Map<PeerName, readonly RuleNameNotice[]>();
  #publishedRecords: readonly string[] = [];
  /** The DNS names, forward and reverse, that have been looked up since the last `update` began. */
  readonly #lookedUp = new Set<string>();
  #names: DnsNameLookup = NO_NAMES;
  /** The evaluator of the last `update`. */
  #evaluator: RuleEvaluator | null = null;

  constructor(
    context: EnforcementContext,
    readPublished: (purpose: Purpose) => PublishedPorts = () => NO_PUBLISHED_PORTS,
  ) {
    this.#readPublished = readPublished;
    this.#context = context;
  }

  /**
   * Returns the saved DNS name state. It is loaded on first use, because `state.json` is read after
   * this object is created.
   */
  get #state(): ReturnType<typeof load> {
    this.#loadedState ??= load(this.#context.store.state.ruleNames);
    return this.#loadedState;
  }

  get localNames(): LocalNameTracker {
    return this.#state.local;
  }

  /** The problems with names, as of the last call to `update`. */
  get problems(): readonly Problem[] {
    if (this.#network === null) return [];
    const { local, sources, records, closed } = this.#state;
    return removeDuplicateProblems([
      ...local.warnings.map((warning) => this.#describeWarning(warning)),
      ...sources.warnings,
      ...records
        .list()
        .toSorted((a, b) => a.origin - b.origin)
        .flatMap((record) => this.#describeIfUnpublished(record) ?? []),
      ...closed.map((record) => describeClosedRecord(record, this.#names.domain)),
    ])
      .sort((a, b) => (identifyProblem(a) < identifyProblem(b) ? -1 : 1))
      .slice(0, MAX_WARNINGS);
  }

  /** Returns whether a change to a DNS record can change what the rules' names resolve to. */
  dependsOn(entry: DnsNameEntry): boolean {
    return (
      (entry.origin === this.#network?.publishers.self && !isStaticEntry(entry)) ||
      this.#lookedUp.has(canonicalizeDomainName(entry.hostname)) ||
      (isAddressRecord(entry) && this.#lookedUp.has(toReverseLookupName(entry)))
    );
  }

  /** Returns the host on which a rule's source or target was last seen, even before a restart. */
  lastHostOf(endpoint: string): PeerName | undefined {
    return this.#state.lastHosts.get(endpoint);
  }

  /**
   * Subscribes to the saved DNS records, deletions and warnings that other hosts publish. Call this
   * before the mesh starts.
   */
  connect(network: RuleNamesNetwork): void {
    this.#network = network;
    this.#names = recordLookups(network.names, this.#lookedUp);
    network.records.subscribe(HOST_RECORD_TYPE.ruleNames, {
      decode: decodeRuleNameNotices,
      onRecords: (host, lists) => {
        if (host === network.publishers.self) return;
        if (lists.length === 0) this.#notices.delete(host);
        else this.#notices.set(host, lists.flat().slice(0, MAX_NOTICES));
        this.#notices = new Map([...this.#notices].sort(([a], [b]) => a - b));
        network.onChange();
      },
    });
  }

  /**
   * Creates a rule evaluator that uses the current DNS records.
   * @param purpose `enforce` evaluates the traffic that this host filters. `predict` estimates how
   *   each target's own host applies the rules. The estimate relies on data from untrusted hosts,
   *   so use it only for display.
   */
  createEvaluator(rules: readonly AllowRule[], purpose: Purpose): RuleEvaluator {
    const policy = this.#createPolicy();
    return this.#evaluate(
      rules,
      purpose === 'enforce' ? policy : this.#toPrediction(policy),
      purpose,
    );
  }

  /**
   * Resolves the names in the rules again, saves the result, and updates the health warnings and
   * the notices that this host publishes to its peers. Returns the evaluator for enforcement.
   */
  update(rules: readonly AllowRule[], subjects: LocalNameHolders): RuleEvaluator {
    if (this.#network === null) return this.createEvaluator(rules, 'enforce');
    const { names, publishers } = this.#network;
    const { local, sources } = this.#state;
    this.#lookedUp.clear();
    this.#updateRecords(rules, this.#network);
    if (this.#state.closed.length > 0) {
      const current = this.createEvaluator(rules, 'enforce');
      this.#state.closed = this.#state.closed.filter((record) => !isSuperseded(record, current));
    }
    const evaluator = this.createEvaluator(rules, 'enforce');
    this.#evaluator = evaluator;
    local.update(subjects, { table: names.table, domain: names.domain, evaluator, publishers });
    sources.update(evaluator, this.#names);
    this.#updateLastHosts(evaluator, publishers);
    const records = this.#state.records.list();
    // A relayed record is not relayed again, because the next host could not tell when it ends.
    const orphans = records.filter(
      (record) =>
        record.relay === null &&
        publishers.hasRole(publishers.self, record.scope) &&
        !this.#isVouchedFor(record),
    );
    this.#publish([
      ...local.warnings.slice(0, MAX_WARNINGS).map((warning) => ({ warning })),
      ...orphans.map(({ relay: _, ...saved }) => ({ saved })),
      ...[...this.#state.deletions].reverse().map((deleted) => ({ deleted })),
      ...local.formerNames.map((former) => ({ former })),
    ]);
    this.#save();
    return evaluator;
  }

  /**
   * Deletes all saved names, warnings and notices. Call this when the last rule has been removed.
   */
  clear(): void {
    this.#loadedState = load(EMPTY_RULE_NAMES);
    this.#evaluator = null;
    this.#publish([]);
    this.#save();
  }

  /**
   * Deletes the saved DNS names that match a `weave dns-remove` command. Returns whether that
   * released a local name, or a record that is no longer in DNS.
   */
  handleRemove({ hostname, containerId, record }: DnsEntryFilter): boolean {
    if (this.#network === null) return false;
    const { domain } = this.#network.names;
    const state = this.#state;
    const data = record?.type === 'CNAME' ? stripDnsDomain(record.data, domain) : record?.data;
    const isAnyHolder = containerId === undefined || containerId === EXTERNAL_ADDRESS_ID;
    const matches = (name: string, id: string, values: readonly string[]): boolean =>
      (hostname === undefined || stripDnsDomain(hostname, domain) === name) &&
      (id === containerId || (isAnyHolder && (data === undefined || values.includes(data))));
    const isReleased = state.local.release(matches);
    const deleted = [...state.records.list(), ...state.closed].filter((saved) => {
      // Saved records have no container ID, so look it up in the matching DNS table entries.
      const ids = this.#findLive(saved).map((entry) => entry.containerId);
      const isHolder = isAnyHolder || ids.includes(containerId);
      return (
        isHolder &&
        (data ?? saved.data) === saved.data &&
        matches(saved.name, containerId ?? '', [saved.data])
      );
    });
    const deletions = deleted.map((saved) => ({ name: saved.name, data: saved.data }));
    state.deletions = [...state.deletions, ...deletions].slice(-MAX_SAVED_RECORDS);
    this.#save();
    this.#network.onChange();
    return isReleased || deleted.some((saved) => this.#findLive(saved).length === 0);
  }

  /** Returns the warnings about DNS names in access rules, from this host and from its peers. */
  listWarnings(): string[] {
    const remote = [...this.#notices].flatMap(([host, notices]) =>
      notices
        .flatMap(({ warning }) => warning ?? [])
        .slice(0, MAX_WARNINGS)
        .map(
          (warning) =>
            `on ${this.#network?.nicknameOf(host)}, ${formatProblem(this.#describeWarning(warning))}`,
        ),
    );
    return [...this.problems.map(formatProblem), ...remote];
  }

  /**
   * Explains why a target that matches nothing still resolves in DNS. Returns null if it does not.
   */
  explainUntrustedTarget(
    target: string,
    evaluator: RuleEvaluator,
  ): { readonly reason: string; readonly fix: string } | null {
    const untrusted = evaluator.findUntrustedRecord(target);
    if (untrusted === null || this.#network === null) return null;
    const { entry, address } = untrusted;
    const { domain } = this.#names;
    const record = toStaticRecord(entry, domain);
    return {
      reason: `${this.#network.nicknameOf(entry.origin)} published the name ${record.name}, but may not name ${address}`,
      fix: `if that name is legitimate, run '${formatDnsCommand('add', record, domain)}' on an admin, or on the host or approved gateway of ${address}`,
    };
  }

  /** Returns a warning for each saved name that ends or stays if the given hosts are removed. */
  describeRemoval(hosts: ReadonlySet<PeerName>, rules: readonly AllowRule[]): string[] {
    const evaluator = this.createEvaluator(rules, 'predict');
    // An outranked name has no effect, and adopting it could complete the publisher's attack.
    const isOutranked = (record: SavedRecord): boolean => {
      const addresses = evaluator.addressesOfRecord(record);
      const { applied, ignored } = evaluator.match({ addresses, labels: [] });
      const targets = evaluator.targetsNamed(record.name);
      return targets.some((to) => ignored.has(to)) && !targets.some((to) => applied.has(to));
    };
    const { records } = this.#state;
    const ends = (record: SavedRecord) => sourcesOf(record).some(({ origin }) => hosts.has(origin));
    const warnings = records
      .list()
      .filter((record) => ends(record) && !isOutranked(record))
      .filter((record) =>
        records.findByName(record.name).every((copy) => copy.data !== record.data || ends(copy)),
      )
      .map(
        (record) =>
          `${record.data} will refuse the clients that the rules for ${record.name} allow; if that name is legitimate, first run '${formatDnsCommand('add', record, this.#names.domain)}' on this host`,
      );
    const reserved = this.#state.sources.state
      .filter(([, owner]) => owner !== null && hosts.has(owner))
      .map(
        ([name]) =>
          `the source name ${name} will stay reserved, so a workload that takes it gets no access until you confirm it with 'weave dns-add'`,
      );
    return [...new Set(warnings.sort()), ...reserved, ...this.#describePinnedVms(hosts)];
  }

  /**
   * Lists the VMs on the remaining hosts that keep a name that they did not ask for. A removed host
   * may have supplied that name by faking a migration.
   */
  #describePinnedVms(removed: ReadonlySet<PeerName>): string[] {
    if (this.#network === null) return [];
    const { publishers, nicknameOf } = this.#network;
    const own: readonly RuleNameNotice[] = this.localNames.warnings.map((warning) => ({ warning }));
    return [[publishers.self, own] as const, ...this.#notices]
      .filter(([host]) => !removed.has(host))
      .flatMap(([host, notices]) =>
        notices
          .flatMap(({ warning }) => (warning?.code === 'vm-renamed' ? warning : []))
          .slice(0, MAX_WARNINGS)
          .map(
            (warning) =>
              `a name that may have come from a removed host will stay: on ${nicknameOf(host)}, ${formatProblem(this.#describeWarning(warning))}`,
          ),
      );
  }

  #describeWarning(warning: RuleNameWarning): Problem {
    const hasRules = (name: string) => (this.#evaluator?.targetsNamed(name).length ?? 0) > 0;
    return describeRuleNameWarning(warning, this.#names.domain, hasRules);
  }

  /** Returns the previous DNS names whose access rules still apply, from all hosts. */
  listFormerNames(): (FormerName & { readonly origin: PeerName })[] {
    if (this.#network === null) return [];
    const { self } = this.#network.publishers;
    return [
      ...this.localNames.formerNames.map((former) => ({ ...former, origin: self })),
      ...[...this.#notices].flatMap(([origin, notices]) =>
        notices.flatMap(({ former }) => (former === undefined ? [] : { ...former, origin })),
      ),
    ];
  }

  #evaluate(
    rules: readonly AllowRule[],
    policy: DnsRecordTrustPolicy,
    purpose: Purpose = 'enforce',
  ): RuleEvaluator {
    const { ipv6Mapping } = this.#context.hostDeps;
    return new RuleEvaluator(rules, this.#names, ipv6Mapping, policy, () =>
      this.#readPublished(purpose),
    );
  }

  #createPolicy(): DnsRecordTrustPolicy {
    const names = this.#names;
    const self = this.#network?.publishers.self;
    return {
      rankOf: (entry, address) => {
        if (isClosedEntry(entry)) return CLOSED_TARGET.rank;
        if (entry.origin !== self || isSavedCopy(entry)) return this.#rankAsRemote(entry, address);
        // Ignore this host's own DNS record, because local-name-tracker.ts handles its hostname.
        return entry.containerId === HOST_DNS_PSEUDO_CONTAINER_ID
          ? UNTRUSTED_NAME_RANK
          : OWN_NAME_RANK;
      },
      savedRecordsOf: (name) =>
        name === CLOSED_TARGET.name && self !== undefined
          ? this.#state.closed.map((record) => toClosedEntry(record, self, names.domain))
          : this.#state.records
              .findByName(name)
              .map((record) => ({ ...toNameEntry(record, names.domain), isSavedCopy: true })),
      sourceRecordsOf: (name) => this.#state.sources.recordsOf(name, names),
    };
  }

  #toPrediction(policy: DnsRecordTrustPolicy): DnsRecordTrustPolicy {
    const { domain } = this.#names;
    const former = this.listFormerNames().map(({ name, address, origin }) => ({
      name,
      entry: toNameEntry({ name, data: address, origin }, domain),
    }));
    return {
      ...policy,
      savedRecordsOf: (name) => [
        ...policy.savedRecordsOf(name),
        ...former.filter((formerName) => formerName.name === name).map(({ entry }) => entry),
      ],
      rankOf: (entry, address) => {
        if (isClosedEntry(entry)) return CLOSED_TARGET.rank;
        if (former.some((formerName) => formerName.entry === entry)) return OWN_NAME_RANK;
        if (this.#guessEnforcers(address).includes(entry.origin))
          return isSavedCopy(entry) ? this.#rankAsRemote(entry, address) : OWN_NAME_RANK;
        return this.#isLocalOnly(entry, address)
          ? UNTRUSTED_NAME_RANK
          : this.#rankAsRemote(entry, address);
      },
    };
  }

  /** Returns whether this host published a DNS record that no other host trusts for an address. */
  #isLocalOnly(entry: DnsNameEntry, address: Ip | null): boolean {
    const publishers = this.#network?.publishers;
    if (entry.origin !== publishers?.self || publishers.hasRole(entry.origin, address))
      return false;
    const record = toStaticRecord(entry, this.#names.domain);
    return !this.#state.records.isShared(record, entry.origin, address);
  }

  /** Returns the hosts that filter an address. An address with no known owner counts as local. */
  #guessEnforcers(address: Ip | null): readonly PeerName[] {
    if (this.#network === null) return [];
    const { self, gatewaysOf } = this.#network.publishers;
    if (address === null) return [self];
    const named = this.#findOwners(address);
    const owners = named.length > 0 ? named : gatewaysOf(address);
    return owners.length === 0 || owners.includes(self) ? [self] : owners;
  }

  /** Returns the hosts that have named an address as their own, or as that of a workload or VM. */
  #findOwners(address: Ip): PeerName[] {
    const type = address.includes(':') ? 'AAAA' : 'A';
    return [...this.#names.table.lookUpReverse(toReverseLookupName({ type, data: address }))]
      .filter(({ containerId }) => containerId !== EXTERNAL_ADDRESS_ID)
      .map(({ origin }) => origin);
  }

  /** Ranks a DNS record that the target's own host does not currently publish. */
  #rankAsRemote(entry: DnsNameEntry, address: Ip | null): number {
    const record = toStaticRecord(entry, this.#names.domain);
    const position = this.#state.records.positionOf(record, entry.origin, address);
    if (position !== null && isStaticEntry(entry)) return FIRST_SAVED_RANK + position;
    return this.#network?.publishers.hasRole(entry.origin, address)
      ? UNSAVED_RANK
      : UNTRUSTED_NAME_RANK;
  }

  /** Returns the DNS table entries, from any host, with the same name and data as `record`. */
  #findLive(record: StaticRecord): DnsNameEntry[] {
    const { table, domain } = this.#names;
    return [...table.lookUp(`${record.name}.${domain}`)].filter(
      (entry) => isStaticEntry(entry) && isSameRecord(toStaticRecord(entry, domain), record),
    );
  }

  /** Returns whether an admin or an approved gateway currently publishes this DNS record. */
  #isVouchedFor(record: StaticRecord & Pick<SavedRecord, 'scope'>): boolean {
    const hasRole = (origin: PeerName) => this.#network?.publishers.hasRole(origin, record.scope);
    return this.#findLive(record).some(({ origin }) => hasRole(origin));
  }

  #updateRecords(rules: readonly AllowRule[], { names, publishers }: RuleNamesNetwork): void {
    const state = this.#state;
    const { self, hasRole, keyIdOf, isRemoved } = publishers;
    const notices = [...this.#notices].flatMap(([host, list]) =>
      list.map((notice) => ({ host, ...notice })),
    );
    // If a deleted DNS record has been added again, remove it from the list of deletions.
    state.deletions = state.deletions.filter(
      (deletion) =>
        !this.#findLive(deletion).some(
          ({ origin }) => origin === self || hasRole(origin, parseIpOrNull(deletion.data)),
        ),
    );
    const deletersByRecord = new Map<string, PeerName[]>();
    const keyOf = ({ name, data }: StaticRecord): string => `${name} ${data}`;
    for (const { host, deleted } of [
      ...notices,
      ...state.deletions.map((deletion) => ({ host: self, deleted: deletion })),
    ]) {
      if (deleted === undefined) continue;
      deletersByRecord.getOrInsert(keyOf(deleted), []).push(host);
    }
    const isDeleted = (record: StaticRecord & Pick<SavedRecord, 'scope'>): boolean =>
      (deletersByRecord.get(keyOf(record)) ?? []).some(
        (host) => host === self || hasRole(host, record.scope),
      ) && !this.#isVouchedFor(record);
    const isFromRemovedHost = (record: SavedRecord): boolean =>
      sourcesOf(record).some(({ origin, keyId }) => origin !== self && isRemoved(origin, keyId));
    const ended = state.records.list().filter(isFromRemovedHost);
    const closed = new Map([...state.closed, ...ended].map((record) => [keyOf(record), record]));
    state.closed = [...closed.values()]
      .map(({ name, data }) => ({ name, data }))
      .filter((record) => !isDeleted({ ...record, scope: parseIpOrNull(record.data) }));
    const relayed = notices.flatMap(({ host, saved }) =>
      saved !== undefined && hasRole(host, saved.scope) && isWithinScope(saved)
        ? { ...saved, relay: { origin: host, keyId: keyIdOf(host) } }
        : [],
    );
    state.records = new SavedRecords(
      [...state.records.list(), ...relayed].filter(
        (record) => !isDeleted(record) && !isFromRemovedHost(record),
      ),
    );

    // Resolve every rule target, and collect the trusted `weave dns-add` records in order to save
    // them.
    const policy = this.#createPolicy();
    const accepted: SavedRecord[] = [];
    const allTargets = listRuleNames(rules, ['to']);
    const withStatic = new Set(
      allTargets.filter(
        (name) =>
          state.records.findByName(name).length > 0 ||
          [...this.#names.table.lookUpWithHidden(`${name}.${names.domain}`)].some(isStaticEntry),
      ),
    );
    const staticRules = rules.filter(({ to }) => withStatic.has(to));
    const evaluator = this.#evaluate(staticRules, {
      ...policy,
      rankOf: (entry, address) => {
        const { origin, type } = entry;
        const mayName = (scope: Ip | null): boolean => origin === self || hasRole(origin, scope);
        if (isStaticEntry(entry) && !isSavedCopy(entry) && mayName(address)) {
          const scope = type === 'CNAME' && mayName(null) ? null : address;
          const record = toStaticRecord(entry, names.domain);
          const saved = { ...record, origin, keyId: keyIdOf(origin), relay: null, scope };
          // Other hosts keep a record that they accepted before this host lost its role.
          const isShared = hasRole(origin, scope) || state.records.isShared(record, origin, scope);
          accepted.push(isShared ? saved : { ...saved, isLocalOnly: true });
        }
        return policy.rankOf(entry, address);
      },
    });
    const targets = evaluator.namedTargets;
    for (const target of targets) {
      evaluator.targetEntriesOf(target);
      evaluator.targetsNamed(target);
    }
    const used = new Set([
      ...allTargets,
      ...targets.flatMap((to) => evaluator.candidateNamesOf(to)),
    ]);
    const valid = accepted.filter((record) => savedRecordSchema.safeParse(record).success);
    const merged = new SavedRecords([...state.records.list(), ...valid]).list();
    const isUsed = ({ name }: StaticRecord): boolean => used.has(name);
    state.records = new SavedRecords(merged.filter(isUsed).slice(0, MAX_SAVED_RECORDS));
    // Keep each deletion for as long as a rule refers to the name, so that hosts that are offline
    // now can still learn of it.
    state.deletions = state.deletions.filter(isUsed);
    state.closed = state.closed.filter(isUsed).slice(0, MAX_SAVED_RECORDS);
  }

  #updateLastHosts(evaluator: RuleEvaluator, { gatewaysOf, isRemoved }: PublisherCheck): void {
    const findHosts = (endpoint: string): readonly PeerName[] => {
      const address = parseEndpointCidr(endpoint)?.address;
      if (address !== undefined) return [...this.#findOwners(address), ...gatewaysOf(address)];
      // A name from `weave dns-add` does not say which host has its address.
      const entries = isNamedEndpoint(endpoint) ? evaluator.entriesOf(endpoint) : [];
      return entries.flatMap((entry) => (isStaticEntry(entry) ? [] : entry.origin));
    };
    const lastHosts = new Map<string, PeerName>();
    for (const endpoint of new Set(evaluator.rules.flatMap(({ from, to }) => [from, to]))) {
      const [host = this.lastHostOf(endpoint)] = findHosts(endpoint);
      if (host !== undefined && !isRemoved(host)) lastHosts.set(endpoint, host);
    }
    this.#state.lastHosts = lastHosts;
  }

  #describeIfUnpublished(record: SavedRecord): Problem | null {
    if (this.#network === null || this.#findLive(record).length > 0) return null;
    const { names, publishers, nicknameOf } = this.#network;
    const { name, data, origin } = record;
    const host = nicknameOf(origin);
    const [add, remove] = (['add', 'remove'] as const).map((verb) =>
      formatDnsCommand(verb, record, names.domain),
    );
    // The absence of a host is no reason to lift the protection.
    const [cause, fix] = publishers.isAbsent(origin)
      ? [
          `${host}, which published that name, is unreachable`,
          `the name will resolve again when ${host} returns`,
        ]
      : [
          `${host} no longer publishes that name`,
          origin === publishers.self
            ? `to restore the name, run '${add}'`
            : `if ${data} is no longer in use, run '${remove}' on an admin`,
        ];
    const text = `the access rules for ${name} still apply to ${data}, although ${cause}`;
    return RULE_NAME_KEPT.create(`rules/${name} ${data}`, text, fix);
  }

  #publish(all: readonly RuleNameNotice[]): void {
    const notices = all.slice(0, MAX_NOTICES);
    const texts = Array.from(
      { length: Math.ceil(notices.length / NAME_NOTICES_PER_RECORD) },
      (_, at) =>
        JSON.stringify(
          notices.slice(at * NAME_NOTICES_PER_RECORD, (at + 1) * NAME_NOTICES_PER_RECORD),
        ),
    );
    const before = this.#publishedRecords;
    this.#publishedRecords = texts;
    for (let number = 0; number < Math.max(texts.length, before.length); number++) {
      if (texts[number] === before[number]) continue;
      const content = encodeUtf8(texts[number] ?? '');
      this.#network?.records.publish(HOST_RECORD_TYPE.ruleNames, number, content);
    }
  }

  #save(): void {
    const { store } = this.#context;
    const { records, closed, deletions, local, sources, lastHosts } = this.#state;
    const ruleNames = {
      records: [...records.list()],
      closed,
      deletions,
      ...local.state,
      sourceOwners: sources.state,
      lastHosts: [...lastHosts],
    };
    if (!isDeepStrictEqual(ruleNames, store.state.ruleNames)) store.update({ ruleNames });
  }
}

const isSavedCopy = (entry: DnsNameEntry): boolean => 'isSavedCopy' in entry;

/** Returns the hosts that a saved record depends on: its publisher, and its relay if it has one. */
const sourcesOf = (record: SavedRecord) =>
  record.relay === null ? [record] : [record, record.relay];

/** Returns a view of the DNS table that adds each name that is looked up to `names`. */
function recordLookups(source: DnsNameLookup, names: Set<string>): DnsNameLookup {
  const { table, domain } = source;
  const record = (name: string): string => {
    names.add(name);
    return name;
  };
  return {
    domain,
    mainNameOf: (entry) => source.mainNameOf?.(entry) ?? null,
    table: {
      guard: table.guard,
      localPeer: table.localPeer,
      entriesOf: (origin) => table.entriesOf(origin),
      lookUp: (name) => table.lookUp(record(name)),
      lookUpWithHidden: (name) => table.lookUpWithHidden(record(name)),
      lookUpReverse: (name) => table.lookUpReverse(record(name)),
    },
  };
}

const NO_NAMES = { table: new DnsNameTable(), domain: 'invalid.' };

const load = (saved: RuleNamesState) => ({
  records: new SavedRecords(saved.records),
  closed: saved.closed,
  deletions: saved.deletions,
  local: new LocalNameTracker(saved),
  sources: new SourceNameOwners(saved.sourceOwners),
  lastHosts: new Map(saved.lastHosts),
});

/**
 * Returns whether a saved record's address equals its `scope`, which is the address for which the
 * sender's authority was checked. A CNAME record always passes.
 */
const isWithinScope = ({ data, scope }: Pick<SavedRecord, 'data' | 'scope'>): boolean =>
  parseIpOrNull(data) === null || data === scope;
