/**
 * The rules of the network. Every host stores all of them, and each stands on the page of one host
 * in the network's book: at first on that of its author. When that host is gone, the present host
 * with the lowest name repeats the record, and if it doesn't, more and more others do.
 *
 *   for each record: edition u48 ‖ 1 in force, 0 removed ‖ n u8 ‖ text n
 *
 * Of two records with one text the higher edition counts, so hosts that have heard the same records
 * have the same rules, in whatever order they heard them.
 */
import { ByteReader, ByteWriter, equalBytes, fromUtf8, utf8 } from '../../core/bytes.js';
import { DecodeError, RequestError } from '../../core/errors.js';
import type { PeerName } from '../../core/peer-name.js';
import { type PageBook, SUBJECT } from '../../mesh/book/page.js';
import { type AllowRule, ruleOf, ruleText } from './rule.js';

export interface RuleRecord {
  /** See `ruleText`. */
  readonly text: string;
  /** The time of the change in milliseconds since 1970, or more. */
  readonly edition: number;
  readonly isOn: boolean;
}

export const MAX_RULES = 1000;
/** With those of removed rules, of which the oldest go first. */
const MAX_RECORDS = 2 * MAX_RULES;
const RECORDS_ON_PAGE = 100;
/** As this limit moves on, nobody can write an edition that has no successor. A century. */
const MAX_AHEAD_MS = 100 * 365 * 24 * 3600_000;
/** After each such time, twice as many hosts repeat what stands on no page. */
const TURN_MS = 2000;

export interface SharedRulesDeps {
  readonly self: PeerName;
  readonly book: Pick<PageBook, 'follow' | 'write'>;
  /** Number of present hosts that write pages and have a lower name. */
  readonly rank: () => number;
  readonly wallMs: () => number;
  /** The records have changed, and are to be stored. */
  readonly onChange: (records: readonly RuleRecord[]) => void;
}

export class SharedRules {
  readonly #deps: SharedRulesDeps;
  /** By text. BOUNDED by MAX_RECORDS. */
  #records = new Map<string, RuleRecord>();
  /** What other hosts have on their pages. BOUNDED by the book. */
  readonly #told = new Map<PeerName, readonly RuleRecord[]>();
  /** Hosts that have a rule in force which only newer routers understand. BOUNDED likewise. */
  readonly #newerHosts = new Set<PeerName>();
  /** Texts on our pages. */
  #own = new Set<string>();
  #pages: readonly Uint8Array[] = [];
  /** Since when some record stands on no page. */
  #orphanedMs: number | null = null;
  #isDue = true;

  constructor(stored: readonly RuleRecord[], deps: SharedRulesDeps) {
    this.#deps = deps;
    this.#merge(stored.filter(({ text }) => ruleOf(text) !== null));
    deps.book.follow(SUBJECT.rules, {
      decode: readPage,
      onPages: (host, pages) => {
        if (pages.length === 0) this.#told.delete(host);
        else this.#told.set(host, pages.flatMap(({ known }) => known).slice(-MAX_RECORDS));
        if (pages.some(({ hasNewer }) => hasNewer)) this.#newerHosts.add(host);
        else this.#newerHosts.delete(host);
        this.#isDue = true;
        this.#take(this.#told.get(host) ?? []);
      },
    });
  }

  /** Why this host doesn't have all rules of the network; null: it has. */
  get fault(): string | null {
    return this.#newerHosts.size === 0 ? null : 'some rules need a newer version: update Weave Net';
  }

