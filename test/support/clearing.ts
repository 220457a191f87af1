/**
 * The Clearing property: each problem goes away when its cause does, whichever call failed.
 *
 * A cycle of steps first runs without faults, which shows the call sites of each step and the state
 * that it leads to. The cycle is then repeated until each site has failed once. After each failure
 * the router must reach the same state through its periodic checks alone.
 */
import assert from 'node:assert/strict';
import { readFileSync, rmSync } from 'node:fs';
import { connect } from 'node:net';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { fileURLToPath } from 'node:url';
import { errorText } from '../../lib/core/errors.ts';
import { identifyProblem } from '../../lib/core/problem.ts';
import { WEAVER } from './bundles.ts';
import type { CallFault, CallsReply, CallsRequest } from './lab/failing-calls-agent.ts';
import type { Host, RouterOptions } from './lab/host.ts';
import { searchSize } from './thoroughness.ts';
import { holdFor, underLoad, waitFor } from './wait.ts';

const AGENT = fileURLToPath(new URL('lab/failing-calls-agent.ts', import.meta.url));
/** Long enough for two rounds of the host's reconciliation. All seconds are the router's. */
const STEP_SECONDS = 11;
/** Long enough for the slowest periodic check. */
const IDLE_SECONDS = 32;
/** The pauses between observations. A problem that outlasts all of them is stale. */
const PAUSE_SECONDS = [2, 5, 15, 40, 60];
/** The real time for each second of a pause, for the work that cannot be skipped. */
const REAL_MS_PER_SECOND = 10;
/** Matches a set that the kernel fills as packets arrive. */
const DYNAMIC_SET = /flags dynamic.*?\n\t}/gs;
/** How many call sites of an operation fail. All sites of the periodic checks always do. */
const MAX_SITES = searchSize(6, Number.POSITIVE_INFINITY);
const DUMP_KERNEL = 'nft -s list ruleset; ip rule; ip -4 route show table all; ip -4 -br address';

export interface Step {
  readonly title: string;
  /** Makes a change, or throws. After a failure, it is repeated as an operator would repeat it. */
  readonly run: () => unknown;
  /** Whether the step causes a problem, which a later step of its cycle ends. */
  readonly causesProblem?: boolean;
}

/** The step that only lets the periodic checks run. */
export const IDLE: Step = { title: 'idle', run: () => {} };

interface State {
  /** The message of each problem by its identity. A failed readiness probe counts as a problem. */
  readonly problems: ReadonlyMap<string, string>;
  /** The rules, routes and interfaces, which show a failure that no problem reports. */
  readonly kernel: ReadonlySet<string>;
}

/** Lists what is wrong with a state. Problems that have gone are not wrong. */
function compareStates(actual: State, expected: Partial<State>): string[] {
  const { problems, kernel = actual.kernel } = expected;
  return [
    ...[...actual.problems].flatMap(([id, message]) =>
      problems?.has(id) ? [] : `stale: ${id}: ${message}`,
    ),
    ...[...kernel].flatMap((line) => (actual.kernel.has(line) ? [] : `missing: ${line}`)),
    ...[...actual.kernel].flatMap((line) => (kernel.has(line) ? [] : `left over: ${line}`)),
  ];
}

/** A router that skips time, and whose calls to the host can fail (lab/failing-calls-agent.ts). */
export class FailingRouter {
  readonly #host: Host;
  readonly #options: RouterOptions;
  readonly #socketPath: string;
  readonly #knownSites = new Set<string>();

  constructor(host: Host, options: RouterOptions) {
    this.#host = host;
    this.#options = options;
    this.#socketPath = join(host.folder, 'calls.sock');
  }

