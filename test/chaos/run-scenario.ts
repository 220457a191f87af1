/** Runs a scenario on real routers, and checks the network against the model after each step. */
import { listDiagnosisChecks, openFirewall } from './diagnosis-checks.ts';
import { isCrowded, listSetupCommands } from './environment.ts';
import {
  checkAllocations,
  checkIdleCpu,
  checkLeftovers,
  findCrashedRouters,
  findDeliveryFailures,
} from './final-checks.ts';
import { findStep, type Scenario, type StepReference } from './generator.ts';
import { listMembershipChecks } from './membership-checks.ts';
import { createModel, gossip, isRunning, isWhole, type Model, members } from './model.ts';
import { listNeighbourChecks } from './neighbour-checks.ts';
import {
  FixCollector,
  type FixCounts,
  isReadOnly,
  listReturns,
  type StepName,
} from './offered-fixes.ts';
import { foundNetwork, LOSSES, listReturnRoutes } from './operations.ts';
import {
  checkFailedRequest,
  listDirectPathChecks,
  listPrivateProbeChecks,
} from './outage-checks.ts';
import {
  checkPublicationTrace,
  listPublishedPortChecks,
  withClients,
} from './publication-checks.ts';
import { createRandom } from './random.ts';
import { mayInterruptLinks, recoveryLimitMs, type Timer, timersOf } from './recovery.ts';
import { Sandbox } from './sandbox.ts';
import { type Setback, type Stage, settle } from './settle.ts';
import { repeatCommandOf, type Step } from './step.ts';
import {
  checkAddresses,
  listNameChecks,
  listTrafficChecks,
  type Observation,
  observe,
  startBeacons,
  stopBeacons,
} from './traffic-checks.ts';
import { type Check, STACK_TRACE, type Violation, violation } from './violation.ts';

const FIX_TIMERS: readonly Timer[] = ['reconcile', 'redial', 'gossip'];
/** Lets names lapse and ephemeral hosts expire after a loss, before the checks run again. */
const OUTLAST_TIMERS: Step = { title: 'wait', commands: ['sleep 15'] };

export interface RunOptions {
  /** The built clone whose router is tested. */
  readonly checkout: string;
  /** No further step starts once this returns true. */
  readonly shouldStop?: () => boolean;
  /** Matches known violations, as `KIND: SUBJECT: DETAIL`, which then don't end the scenario. */
  readonly ignore?: RegExp | undefined;
  /** @param setback The last failure before the network settled, if there was one. */
  readonly onStep?: (step: StepReference, elapsedMs: number, setback: Setback | null) => void;
  /** Called while the hosts still exist, so that they can be inspected. */
  readonly onViolation?: (sandbox: Sandbox, failure: RunResult) => Promise<void>;
}

export interface RunResult {
  /** The steps that ran. If there are violations, they appeared after the last of these. */
  readonly steps: readonly StepReference[];
  /** The shell commands that ran, without the checks. */
  readonly commands: readonly string[];
  readonly violations: readonly Violation[];
  readonly fixes: FixCounts;
}

class ViolationsFound extends Error {
  readonly violations: readonly Violation[];

  constructor(violations: readonly Violation[]) {
    super(violations[0]?.kind);
    this.violations = violations;
  }
}