  /** @throws {RequestError} `rule-unknown`, `too-many-rules` */
  set(rule: AllowRule, isOn: boolean): void {
    const text = ruleText(rule);
    const known = this.#records.get(text);
    if (!isOn && known?.isOn !== true) {
      throw new RequestError('rule-unknown', "there is no such rule; 'weave allow' lists them");
    }
    if (isOn && known?.isOn !== true && rulesIn(this.#records.values()).length >= MAX_RULES) {
      const advice = 'give workloads a common name, and write one rule for it';
      throw new RequestError('too-many-rules', `at most ${MAX_RULES} rules: ${advice}`, 409);
    }
    const edition = Math.max(Math.floor(this.#deps.wallMs()), (known?.edition ?? 0) + 1);
    this.#merge([{ text, edition, isOn }]);
    this.#deps.onChange([...this.#records.values()]);
    this.#own.add(text);
    this.#write();
  }

  /** To be called every second. */
  check(nowMs: number): void {
    if (!this.#isDue && this.#orphanedMs === null) return;
    this.#isDue = false;
    const { self, rank } = this.#deps;
    const elsewhere = new Set<string>();
    for (const [host, records] of this.#told) {
      // Some may have been too far ahead of our clock.
      this.#take(records);
      for (const record of records) {
        const known = this.#records.get(record.text);
        if (known === undefined || isNewer(known, record)) continue;
        elsewhere.add(record.text);
        if (host < self) this.#own.delete(record.text);
      }
    }
    const orphans = [...this.#records.keys()].filter(
      (text) => !elsewhere.has(text) && !this.#own.has(text),
    );
    this.#orphanedMs = orphans.length === 0 ? null : (this.#orphanedMs ?? nowMs);
    if (this.#orphanedMs !== null && nowMs - this.#orphanedMs >= Math.log2(rank() + 1) * TURN_MS) {
      for (const text of orphans) this.#own.add(text);
    }
    this.#write();
  }

  #take(records: readonly RuleRecord[]): void {
    const latest = this.#deps.wallMs() + MAX_AHEAD_MS;
    const timely = records.filter(({ edition }) => edition <= latest);
    if (timely.length < records.length) this.#isDue = true;
    const taken = this.#merge(timely);
    for (const { text } of taken) this.#own.delete(text);
    if (taken.length > 0) this.#deps.onChange([...this.#records.values()]);
  }

  /** @returns those that count now. */
  #merge(records: readonly RuleRecord[]): RuleRecord[] {
    const fresh = records.filter((record) => {
      const known = this.#records.get(record.text);
      const isFresh = known === undefined || isNewer(record, known);
      if (isFresh) this.#records.set(record.text, record);
      return isFresh;
    });
    if (this.#records.size > MAX_RECORDS) {
      const kept = [...this.#records.values()].sort(inOrderOfKeeping).slice(0, MAX_RECORDS);
      this.#records = new Map(kept.map((record) => [record.text, record]));
      this.#own = new Set([...this.#own].filter((text) => this.#records.has(text)));
    }
    return fresh.filter((record) => this.#records.get(record.text) === record);
  }

  #write(): void {
    const own = [...this.#own].flatMap((text) => this.#records.get(text) ?? []);
    const before = this.#pages;
    const length = Math.max(Math.ceil(own.length / RECORDS_ON_PAGE), before.length);
    this.#pages = Array.from({ length }, (_, number) =>
      encodeRecords(own.slice(number * RECORDS_ON_PAGE, (number + 1) * RECORDS_ON_PAGE)),
    );
    for (const [number, page] of this.#pages.entries()) {
      const isSame = number < before.length && equalBytes(page, before[number] as Uint8Array);
      if (!isSame) this.#deps.book.write(SUBJECT.rules, number, page);
    }
  }
}

/** @returns those in force, in the order of their targets. */
export const rulesIn = (records: Iterable<RuleRecord>): AllowRule[] =>
  [...records]
    .flatMap(({ text, isOn }) => (isOn ? (ruleOf(text) ?? []) : []))
    .sort((a, b) => (`${a.to} ${ruleText(a)}` < `${b.to} ${ruleText(b)}` ? -1 : 1));

const isNewer = (a: RuleRecord, b: RuleRecord): boolean =>
  a.edition === b.edition ? b.isOn && !a.isOn : a.edition > b.edition;

/** A flood of new rules must not push out those that were there. */
const inOrderOfKeeping = (a: RuleRecord, b: RuleRecord): number =>
  Number(b.isOn) - Number(a.isOn) ||
  (a.isOn ? a.edition - b.edition : b.edition - a.edition) ||
  (a.text < b.text ? -1 : 1);

export function encodeRecords(records: readonly RuleRecord[]): Uint8Array {
  const writer = new ByteWriter();
  for (const { text, edition, isOn } of records) {
    writer.u48be(edition).u8(Number(isOn)).u8(text.length).bytes(utf8(text));
  }
  return writer.finish();
}

function readPage(content: Uint8Array): { known: RuleRecord[]; hasNewer: boolean } {
  const records = decodeRecords(content);
  const known = new Set(records.filter(({ text }) => ruleOf(text) !== null));
  return { known: [...known], hasNewer: records.some((one) => one.isOn && !known.has(one)) };
}

/** @throws {DecodeError} */
export function decodeRecords(content: Uint8Array): RuleRecord[] {
  const reader = new ByteReader(content);
  const records: RuleRecord[] = [];
  for (let count = 1; reader.remaining > 0; count++) {
    if (count > RECORDS_ON_PAGE) throw new DecodeError('rules-invalid', 'too many rules on a page');
    const [edition, isOn] = [reader.u48be(), reader.u8() === 1];
    const text = fromUtf8(reader.bytes(reader.u8()));
    records.push({ text, edition, isOn });
  }
  return records;
}
