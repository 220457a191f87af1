/** Runs one application with bridges and on Weave Net, and compares them after each step. */
import { setTimeout as delay } from 'node:timers/promises';
import { recoveryLimitMs, type Timer } from '../recovery.ts';
import { type Stage, settle } from '../settle.ts';
import { type Check, type Violation, violation } from '../violation.ts';
import { type Application, HOSTS, type HostName, replicasOf } from './application.ts';
import { listAttacks, listIntrusions } from './attacks.ts';
import {
  checkAddresses,
  checkDoctor,
  checkLeaks,
  checkStatus,
  listAddresses,
  orViolation,
  unless,
} from './checks.ts';
import {
  listClientAddresses,
  listConnections,
  listInterfaceNames,
  listLookups,
  listRunning,
  NOTHING,
  type Question,
  type Situation,
} from './questions.ts';
import { finishAll, Site } from './site.ts';
import type { Step } from './steps.ts';
import type { Testbed } from './testbed.ts';

/** The number of containers that attack in each step. They take turns. */
const ATTACKERS = 3;
const WATCH_INTERVAL_MS = 300;
/** The kind of violation that no recovery excuses: a path is open that bridges keep closed. */
const BREACH = 'breach';

export interface StepResult {
  /** When the last check failed, counted from the end of the action. */
  readonly recoveryMs: number;
  /** The last failure that went away in time. */
  readonly waitedFor: Violation | undefined;
  readonly violations: readonly Violation[];
}

/** The number of questions that were asked on Weave Net, by kind. */
export type Counts = Record<Question['kind'], number>;

/** An answer's first line is compared, and any others explain it. */
const firstLine = (answer: string): string => answer.split('\n')[0] ?? '';

export class Comparison implements Situation {
  readonly application: Application;
  readonly reference: Site;
  readonly weave: Site;
  readonly outside;
  readonly #testbed: Testbed;
  readonly #counts: Counts;
  /** Docker's answers since the application last changed, by subject. */
  readonly #expected = new Map<string, Promise<string>>();
  #stepCount = 0;

  constructor(testbed: Testbed, application: Application, counts: Counts) {
    this.application = application;
    this.reference = new Site(application, testbed.reference);
    this.weave = new Site(application, testbed.hosts);
    this.outside = testbed.outside;
    this.#testbed = testbed;
    this.#counts = counts;
  }