class ScenarioRun {
  readonly steps: StepReference[] = [];
  readonly commands: string[] = [];
  readonly fixes: FixCollector;
  readonly #sandbox: Sandbox;
  readonly #scenario: Scenario;
  readonly #options: RunOptions;
  readonly #model: Model;
  #seen: Observation = {
    ipv4: new Map(),
    ipv6: new Map(),
    forwarders: new Set(),
  };

  constructor(sandbox: Sandbox, scenario: Scenario, options: RunOptions) {
    this.#options = options;
    this.#sandbox = sandbox;
    this.#scenario = scenario;
    this.#model = createModel(scenario.environment);
    this.fixes = new FixCollector(sandbox, this.#model);
  }

  async run(): Promise<void> {
    const { shouldStop, onStep } = this.#options;
    const model = this.#model;
    for (const command of [...listSetupCommands(model.environment), ...listReturnRoutes(model)]) {
      await this.#execute(command);
    }
    await this.#runStep(foundNetwork(model), model, timersOf('launch', model.environment));
    for (const reference of this.#scenario.steps) {
      const startedMs = performance.now();
      if (shouldStop?.()) return;
      if (findStep(model, reference) === undefined) continue;
      this.steps.push(reference);
      const setback = await this.#perform(reference, [], reference.isRepeated);
      await this.#pasteFixes();
      onStep?.(reference, performance.now() - startedMs, setback);
    }
    const findPostponed = () => this.fixes.postponed.find(({ step }) => findStep(model, step));
    for (let next = findPostponed(); next !== undefined; next = findPostponed()) {
      await this.#perform(next.step);
      await this.#pasteFixes();
    }
    if (isWhole(model)) await this.#finish();
  }

  /**
   * Runs a step of the model if it is possible, beginning with the fixes that have waited for it.
   * @param pastes Further commands to begin with.
   */
  async #perform(name: StepName, pastes: readonly string[] = [], isRepeated = false) {
    const { operation, title } = name;
    const step = findStep(this.#model, name);
    if (step === undefined) return null;
    if (operation in LOSSES) await this.#waitForDirectPaths();
    this.#model.mayHaveLostProbes ||= mayInterruptLinks(operation);
    const next = structuredClone(this.#model);
    findStep(next, name)?.apply?.();
    gossip(next);
    this.commands.push(`# ${operation} ${title}`);
    const postponed = this.fixes.postponed
      .filter((entry) => entry.step.operation === operation && entry.step.title === title)
      .map(({ fix }) => this.fixes.paste(fix));
    const commands = [...pastes, ...postponed, ...step.commands];
    const timers = timersOf(operation, next.environment);
    const repeat = isRepeated ? repeatCommandOf(step) : null;
    const setback = await this.#runStep({ ...step, commands }, next, timers, repeat);
    if (operation in LOSSES) await this.#runStep(OUTLAST_TIMERS, this.#model, timers);
    return setback;
  }

  /** Waits for the paths that must survive an outage. Homes open theirs only for traffic. */
  async #waitForDirectPaths(): Promise<void> {
    const sandbox = this.#sandbox;
    const model = this.#model;
    const check: Check = async () => {
      const runAll = async (checks: readonly Check[]) =>
        (await Promise.all(checks.map((each) => each()))).flat();
      const missing = await runAll(listDirectPathChecks(sandbox, model));
      if (missing.length > 0) await runAll(listTrafficChecks(sandbox, model, this.#seen).open);
      return missing;
    };
    await this.#settle(['redial', 'pathProbe', 'gossip'], () => [check]);
  }

  /** Pastes the fixes that are on offer. The network must still match the unchanged model. */
  async #pasteFixes(): Promise<void> {
    const model = this.#model;
    const due = await this.fixes.collect(this.steps.length);
    for (const fix of due.filter(isReadOnly)) await this.#execute(this.fixes.paste(fix));
    const changes = due.filter((fix) => !isReadOnly(fix));
    const commands = changes.map((fix) => this.fixes.paste(fix));
    model.mayHaveLostProbes ||= changes.some(({ command }) => command.includes('weave launch'));
    // The advice says that VMs get a default route only with their next lease.
    if (changes.some(({ command }) => /route accept|ip_forward=1/.test(command))) {
      commands.push(
        ...model.hosts.filter(isRunning).map(({ id }) => `renew_leases_if_advised ${id}`),
      );
    }
    const returns = listReturns(model, changes).filter(([start]) => findStep(model, start));
    for (const [start, stop] of returns) {
      await this.#perform(start, commands.splice(0));
      await this.#perform(stop);
    }
    if (commands.length > 0) await this.#runStep({ title: 'fixes', commands }, model, FIX_TIMERS);
  }

  #isReported({ kind, subject, detail }: Violation): boolean {
    return !this.#options.ignore?.test(`${kind}: ${subject}: ${detail}`);
  }

  #assertNone(violations: readonly Violation[]): void {
    const reported = violations.filter((violation) => this.#isReported(violation));
    if (reported.length > 0) throw new ViolationsFound(reported);
  }

  /** Waits until all checks hold together, for as long as the timers explain. */
  async #settle(timers: readonly Timer[], ...stages: Stage[]): Promise<Setback | null> {
    const isReported = (found: Violation): boolean => this.#isReported(found);
    // The checks need not send traffic over every link to a host that has lost power. See "names of
    // a host that loses power" in spec/behaviour/workloads.md.
    const mayAwaitIdleLink =
      timers.includes('pathTimeout') && members(this.#model).some(({ isPowered }) => !isPowered);
    const limitMs = ({ kind, detail }: Violation): number => {
      // Status shows the result of a publication's last test, and every host's summary covers it.
      const isAboutPublication =
        kind === 'status-contradicts-json'
          ? this.#model.hosts.some(({ ruleSet }) => ruleSet.publications.length > 0)
          : /^status-/.test(kind) && /^.*publication-/.test(detail);
      if (isAboutPublication) {
        return recoveryLimitMs(['publicationTest', ...timers]);
      }
      // Another VPN recovers from a changed path only with its next handshake.
      if (kind.startsWith('neighbour-broken')) return recoveryLimitMs(['vpnHandshake', ...timers]);
      const isLate = mayAwaitIdleLink && kind === 'wrong-name' && !timers.includes('idleLink');
      return recoveryLimitMs(isLate ? ['idleLink', ...timers] : timers);
    };
    const setback = await settle(stages, limitMs, isReported);
    this.#assertNone(await findDeliveryFailures(this.#sandbox));
    if (!setback?.isFinal) return setback;
    const when = `after ${Math.round(setback.atMs / 1000)} s`;
    throw new ViolationsFound([
      ...(await findCrashedRouters(this.#sandbox, this.#model)),
      ...setback.violations.map((found) => ({ ...found, subject: `${found.subject}, ${when}` })),
    ]);
  }

  /** Runs a command, and returns whether it succeeded. */
  async #execute(
    command: string,
    { outcome = 'succeeds', mayNeedAbsentOwner }: Partial<Step> = {},
  ): Promise<boolean> {
    this.commands.push(command);
    const startedMs = performance.now();
    const { code, output } = await this.#sandbox.run(`set -e; ${command}`);
    if (code !== 0 && mayNeedAbsentOwner !== undefined) {
      const failure = { command, output, elapsedMs: performance.now() - startedMs };
      this.#assertNone(
        await checkFailedRequest(this.#sandbox, this.#model, mayNeedAbsentOwner, failure),
      );
      return false;
    }
    const problem = [
      code === null && 'command-hangs',
      STACK_TRACE.test(output) && 'command-crashes',
      code !== 0 && outcome === 'succeeds' && 'command-fails',
      code === 0 && outcome === 'is-refused' && 'command-not-refused',
    ].find((kind) => kind !== false);
    if (problem !== undefined) this.#assertNone([violation(problem, command, output)]);
    return code === 0;
  }

  /** Runs a command whose requested state already holds. */
  async #repeat(command: string): Promise<void> {
    this.commands.push(command);
    const { code, output } = await this.#sandbox.run(command);
    if (code === 0 && /"changed": ?false/.test(output)) return;
    this.#assertNone([violation(code === 0 ? 'repeat-changes' : 'repeat-fails', command, output)]);
  }

  /**
   * @param next The state of the model if the step succeeds.
   * @param timers The timers that the network may wait for before it has settled.
   * @param repeat A command to run both before and after the network has settled.
   */
  async #runStep(
    step: Step,
    next: Model,
    timers: readonly Timer[],
    repeat: string | null = null,
  ): Promise<Setback | null> {
    const sandbox = this.#sandbox;
    const model = this.#model;
    const before = structuredClone(model);
    await startBeacons(sandbox, [before, next], this.#seen);
    for (const command of step.commands.slice(0, -1)) await this.#execute(command);
    if (await this.#execute(step.commands.at(-1) ?? 'true', step)) step.apply?.();
    gossip(model);
    for (const host of model.hosts.filter(
      (candidate) => candidate.hasClosedPorts && isRunning(candidate),
    )) {
      const paste = (command: string) => this.#execute(command);
      this.#assertNone(await openFirewall(sandbox, model, host, paste));
    }
    try {
      if (repeat !== null) await this.#repeat(repeat);
      const setback = await this.#settle(timers, ...this.#listStages(before));
      if (repeat !== null) await this.#repeat(repeat);
      return setback;
    } finally {
      this.#assertNone(await stopBeacons(sandbox, [before, model]));
    }
  }

  /** Returns one round of checks. Diagnosis is last, because its probes could hasten recovery. */
  #listStages(before: Model): Stage[] {
    const sandbox = this.#sandbox;
    const model = this.#model;
    const justReset = model.hosts.filter(
      ({ role }, index) => role === null && before.hosts[index]?.role !== null,
    );
    return [
      () => [
        async () => {
          this.#seen = await observe(sandbox, model);
          return checkAddresses(model, this.#seen);
        },
      ],
      () => listTrafficChecks(sandbox, model, this.#seen).open,
      // The probes make routers notice a dead host, whose names would outlast it on an idle link.
      () => [
        ...listTrafficChecks(sandbox, model, this.#seen).closed,
        ...listPublishedPortChecks(sandbox, model),
        ...listNameChecks(sandbox, model, this.#seen),
        ...listNeighbourChecks(sandbox, model),
      ],
      () => {
        // Every round of a step takes the same sample.
        const random = createRandom(this.#scenario.seed + this.steps.length);
        return [
          ...listDiagnosisChecks(sandbox, [before, model], this.#seen, random),
          ...listMembershipChecks(sandbox, model, random),
          ...checkPublicationTrace(sandbox, model, random),
          ...listPrivateProbeChecks(sandbox, model),
          ...justReset.map((host) => checkLeftovers(sandbox, host)),
        ].map((check) => withClients(sandbox, model, check));
      },
    ];
  }

  async #finish(): Promise<void> {
    const sandbox = this.#sandbox;
    const model = this.#model;
    await this.#settle(
      ['reconcile', 'addressRelease'],
      () => [checkAllocations(sandbox, model)],
      () => members(model).map((host) => checkIdleCpu(sandbox, host)),
      ...this.#listStages(model),
    );
    const hosts = model.hosts.filter(isRunning);
    for (const { id } of hosts) await this.#execute(`on ${id} "weave reset --yes"`);
    for (const host of hosts) host.router = 'stopped';
    await this.#settle(
      [],
      () => hosts.map((host) => checkLeftovers(sandbox, host)),
      () => listNeighbourChecks(sandbox, model),
    );
  }
}

export async function runScenario(scenario: Scenario, options: RunOptions): Promise<RunResult> {
  const sandbox = await Sandbox.create(options.checkout, isCrowded(scenario.environment));
  const run = new ScenarioRun(sandbox, scenario, options);
  const { steps, commands } = run;
  try {
    await run.run();
    return { steps, commands, violations: [], fixes: run.fixes.counts };
  } catch (error) {
    if (!(error instanceof ViolationsFound)) throw error;
    const failure = { steps, commands, violations: error.violations, fixes: run.fixes.counts };
    await options.onViolation?.(sandbox, failure);
    return failure;
  } finally {
    await sandbox.close();
  }
}
