/** Generates a scenario from a seed, without running anything. */

import { type Environment, generateEnvironment } from './environment.js';
import { createModel, gossip, type Model } from './model.js';
import { FAULTS, FEATURES, foundNetwork, OPERATIONS, REPAIRS, type Step } from './operations.js';
import { createRandom, type Random } from './random.js';

/** Refers to a step. The reference stays valid when earlier, unrelated steps are removed. */
export interface StepReference {
  readonly operation: string;
  readonly title: string;
}

export interface Scenario {
  readonly seed: number;
  readonly environment: Environment;
  readonly steps: readonly StepReference[];
}

/** Operations that others depend on, which are therefore chosen more often. */
const WEIGHTS: Readonly<Record<string, number>> = {
  ...{ attach: 3, join: 2, allow: 3, 'create-vm': 3 },
  ...{ 'offer-lan': 4, 'approve-route': 8, 'offer-exit': 2, 'use-exit': 6, 'break-lan-port': 2 },
  ...Object.fromEntries(Object.keys(REPAIRS).map((name) => [name, 3])),
};

/** Returns the step that a reference means in the model's current state, if it is possible. */
export function findStep(model: Model, { operation, title }: StepReference): Step | undefined {
  return OPERATIONS[operation]?.(model).find((step) => step.title === title);
}

/**
 * Chooses the operations of one scenario. Leaving most of them out lets the rest repeat and meet
 * each other (Groce et al., "Swarm Testing", ISSTA 2012).
 */
function chooseOperations(random: Random): string[] {
  const some = (groups: object[], share: number): string[] => {
    const chosen = groups.filter(() => random.chance(share));
    return (chosen.length > 0 ? chosen : [random.pick(groups)]).flatMap(Object.keys);
  };
  const names = [...some(Object.values(FEATURES), 0.45), ...some(Object.values(FAULTS), 0.5)];
  return [...names, ...Object.keys(REPAIRS)].flatMap((name) =>
    Array<string>(WEIGHTS[name] ?? 1).fill(name),
  );
}

export function generateScenario(seed: number, length: number): Scenario {
  const random = createRandom(seed);
  const environment = generateEnvironment(random);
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
    steps.push({ operation, title: step.title });
    if ((step.outcome ?? 'succeeds') === 'succeeds') step.apply?.();
    gossip(model);
    return true;
  };
  for (let count = 1; count < environment.initialMembers; count++) addStep(['join']);
  for (let count = 0; count < 2; count++) addStep(['attach']);
  const operations = chooseOperations(random);
  while (steps.length < length && addStep(operations));
  while (addStep(Object.keys(REPAIRS)));
  return { seed, environment, steps };
}
