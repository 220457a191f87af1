/**
 * Replicates the `weave allow` rules in a network without a password, where any host may change
 * them. Every host stores all rules, but only one host publishes each rule in the record store.
 * Initially, that is the host on which the rule was created. If the publisher leaves, the remaining
 * host with the lowest peer name republishes the rule. The longer a rule stays unpublished, the
 * more hosts try to republish it.
 *
 * Rules are published in batches. Each rule in a batch is encoded as the following fields:
 *
 *    version  6 bytes, big-endian
 *    state    1 byte: 1 if the rule is active, 0 if it was removed
 *    author   6 bytes: the peer name of the host that made the change, or 0 if it is unknown
 *    length   1 byte: the size of the text in bytes
 *    text     the rule's canonical text
 *
 * For the same rule text, the higher version wins. Hosts that have received the same records
 * therefore have the same rules, regardless of the order of arrival.
 */
import { ByteReader, ByteWriter, decodeUtf8, encodeUtf8, equalBytes } from '../../core/bytes.js';
import { DecodeError } from '../../core/errors.js';
import type { PeerName } from '../../core/peer-name.js';
import { HOST_RECORD_TYPE, type RecordPubSub } from '../../mesh/records/record.js';
import { MAX_RULES, parseCanonicalRule } from './rule.js';

export interface RuleRecord {
  /** The rule's canonical text. */
  readonly text: string;
  /**
   * The version number of this rule's state. When hosts disagree about a rule, the higher version
   * wins. The value is the Unix time of the change in milliseconds, or the previous version plus
   * one if that is greater.
   */
  readonly version: number;
  readonly isActive: boolean;
  /** The host that made the change. It is not authenticated, and is only shown to the user. */
  readonly author?: PeerName | undefined;
}

/**
 * Maximum number of rules to store, counting both active rules and tombstones for removed rules.
 * When the limit is exceeded, the oldest tombstones are evicted first.
 */
const MAX_RECORDS = 2 * MAX_RULES;
const RULES_PER_BATCH = 100;
/**
 * A rule update is ignored if its version, which is a timestamp, is more than this far ahead of the
 * local clock (100 years). Without a limit, an attacker could publish the highest possible version,
 * and the rule could never be changed again.
 */
const MAX_AHEAD_MS = 100 * 365 * 24 * 3600_000;
/**
 * Determines how long a host waits before republishing a rule whose publisher has left the mesh.
 * The delay is this constant multiplied by log2(n + 1), where n is the number of hosts with a lower
 * peer name. The stagger keeps all hosts from republishing the rule at the same time.
 */
const REPUBLISH_STEP_MS = 2000;

export interface AllowRuleReplicatorDeps {
  readonly self: PeerName;
  readonly recordStore: Pick<RecordPubSub, 'subscribe' | 'publish'>;
  /**
   * Returns the number of connected Weave Net 3 peers whose peer name is lower than this host's.
   * The higher the number, the longer this host waits before republishing a rule that has lost its
   * publisher.
   */
  readonly rank: () => number;
  readonly wallMs: () => number;
  /**
   * Called with all rules, including removed ones, whenever they change. The callback should save
   * them to disk.
   */
  readonly onChange: (records: readonly RuleRecord[]) => void;
}

export class AllowRuleReplicator {
  readonly #deps: AllowRuleReplicatorDeps;
  /**
   * The latest known state of every rule, including removed rules, keyed by the rule's canonical
   * text. It holds at most MAX_RECORDS entries.
   */
  #records = new Map<string, RuleRecord>();
  /**
   * The rules that each of the other hosts currently publishes to the mesh, keyed by peer name.
   */
  readonly #remoteRecords = new Map<PeerName, readonly RuleRecord[]>();
  /**
   * The hosts that publish an active rule in a format that this version of Weave Net cannot parse.
   */
  readonly #newerHosts = new Set<PeerName>();
  /** The texts of the rules that this host publishes. */
  #published = new Set<string>();
  #batches: readonly Uint8Array[] = [];
  /**
   * The time at which this host first noticed a rule that no host is publishing to the mesh. Null
   * if every rule is being published.
   */
  #orphanedMs: number | null = null;
  #isDue = true;

