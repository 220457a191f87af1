/** Decides when this host's publications are tested, and publishes their verdicts. */
import { isDeepStrictEqual } from 'node:util';
import { nextBackoffMs } from '../../lib/core/backoff.ts';
import type { Clock } from '../../lib/core/clock.ts';
import { createFactMap } from '../../lib/core/facts.ts';
import { SerialQueue } from '../../lib/core/promises.ts';
import type { Publication } from './publication.ts';
import { isFailure, mainFindingOf, type Verdict, verdictOf } from './verdict.ts';

/** How often `check` must be called, while `hasWork`. */
export const CHECK_INTERVAL_MS = 2_500;
/** A new failure is soon tested again. Every other verdict is tested once a minute. */
const RETEST_BACKOFF = { firstMs: CHECK_INTERVAL_MS, maxMs: 60_000 };

interface SchedulerDeps {
  readonly clock: Pick<Clock, 'nowMs'>;
  /** Lists the publications that lead to this host. */
  list(): readonly Publication[];
  /** Returns a value for each publication, whose change calls for a new test. */
  describeInputs(publications: readonly Publication[]): unknown[];
  test(publications: readonly Publication[]): Promise<Verdict[]>;
  publish(verdicts: readonly (readonly [text: string, Verdict])[]): void;
  forget(text: string): void;
}

interface Entry {
  readonly verdict: Verdict;
  readonly inputs: unknown;
  readonly backoffMs: number;
  readonly dueMs: number;
  /** Whether the last test has failed once without a known cause, and so was not believed. */
  readonly isInDoubt: boolean;
}

interface Round {
  readonly texts: Set<string>;
  /** The publications for which a command waits. */
  readonly requested: Set<string>;
  readonly finished: Promise<void>;
}

export class TestScheduler {
  readonly #deps: SchedulerDeps;
  readonly #queue = new SerialQueue();
  /** The results of the current publications, by text. */
  readonly #entries = createFactMap<string, Entry>();
  /** The round that has not started yet. All callers share it, so at most two rounds are open. */
  #next: Round | null = null;

  constructor(deps: SchedulerDeps) {
    this.#deps = deps;
  }

  /** Whether there is a publication to test, or a verdict to withdraw. It is a fact. */
  get hasWork(): boolean {
    return this.#deps.list().length + this.#entries.size > 0;
  }

  /** Tests the publications that are due, or whose inputs have changed. */
  check(): Promise<void> | undefined {
    const all = this.#deps.list();
    const nowMs = this.#deps.clock.nowMs();
    const inputs = this.#deps.describeInputs(all);
    const due = all.filter(({ text }, at) => {
      const entry = this.#entries.get(text);
      return !entry || entry.dueMs <= nowMs || !isDeepStrictEqual(entry.inputs, inputs[at]);
    });
    if (due.length === 0 && all.length === this.#entries.size) return undefined;
    return this.#joinNextRound(due).finished;
  }

  /** Returns the verdicts of a test that starts after this call. */
  async testNow(publications: readonly Publication[]): Promise<Verdict[]> {
    const round = this.#joinNextRound(publications);
    for (const { text } of publications) round.requested.add(text);
    await round.finished;
    return publications.map(
      ({ text }) => this.#entries.get(text)?.verdict ?? verdictOf('target-not-applied'),
    );
  }

  #joinNextRound(publications: readonly Publication[]): Round {
    if (this.#next === null) {
      const parts = { texts: new Set<string>(), requested: new Set<string>() };
      this.#next = { ...parts, finished: this.#queue.run('', () => this.#run(parts)) };
    }
    for (const { text } of publications) this.#next.texts.add(text);
    return this.#next;
  }

  async #run({ texts, requested }: Omit<Round, 'finished'>): Promise<void> {
    // Let the caller that has opened the round add its publications.
    await Promise.resolve();
    this.#next = null;
    const deps = this.#deps;
    const publications = deps.list().filter(({ text }) => texts.has(text));
    const inputs = deps.describeInputs(publications);
    const verdicts = publications.length === 0 ? [] : await deps.test(publications);
    for (const [at, { text }] of publications.entries())
      this.#record(text, verdicts[at] as Verdict, inputs[at], requested.has(text));
    const current = new Set(deps.list().map(({ text }) => text));
    for (const text of [...this.#entries.keys()].filter((each) => !current.has(each))) {
      this.#entries.delete(text);
      deps.forget(text);
    }
    deps.publish([...this.#entries].map(([text, { verdict }]) => [text, verdict]));
  }

  #record(text: string, verdict: Verdict, inputs: unknown, isRequested: boolean): void {
    const last = this.#entries.get(text);
    const hasFailed = (each: Verdict): boolean => isFailure(mainFindingOf(each));
    // One lost probe must not raise an alarm.
    const isInDoubt =
      last !== undefined &&
      !(isRequested || last.isInDoubt || hasFailed(last.verdict)) &&
      hasFailed(verdict) &&
      isDeepStrictEqual(last.inputs, inputs);
    const isSteady = isDeepStrictEqual(last?.verdict, verdict);
    const isSettled = !isInDoubt && !hasFailed(verdict);
    const backoffMs = isSettled
      ? RETEST_BACKOFF.maxMs
      : nextBackoffMs(RETEST_BACKOFF, isSteady ? (last?.backoffMs ?? 0) : 0);
    this.#entries.set(text, {
      ...{ inputs, isInDoubt, backoffMs },
      verdict: isInDoubt ? last.verdict : verdict,
      dueMs: this.#deps.clock.nowMs() + backoffMs,
    });
  }
}
