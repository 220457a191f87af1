/** Generates a scenario from a seed, without running anything. */

import {
  type Environment,
  generateCrowd,
  generateEnvironment,
  generateSites,
} from './environment.ts';
import { createModel, gossip, hasOutage, type Model } from './model.ts';
import { NEIGHBOUR_OPERATIONS } from './neighbour-operations.ts';
import { FAULTS, FEATURES, foundNetwork, OPERATIONS, REPAIRS } from './operations.ts';
import { createRandom, type Random } from './random.ts';
import { repeatCommandOf, type Step } from './step.ts';

/** Refers to a step. The reference stays valid when earlier, unrelated steps are removed. */
export interface StepReference {
  readonly operation: string;
  readonly title: string;
  /** Whether the step's command runs again, which must change nothing. */
  readonly isRepeated: boolean;
}

export interface Scenario {
  /** The seed of the steps. In a replay, it only selects the samples of the slower checks. */
  readonly seed: number;
  readonly environment: Environment;
  readonly steps: readonly StepReference[];
}

/** Operations that others depend on, which therefore also build a scenario up. */
const BUILDER_WEIGHTS: Readonly<Record<string, number>> = {
  ...{ attach: 1, join: 2, allow: 2, 'create-vm': 3 },
  ...{ 'join-with-token': 3, 'join-with-revoked-token': 10, 'revoke-token': 1 },
  ...{ expire: 4, 'join-again': 24 },
  ...{ 'offer-lan': 2, 'approve-route': 8, 'offer-exit': 2, 'use-exit': 4 },
  ...{ 'hand-over': 2, 'join-without-grants': 3, publish: 3 },
};

/**
 * How much more often than others an operation is chosen when it is possible. Operations that are
 * seldom possible need a high weight; a unit test finds them.
 */
const WEIGHTS: Readonly<Record<string, number>> = {
  ...{ 'isolate-admin': 100, 'scale-down': 4, 'join-before-admin': 3 },
  ...{ 'connect-and-forget': 6, promote: 4, remove: 3, reset: 3, reinstall: 3, rename: 2 },
  ...{ misuse: 3, 'rotate-password': 2, 'lose-other-hosts': 3, 'damage-state': 2 },
  ...Object.fromEntries(Object.keys(FEATURES.WORKLOADS).map((name) => [name, 2])),
  ...{ 'detach-vm': 10, 'stop-vm': 3, 'start-vm': 2, 'recreate-vm': 2 },
  ...{ 'withdraw-exit': 5, 'use-no-exit': 14, 'withdraw-lan': 3, 'revoke-route': 3 },
  ...{ 'accept-or-decline': 2, 'break-lan-port': 2, 'remove-rule': 2, 'rule-file': 2 },
  ...Object.fromEntries(Object.keys(REPAIRS).map((name) => [name, 3])),
  ...{ grant: 4, 'withdraw-grant': 6, 'change-trust': 1, unpublish: 2 },
  'remove-dead-hosts': 6,
  ...BUILDER_WEIGHTS,
};

const OTHER_JOINS = ['join-with-token', 'join-before-admin', 'join-without-grants', 'hand-over'];

/** The operations of an outage scenario and their weights, by what the scenario is doing. */
const OUTAGE_WEIGHTS = {
  builders: {
    ...{ attach: 2, allow: 4, 'create-vm': 2, publish: 4, 'hand-over': 1 },
    ...{ 'offer-lan': 1, 'approve-route': 8, 'offer-exit': 1, 'use-exit': 4 },
  },
  whileWhole: {
    ...{
      'lose-host': 8,
      'lose-site': 4,
      'cut-sites': 8,
      'remove-from-fleet': 2,
      'empty-state': 30,
    },
    ...{ 'change-address': 8, 'change-prefix': 6, 'flush-nat': 4, 'reboot-gateway': 3 },
    ...{ attach: 2, allow: 3, 'create-vm': 1, 'start-vm': 1, 'use-new-subnet': 1 },
  },
  duringOutage: {
    ...{ 'end-outage': 6, 'use-new-subnet': 3, attach: 3, 'restart-in-outage': 3 },
    ...{ detach: 1, allow: 1, 'remove-rule': 1, unpublish: 1, grant: 1, 'withdraw-grant': 1 },
  },
};

/** Steps that build the chosen features up before the first fault. */
const BUILD_UP_STEPS = 6;

