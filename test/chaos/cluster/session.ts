/** Runs steps on one cluster, and checks each of them. */
import { settle } from '../settle.ts';
import { type Violation, violation } from '../violation.ts';
import { listStages } from './checks.ts';
import { hasFault, isFollowing, type Model, NODES } from './model.ts';
import { Monitor } from './monitor.ts';
import { OPERATIONS, type Step } from './operations.ts';
import { recoveryLimitMs, TIMERS, type Timer } from './recovery.ts';
import type { Testbed } from './testbed.ts';

/** A router may apply a change this long after the checks have passed, if it affects no probe. */
const UNSEEN_CHANGE_MS = 3000;

export interface StepResult {
  /** How long the action itself took. */
  readonly actionMs: number;
  /** When the last check failed, counted from the end of the action. */
  readonly recoveryMs: number;
  readonly timers: readonly Timer[];
  readonly limitMs: number;
  /** The last failure that went away in time. */
  readonly waitedFor: Violation | undefined;
  readonly pauseMs: number;
  readonly violations: readonly Violation[];
}

export class Session {
  model: Model;
  readonly #testbed: Testbed;
  readonly #monitor: Monitor;
  /** The earlier versions of the model, each with the time at which the next one replaced it. */
  readonly #history: { readonly model: Model; readonly untilMs: number }[] = [];
  /** The time before which each node is known to have applied all changes. */
  readonly #syncedMs = new Map<string, number>();
  /** The time at which each timer that an earlier step left running ends. */
  readonly #lingering = new Map<Timer, number>();

  constructor(testbed: Testbed, model: Model) {
    this.#testbed = testbed;
    this.model = model;
    this.#monitor = new Monitor(testbed, model, (node) => this.#versionsOf(node));
  }

  /** @param isReported Returns false for a violation that does not count as a failure. */
  async run(step: Step, isReported: (found: Violation) => boolean): Promise<StepResult> {
    const testbed = this.#testbed;
    const { model, operation } = step;
    const startedMs = performance.now();
    this.#history.push({ model: this.model, untilMs: startedMs });
    this.model = model;
    this.#monitor.beginStep(step);
    const failures = await step.run(testbed).then(
      () => step.review?.(testbed) ?? [],
      (error: Error) => [violation('step-failed', operation, error.message)],
    );
    const actionMs = performance.now() - startedMs;
    const timers = [...this.#backgroundTimers(), ...step.timers];
    if (step.lingering !== undefined) {
      this.#lingering.set(step.lingering, performance.now() + TIMERS[step.lingering][0] * 1000);
    }
    const named = NODES.find((node) => step.title.includes(node));
    const stages = listStages({
      testbed,
      model,
      versionsOf: (node) => (isFollowing(model, node) ? [model] : this.#versionsOf(node)),
      doctorNode: OPERATIONS[operation]?.kind === 'object' ? null : (named ?? 'node-1'),
    });
    const setback = await settle(stages, () => recoveryLimitMs(timers), isReported);
    for (const node of NODES.filter((name) => isFollowing(model, name))) {
      this.#syncedMs.set(node, performance.now() - UNSEEN_CHANGE_MS);
    }
    const late = setback?.isFinal ? setback.violations : [];
    return {
      actionMs,
      recoveryMs: setback?.atMs ?? 0,
      timers,
      limitMs: recoveryLimitMs(timers),
      waitedFor: setback?.violations[0],
      pauseMs: this.#monitor.longestPauseMs,
      violations: [...failures, ...this.#monitor.takeViolations(), ...late].filter(isReported),
    };
  }

  stop(): void {
    this.#monitor.stop();
  }

  /** Returns the timers that earlier steps have left running. */
  #backgroundTimers(): Timer[] {
    const running = [...this.#lingering].filter(([, endMs]) => endMs > performance.now());
    // A pod that has never been ready lets its container exit if its router is killed.
    const upgrade: Timer[] = ['redial', 'containerBackoff', 'sandboxRetry'];
    const isUpgrading = hasFault(this.model, 'upgrading');
    return [...running.map(([timer]) => timer), ...(isUpgrading ? upgrade : [])];
  }

  #versionsOf(node: string): Model[] {
    const syncedMs = this.#syncedMs.get(node) ?? 0;
    const earlier = this.#history.filter(({ untilMs }) => untilMs > syncedMs);
    return [...earlier.map(({ model }) => model), this.model];
  }
}
