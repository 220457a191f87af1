/** Reads and writes scenarios as JSON files, whose meaning does not depend on the generator. */
import { globSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { projectRoot } from '../support/vectors.ts';
import type { Scenario } from './generator.ts';

export const SCENARIO_DIRECTORY = 'test/chaos/scenarios';
const REPEATED = ' (repeated)';

/** Each step is one string: its operation, its title, and possibly `REPEATED`. */
type ScenarioFile = Omit<Scenario, 'steps'> & { readonly steps: readonly string[] };

export function formatScenario({ seed, environment, steps }: Scenario): string {
  const lines = steps.map(
    ({ operation, title, isRepeated }) => `${operation} ${title}${isRepeated ? REPEATED : ''}`,
  );
  const text = JSON.stringify({ seed, environment, steps: lines } satisfies ScenarioFile, null, 2);
  // The linter wants short arrays on one line.
  return `${text.replace(/(?<="(?:lans|firstNeighbours)": \[)[^\]]+/g, (list) => list.trim().replace(/\s+/g, ' '))}\n`;
}

export function parseScenario(text: string): Scenario {
  const file = JSON.parse(text) as ScenarioFile;
  const steps = file.steps.map((line) => {
    const [operation = '', ...words] = line.replace(REPEATED, '').split(' ');
    return { operation, title: words.join(' '), isRepeated: line.endsWith(REPEATED) };
  });
  return { ...file, steps };
}

/** Returns the saved scenarios whose names match a glob, each with its path from the project's root. */
export function listSavedScenarios(name = '*'): { path: string; scenario: Scenario }[] {
  return globSync(`${name}.json`, { cwd: join(projectRoot, SCENARIO_DIRECTORY) })
    .sort()
    .map((file) => {
      const path = join(SCENARIO_DIRECTORY, file);
      return { path, scenario: parseScenario(readFileSync(join(projectRoot, path), 'utf8')) };
    });
}