/** The share of steps that start or stop a neighbour, where hosts can have them. */
const NEIGHBOUR_SHARE = 0.4;

/** Returns the step that a reference means in the model's current state, if it is possible. */
export function findStep(
  model: Model,
  { operation, title }: Omit<StepReference, 'isRepeated'>,
): Step | undefined {
  return OPERATIONS[operation]?.(model).find((step) => step.title === title);
}

/**
 * Chooses some operations from some groups. Leaving most of them out lets the rest repeat and meet
 * each other (Groce et al., "Swarm Testing", ISSTA 2012).
 */
function chooseOperations(random: Random, groups: readonly object[], share: number): string[] {
  const first = random.pick(groups);
  const names = groups
    .filter((group) => group === first || random.chance(share))
    .flatMap(Object.keys);
  return [...new Set(names)].filter(
    (name) => name in BUILDER_WEIGHTS || random.chance(name in WEIGHTS ? 0.8 : 0.6),
  );
}

const weighted = (names: readonly string[], weights = WEIGHTS): string[] =>
  names.flatMap((name) => Array<string>(weights[name] ?? 1).fill(name));

/** Returns whether a seed generates an outage scenario. */
export const isOutageSeed = (seed: number): boolean => seed % 4 === 0;

/** @param hasNeighbours Whether every seed gives hosts with neighbours, and no outages. */
export function generateScenario(seed: number, length: number, hasNeighbours = false): Scenario {
  const random = createRandom(seed);
  const generateHosts = isOutageSeed(seed) ? generateSites : generateEnvironment;
  const environment = (hasNeighbours ? generateCrowd : generateHosts)(random);
  const model = createModel(environment);
  foundNetwork(model).apply?.();
  const steps: StepReference[] = [];
  const addStep = (candidates: readonly string[]): boolean => {
    const choices = new Map(
      [...new Set(candidates)].map((name) => [name, OPERATIONS[name]?.(model)]),
    );
    const possible = candidates.filter((name) => choices.get(name)?.length);
    if (possible.length === 0) return false;
    const operation = random.pick(possible);
    const step = random.pick(choices.get(operation) ?? []);
    const isRepeated = repeatCommandOf(step) !== null && random.chance(0.4);
    steps.push({ operation, title: step.title, isRepeated });
    if ((step.outcome ?? 'succeeds') === 'succeeds') step.apply?.();
    gossip(model);
    return true;
  };
  if (environment.hasOutages) {
    const add = (phase: keyof typeof OUTAGE_WEIGHTS): boolean =>
      addStep(weighted(Object.keys(OUTAGE_WEIGHTS[phase]), OUTAGE_WEIGHTS[phase]));
    // Hosts that can expire rule out the brief faults, so most scenarios have none.
    const joins = random.chance(0.4) ? ['join', 'join-fleet'] : ['join'];
    for (let count = 1; count < environment.initialMembers; count++) addStep(joins);
    for (let count = 0; count < 2; count++) addStep(['attach']);
    for (let count = 0; count < BUILD_UP_STEPS; count++) add('builders');
    while (steps.length < length && add(hasOutage(model) ? 'duringOutage' : 'whileWhole'));
    addStep(['end-outage']);
    if (random.chance(0.5)) addStep(['start-over']);
    return { seed, environment, steps };
  }
  const features = chooseOperations(random, Object.values(FEATURES), 0.3);
  const joins = ['join', ...weighted(features.filter((name) => OTHER_JOINS.includes(name)))];
  for (let count = 1; count < environment.initialMembers; count++) addStep(joins);
  for (let count = 0; count < 2; count++) addStep(['attach']);
  const faults = chooseOperations(random, Object.values(FAULTS), 0.3);
  const builders = weighted(features.filter((name) => name in BUILDER_WEIGHTS));
  for (let count = 0; count < BUILD_UP_STEPS; count++) addStep(builders);
  const operations = weighted([...features, ...faults, ...faults, ...Object.keys(REPAIRS)]);
  const chooseNext = (): string[] =>
    hasNeighbours && random.chance(NEIGHBOUR_SHARE)
      ? ['start-neighbour', ...Object.keys(NEIGHBOUR_OPERATIONS)]
      : operations;
  while (steps.length < length && addStep(chooseNext()));
  while (addStep(Object.keys(REPAIRS)));
  return { seed, environment, steps };
}
