/** Tests the parts of the chaos test that need no hosts. */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { generateScenario } from '../../chaos/generator.js';
import { LIMITS } from '../../chaos/limits.js';
import { OPERATIONS } from '../../chaos/operations.js';
import { reduceSteps } from '../../chaos/reduce.js';
import { projectRoot } from '../../support/vectors.js';

const read = (path: string): string => readFileSync(join(projectRoot, path), 'utf8');

test('each exception in the model quotes a documented limit', () => {
  const missing = Object.values(LIMITS).filter(
    ([document, quotation]) => !read(document).replace(/\s+/g, ' ').includes(quotation),
  );
  assert.deepEqual(missing, []);
});

test('the model and the checks import no product code', () => {
  const files = readdirSync(join(projectRoot, 'test/chaos')).filter((name) => name !== 'run.ts');
  assert.deepEqual(
    files.filter((name) => read(`test/chaos/${name}`).includes("from '../../")),
    [],
  );
});

test('a seed always generates the same scenario', () => {
  assert.deepEqual(generateScenario(7, 30), generateScenario(7, 30));
  assert.notDeepEqual(generateScenario(7, 30).steps, generateScenario(8, 30).steps);
});

test('every operation occurs in the first hundred scenarios', () => {
  const steps = Array.from({ length: 100 }, (_, seed) => generateScenario(seed, 30).steps).flat();
  const used = new Set(steps.map(({ operation }) => operation));
  assert.deepEqual(
    Object.keys(OPERATIONS).filter((name) => !used.has(name)),
    [],
  );
});

test('a failure is reduced to the steps that cause it', async () => {
  const causes = [3, 11, 19];
  const attempt = async (steps: readonly number[]) =>
    causes.every((cause) => steps.includes(cause)) ? steps : null;
  const steps = Array.from({ length: 20 }, (_, index) => index);
  assert.deepEqual(await reduceSteps(steps, attempt, () => true), causes);
});