  /** Starts the router, or restarts it to get rid of a stale problem. */
  async start(): Promise<void> {
    const host = this.#host;
    await host.stopRouter('SIGKILL');
    rmSync(this.#socketPath, { force: true });
    const argv = host.kind.argv(host, this.#options).map((arg) => (arg === WEAVER ? AGENT : arg));
    const env = {
      ...host.kind.env(host, this.#options),
      ...this.#options.env,
      ...{ WEAVE_LANES: '0', CALLS_SOCKET: this.#socketPath },
    };
    host.router = host.lab.start(host.netns, argv, {
      label: host.label,
      cwd: host.folder,
      env,
      isRouter: true,
    });
    await waitFor('the router to start', 10_000, () => this.#call({ seconds: STEP_SECONDS }));
  }

  /**
   * Checks the property for steps that together leave the host as they found it. Call sites that
   * have failed in an earlier cycle are skipped. Returns the number of faults that took effect.
   */
  async checkCycle(steps: readonly Step[]): Promise<number> {
    assert.deepEqual(await this.#converge({}), [], 'the router has problems before the cycle');
    const plans = [];
    for (const step of steps) plans.push({ step, ...(await this.#rehearse(step)) });
    const findings: string[] = [];
    let count = 0;
    let before = await this.#observe();
    while (plans.some(({ faults }) => faults.length > 0)) {
      for (const { step, faults, after } of plans) {
        const fault = faults.shift() ?? null;
        const wrong = await this.#runStep(step, fault, before, after).then(
          ({ hasFailed, differences }) => {
            count += Number(hasFailed);
            return differences;
          },
          async (error: unknown) => [await this.#explainError(error)],
        );
        before = after;
        if (wrong.length === 0) continue;
        const cause = fault?.isSingle
          ? fault.prefix
          : `every call of ${fault?.prefix || 'any kind'}`;
        const finding = [`${step.title}, failing ${fault === null ? 'nothing' : cause}`, ...wrong];
        findings.push(finding.slice(0, 8).join('\n    '));
        await this.start();
        // What a restart does not repair would be blamed on all later faults.
        if ((await this.#converge(after)).length > 0) assert.fail(findings.join('\n'));
      }
    }
    if (findings.length > 0) assert.fail(findings.join('\n'));
    assert.ok(count > 0, 'no call has failed');
    return count;
  }

  /** Runs a step without faults. Returns the resulting state, and the faults to try. */
  async #rehearse(step: Step): Promise<{ after: State; faults: CallFault[] }> {
    await this.#call({ fault: null, records: true });
    await step.run();
    const { sites } = await this.#call({ seconds: step === IDLE ? IDLE_SECONDS : STEP_SECONDS });
    await this.#call({ fault: null });
    if (step.causesProblem) {
      const hasProblem = async () => (await this.#observe()).problems.size > 0;
      await waitFor(`a problem after "${step.title}"`, 2000, hasProblem);
    } else assert.deepEqual(await this.#converge({}), [], `"${step.title}" leaves a problem`);
    const fresh = sites.filter((site) => !this.#knownSites.has(site));
    for (const site of fresh) this.#knownSites.add(site);
    // Some problems appear only after several failures in a row.
    const methods = new Set(fresh.map((site) => site.slice(0, site.indexOf('(') + 1)));
    const stride = step === IDLE ? 1 : Math.max(1, Math.ceil(fresh.length / MAX_SITES));
    const faults = [
      ...fresh.filter((_, at) => at % stride === 0).map((prefix) => ({ prefix, isSingle: true })),
      ...(step === IDLE ? [...methods] : ['']).map((prefix) => ({ prefix, isSingle: false })),
    ];
    return { after: await this.#observe(), faults };
  }

  async #runStep(step: Step, fault: CallFault | null, before: State, after: State) {
    const succeeds = async (): Promise<boolean> => {
      await step.run();
      return true;
    };
    await this.#call({ fault });
    const hasSucceeded = await succeeds().catch(() => false);
    const seconds = step === IDLE && fault?.isSingle ? IDLE_SECONDS : STEP_SECONDS;
    const hasFailed = fault !== null && (await this.#call({ seconds })).failures > 0;
    await this.#call({ fault: null });
    if (!hasSucceeded) {
      // Look first, because repeating the command could hide a stale problem.
      const problems = new Map([...before.problems, ...after.problems]);
      const differences = await this.#converge({ problems });
      await waitFor('the repeated command to succeed', 1000, succeeds);
      if (differences.length > 0) return { hasFailed, differences };
    }
    return { hasFailed, differences: await this.#converge(after) };
  }

  /** Waits for a bounded number of checks, and returns the differences that remain. */
  async #converge(expected: Partial<State>): Promise<string[]> {
    let differences: string[] = [];
    for (const pause of PAUSE_SECONDS) {
      await this.#call({ seconds: pause });
      if (differences.length > 0) await holdFor(underLoad(pause * REAL_MS_PER_SECOND));
      differences = compareStates(await this.#observe(), expected);
      if (differences.length === 0) break;
    }
    return differences;
  }

  async #observe(): Promise<State> {
    const host = this.#host;
    const [ready, dump] = await Promise.all([
      host.api('GET', '/readyz'),
      host.lab.exec(host.netns, ['sh', '-ec', DUMP_KERNEL]),
    ]);
    const listed = (await host.report()).WeaveNet?.problems;
    assert.ok(listed !== undefined && dump.code === 0, dump.stderr);
    const problems = new Map(listed.map((problem) => [identifyProblem(problem), problem.message]));
    if (ready.status !== 200) problems.set('/readyz', ready.body.trim());
    // Ports and addresses are generated again in each cycle, and sets have no fixed order.
    const lines = dump.stdout
      .replace(DYNAMIC_SET, '')
      .split(/[\n,{}]/)
      .map((line) =>
        line
          .replace(/[\w:]*\d[\w:]*|vethwe\w+/g, '#')
          .replace(/\s+/g, ' ')
          .trim(),
      );
    const counts = new Map<string, number>();
    for (const line of lines) counts.set(line, (counts.get(line) ?? 0) + 1);
    return { problems, kernel: new Set([...counts].map(([line, count]) => `${count} × ${line}`)) };
  }

  async #explainError(error: unknown): Promise<string> {
    // The socket of a router that exits closes before its end is reported.
    await holdFor(underLoad(500));
    const { router } = this.#host;
    if (router === null || router.running()) return errorText(error);
    return `the router has exited: ${readFileSync(router.logPath, 'utf8').slice(-1200)}`;
  }

  async #call(request: CallsRequest): Promise<CallsReply> {
    const socket = connect(this.#socketPath);
    socket.write(JSON.stringify(request));
    return JSON.parse(await text(socket)) as CallsReply;
  }
}