  constructor(stored: readonly RuleRecord[], deps: AllowRuleReplicatorDeps) {
    this.#deps = deps;
    this.#merge(stored.filter(({ text }) => parseCanonicalRule(text) !== null));
    deps.recordStore.subscribe(HOST_RECORD_TYPE.rules, {
      decode: decodeRuleBatch,
      onRecords: (host, batches) => {
        if (batches.length === 0) this.#remoteRecords.delete(host);
        else
          this.#remoteRecords.set(host, batches.flatMap(({ known }) => known).slice(-MAX_RECORDS));
        if (batches.some(({ hasNewer }) => hasNewer)) this.#newerHosts.add(host);
        else this.#newerHosts.delete(host);
        this.#isDue = true;
        this.#receive(this.#remoteRecords.get(host) ?? []);
      },
    });
  }

  /** Whether another host publishes an active rule that this version of Weave Net cannot parse. */
  get hasUnparsableRules(): boolean {
    return this.#newerHosts.size > 0;
  }

  /**
   * Adds and removes rules, and publishes the changes. Other hosts apply up to RULES_PER_BATCH
   * changes atomically. Beyond that, the additions are published first, so that a target whose
   * rules are replaced stays closed.
   */
  set(changes: readonly Pick<RuleRecord, 'text' | 'isActive'>[]): void {
    const { self: author, wallMs, onChange } = this.#deps;
    const nowMs = Math.floor(wallMs());
    const records = changes
      .toSorted((a, b) => Number(b.isActive) - Number(a.isActive))
      .map(({ text, isActive }) => {
        const version = Math.max(nowMs, (this.#records.get(text)?.version ?? 0) + 1);
        return { text, version, isActive, author };
      });
    this.#merge(records);
    onChange([...this.#records.values()]);
    // If several rules change, move them to the first batch so that they arrive together. If only
    // one changes, leave it in its batch, so that no other batch has to be published again.
    const texts = records.map(({ text }) => text);
    const published = [...this.#published];
    this.#published = new Set(
      texts.length > 1 ? [...texts, ...published] : [...published, ...texts],
    );
    this.#write();
  }

  /**
   * Ensures that each rule is published to the mesh by exactly one host. If no host publishes a
   * rule, this host starts to publish it after a delay. If two hosts publish the same rule, the
   * host with the higher peer name stops. Call this periodically.
   */
  check(nowMs: number): void {
    if (!this.#isDue && this.#orphanedMs === null) return;
    this.#isDue = false;
    const { self, rank } = this.#deps;
    const publishedByOthers = new Set<string>();
    for (const [host, records] of this.#remoteRecords) {
      // Process the remote host's rule updates again. An update that was ignored because its
      // timestamp was too far in the future may be acceptable by now.
      this.#receive(records);
      for (const record of records) {
        const known = this.#records.get(record.text);
        if (known === undefined || isNewer(known, record)) continue;
        publishedByOthers.add(record.text);
        if (host < self) this.#published.delete(record.text);
      }
    }
    const orphans = [...this.#records.keys()].filter(
      (text) => !publishedByOthers.has(text) && !this.#published.has(text),
    );
    this.#orphanedMs = orphans.length === 0 ? null : (this.#orphanedMs ?? nowMs);
    if (
      this.#orphanedMs !== null &&
      nowMs - this.#orphanedMs >= Math.log2(rank() + 1) * REPUBLISH_STEP_MS
    ) {
      for (const text of orphans) this.#published.add(text);
    }
    this.#write();
  }

  #receive(records: readonly RuleRecord[]): void {
    const latest = this.#deps.wallMs() + MAX_AHEAD_MS;
    const acceptableRecords = records.filter(({ version }) => version <= latest);
    if (acceptableRecords.length < records.length) this.#isDue = true;
    const taken = this.#merge(acceptableRecords);
    for (const { text } of taken) this.#published.delete(text);
    if (taken.length > 0) this.#deps.onChange([...this.#records.values()]);
  }

  /**
   * Stores each rule update that is newer than the known state of its rule. Returns the updates
   * that were stored.
   */
  #merge(records: readonly RuleRecord[]): RuleRecord[] {
    const fresh = records.filter((record) => {
      const known = this.#records.get(record.text);
      const isFresh = known === undefined || isNewer(record, known);
      if (isFresh) this.#records.set(record.text, record);
      return isFresh;
    });
    if (this.#records.size > MAX_RECORDS) {
      const kept = [...this.#records.values()].sort(byRetentionPriority).slice(0, MAX_RECORDS);
      this.#records = new Map(kept.map((record) => [record.text, record]));
      this.#published = new Set([...this.#published].filter((text) => this.#records.has(text)));
    }
    return fresh.filter((record) => this.#records.get(record.text) === record);
  }

  #write(): void {
    const publishedRecords = [...this.#published].flatMap((text) => this.#records.get(text) ?? []);
    const before = this.#batches;
    const length = Math.max(Math.ceil(publishedRecords.length / RULES_PER_BATCH), before.length);
    this.#batches = Array.from({ length }, (_, number) =>
      encodeRuleRecords(
        publishedRecords.slice(number * RULES_PER_BATCH, (number + 1) * RULES_PER_BATCH),
      ),
    );
    for (const [number, batch] of this.#batches.entries()) {
      const isSame = number < before.length && equalBytes(batch, before[number] as Uint8Array);
      if (!isSame) this.#deps.recordStore.publish(HOST_RECORD_TYPE.rules, number, batch);
    }
  }
}

const isNewer = (a: RuleRecord, b: RuleRecord): boolean =>
  a.version === b.version ? b.isActive && !a.isActive : a.version > b.version;

/**
 * A comparator that sorts first the rules that are most important to keep when the storage limit is
 * reached. Active rules come first, from oldest to newest, so that a flood of new rules cannot
 * evict existing rules. Removed rules follow, from newest to oldest.
 */
const byRetentionPriority = (a: RuleRecord, b: RuleRecord): number =>
  Number(b.isActive) - Number(a.isActive) ||
  (a.isActive ? a.version - b.version : b.version - a.version) ||
  (a.text < b.text ? -1 : 1);

export function encodeRuleRecords(records: readonly RuleRecord[]): Uint8Array {
  const writer = new ByteWriter();
  for (const { text, version, isActive, author = 0 } of records) {
    writer.u48be(version).u8(Number(isActive)).u48be(author);
    writer.u8(text.length).bytes(encodeUtf8(text));
  }
  return writer.finish();
}

/** Decodes a batch of rule records, and keeps only the rules that this version can parse. */
export function decodeRuleBatch(content: Uint8Array): { known: RuleRecord[]; hasNewer: boolean } {
  const records = decodeRuleRecords(content);
  const known = new Set(records.filter(({ text }) => parseCanonicalRule(text) !== null));
  return { known: [...known], hasNewer: records.some((one) => one.isActive && !known.has(one)) };
}

/**
 * Decodes a batch of rule records.
 * @throws {DecodeError} If the data is malformed or has too many records.
 */
export function decodeRuleRecords(content: Uint8Array): RuleRecord[] {
  const reader = new ByteReader(content);
  const records: RuleRecord[] = [];
  for (let count = 1; reader.remaining > 0; count++) {
    if (count > RULES_PER_BATCH)
      throw new DecodeError('rules-invalid', 'too many rules in one record');
    const [version, isActive] = [reader.u48be(), reader.u8() === 1];
    const author = reader.u48be() as PeerName;
    const text = decodeUtf8(reader.bytes(reader.u8()));
    records.push({ text, version, isActive, ...(author !== 0 && { author }) });
  }
  return records;
}