  async run(
    { operation, change, disrupt, timers }: Step,
    doctorHost?: HostName,
  ): Promise<StepResult> {
    const kept = disrupt ? listAddresses(this.weave) : new Map();
    const act = async (): Promise<Violation[]> => {
      if (disrupt) return await this.#watchClosedPaths(() => disrupt(this.#testbed));
      this.#expected.clear();
      await finishAll([this.reference, this.weave].map(async (site) => change?.(site)));
      return [];
    };
    const failures = await orViolation('step-failed', operation, act)();
    this.#stepCount += 1;
    const stages: Stage[] = [
      () => [orViolation('engine-silent', 'a host', () => this.#compareContainers(kept))],
      () => listConnections(this).map((question) => this.#compare(question)),
      () => listInterfaceNames(this).map((question) => this.#compare(question)),
      () => listClientAddresses(this).map((question) => this.#compare(question)),
      () => listLookups(this).map((question) => this.#compare(question)),
      () => this.#listAttacks().map((question) => this.#compare(question)),
      () => HOSTS.map((host) => checkStatus(this.#testbed, host)),
      () => (doctorHost ? [checkDoctor(this.#testbed, doctorHost)] : []),
    ];
    return await this.#settle(stages, timers, failures);
  }

  /** Removes the application, and checks that it leaves nothing behind. */
  async remove(): Promise<StepResult> {
    const failures = await orViolation('step-failed', 'remove', async () => {
      await finishAll([this.reference.remove(), this.weave.remove()]);
      return [];
    })();
    const checks = HOSTS.flatMap((host) => [
      checkLeaks(this.#testbed, host),
      checkStatus(this.#testbed, host),
    ]);
    return await this.#settle([() => checks], ['reconcile', 'gossip'], failures);
  }

  async #settle(
    stages: readonly Stage[],
    timers: readonly Timer[],
    failures: readonly Violation[],
  ): Promise<StepResult> {
    const limitMs = ({ kind }: Violation): number =>
      kind === BREACH || failures.length > 0 ? -1 : recoveryLimitMs(timers);
    const setback = await settle(stages, limitMs, () => true);
    const violations = [...failures];
    if (setback?.isFinal) {
      // The failing stage would otherwise hide what the later ones find.
      const all = [...setback.violations];
      for (const stage of stages) {
        all.push(...(await Promise.all(stage().map((check) => check()))).flat());
      }
      violations.push(...new Map(all.map((each) => [each.kind + each.subject, each])).values());
    }
    return { recoveryMs: setback?.atMs ?? 0, waitedFor: setback?.violations[0], violations };
  }

  async #compareContainers(kept: ReadonlyMap<string, string>): Promise<Violation[]> {
    await finishAll([this.reference.refresh(), this.weave.refresh()]);
    // Docker itself may fail to restart a container that shares another one's namespace.
    const services = this.application.services.filter(({ sharesWith }) => !sharesWith);
    const differences = services.flatMap(replicasOf).flatMap(({ key }) => {
      const [expected, actual] = [this.reference.stateOf(key), this.weave.stateOf(key)];
      const isEqual = expected === actual && !actual.startsWith('starting');
      return unless(isEqual, 'container', key, `${actual}, but with bridges ${expected}`);
    });
    return [...differences, ...checkAddresses(this.weave, kept)];
  }

  #listAttacks(): Question[] {
    const running = listRunning(this);
    const first = this.#stepCount * ATTACKERS;
    return running
      .filter((_, index) => (index + first) % running.length < ATTACKERS)
      .flatMap((attacker) => listAttacks(this, attacker))
      .concat(listIntrusions(this));
  }

  /** Returns a check that asks a question on both sides. */
  #compare({ kind, subject, isOptional, ask }: Question): Check {
    const id = `${kind} ${subject}`;
    const askDocker = (): Promise<string> => {
      const answer = ask(this.reference).then(firstLine);
      this.#expected.set(id, answer);
      return answer;
    };
    const askWeave = (): Promise<string> => {
      this.#counts[kind] += 1;
      return ask(this.weave);
    };
    return orViolation('probe-failed', subject, async () => {
      let [expected, actual] = await Promise.all([
        this.#expected.get(id) ?? askDocker(),
        askWeave(),
      ]);
      const agrees = (): boolean =>
        firstLine(actual) === expected || (isOptional === true && actual === NOTHING);
      // A single loss on either side would otherwise start the whole round again.
      if (!agrees() && actual === NOTHING) actual = await askWeave();
      if (!agrees()) expected = await askDocker();
      const isBreach = (kind === 'connection' || kind === 'attack') && actual !== NOTHING;
      if (!agrees() && isBreach) expected = await askDocker();
      if (agrees()) return [];
      const detail = `with bridges ${expected}, but on Weave Net ${actual}`;
      return [isBreach ? violation(BREACH, id, detail) : violation(kind, subject, detail)];
    });
  }

  /** Keeps probing the paths that bridges keep closed while `action` runs. */
  async #watchClosedPaths(action: () => Promise<unknown>): Promise<Violation[]> {
    const checks: Check[] = [];
    for (const question of [...listConnections(this), ...this.#listAttacks()]) {
      const expected = await this.#expected.get(`${question.kind} ${question.subject}`);
      if (expected === NOTHING && !question.subject.endsWith('TCP')) {
        checks.push(this.#compare(question));
      }
    }
    const breaches: Violation[] = [];
    let isDone = false;
    const watch = async (): Promise<void> => {
      while (!isDone && breaches.length === 0) {
        const found = (await Promise.all(checks.map((check) => check()))).flat();
        breaches.push(...found.filter(({ kind }) => kind === BREACH));
        await delay(WATCH_INTERVAL_MS);
      }
    };
    const acting = action().finally(() => {
      isDone = true;
    });
    await finishAll([acting, watch()]);
    return breaches.map((each) => ({ ...each, subject: `during the step, ${each.subject}` }));
  }
}
