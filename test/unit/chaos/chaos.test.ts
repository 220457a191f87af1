/**
 * Tests the parts of the chaos test that need no hosts.
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { TIMERS as CLUSTER_TIMERS } from '../../chaos/cluster/recovery.ts';
import { expectHealth, listTolerances } from '../../chaos/expected-health.ts';
import { findStep, generateScenario, isOutageSeed } from '../../chaos/generator.ts';
import { LIMITS } from '../../chaos/limits.ts';
import { createModel, gossip, hostById } from '../../chaos/model.ts';
import { readAdvice } from '../../chaos/offered-fixes.ts';
import { foundNetwork, OPERATIONS } from '../../chaos/operations.ts';
import { SLOW_OPERATIONS, TIMERS } from '../../chaos/recovery.ts';
import { reduceSteps } from '../../chaos/reduce.ts';
import { formatScenario, listSavedScenarios, parseScenario } from '../../chaos/scenario-file.ts';
import { settle } from '../../chaos/settle.ts';
import { repeatCommandOf } from '../../chaos/step.ts';
import { type Check, violation } from '../../chaos/violation.ts';
import { projectRoot } from '../../support/vectors.ts';

const read = (path: string): string => readFileSync(join(projectRoot, path), 'utf8');

const isMissing = (document: string, quotation: string): boolean =>
  !read(document).replace(/\s+/g, ' ').includes(quotation);

test('each exception in the model quotes a documented limit', () => {
  const missing = Object.values(LIMITS).filter(([document, words]) => isMissing(document, words));
  assert.deepEqual(missing, []);
});

test('the README gives a reason for each exception', () => {
  const missing = Object.keys(LIMITS).filter((name) =>
    isMissing('test/chaos/README.md', `\`${name}\``),
  );
  assert.deepEqual(missing, []);
});

test('each recovery limit quotes its timers, and names only operations that exist', () => {
  const missing = Object.values({ ...TIMERS, ...CLUSTER_TIMERS }).filter(
    (timer) => timer.length === 3 && isMissing(timer[1], timer[2]),
  );
  assert.deepEqual(missing, []);
  assert.deepEqual(
    SLOW_OPERATIONS.filter((name) => !(name in OPERATIONS)),
    [],
  );
});

test('the model and the checks import no product code', () => {
  const files = readdirSync(join(projectRoot, 'test/chaos')).filter(
    (name) => !['run.ts', 'resident-cli.ts', 'cluster', 'docker', 'scenarios'].includes(name),
  );
  assert.deepEqual(
    files.filter((name) => read(`test/chaos/${name}`).includes("from '../../")),
    [],
  );
});

test('a seed always generates the same scenario', () => {
  assert.deepEqual(generateScenario(7, 30), generateScenario(7, 30));
  assert.notDeepEqual(generateScenario(7, 30).steps, generateScenario(8, 30).steps);
});

test('a scenario is unchanged after it is saved and read', () => {
  const scenario = generateScenario(7, 30);
  assert.deepEqual(parseScenario(formatScenario(scenario)), scenario);
});

for (const { path, scenario } of listSavedScenarios()) {
  test(`each step of ${path} is possible, and expects only documented codes`, () => {
    const model = createModel(scenario.environment);
    foundNetwork(model).apply?.();
    const used = new Set(
      listTolerances(model, hostById(model, 'host1')).flatMap(([, , codes]) => codes),
    );
    for (const reference of scenario.steps) {
      const step = findStep(model, reference);
      assert.ok(step, `${reference.operation} ${reference.title} is impossible`);
      assert.ok(!reference.isRepeated || repeatCommandOf(step) !== null, reference.title);
      if ((step.outcome ?? 'succeeds') === 'succeeds') step.apply?.();
      gossip(model);
      const problems = model.hosts.flatMap((host) => expectHealth(model, host, 'doctor').problems);
      for (const code of problems.flatMap(({ codes }) => codes)) used.add(code);
    }
    const page = read('docs/reference/problems.md');
    assert.deepEqual(
      [...used].filter((code) => !page.includes(`\`${code}\``)),
      [],
    );
  });
}

test('every operation makes up at least one step in 250, in one kind of scenario', () => {
  const seeds = Array.from({ length: 268 }, (_, seed) => seed);
  const kinds = [true, false].map((hasOutages) =>
    seeds
      .filter((seed) => isOutageSeed(seed) === hasOutages)
      .flatMap((seed) => generateScenario(seed, 35).steps),
  );
  kinds.push(seeds.slice(0, 10).flatMap((seed) => generateScenario(seed, 35, true).steps));
  const isRare = (name: string): boolean =>
    kinds.every(
      (steps) => steps.filter(({ operation }) => operation === name).length < steps.length / 250,
    );
  assert.deepEqual(Object.keys(OPERATIONS).filter(isRare), []);
});

test('advice is pasted on the host that it names, unless it is incomplete or does not apply', () => {
  const model = createModel(generateScenario(1333, 0).environment);
  for (const host of model.hosts) Object.assign(host, { role: 'worker', router: 'running' });
  const reader = hostById(model, 'host2');
  hostById(model, 'host1').role = 'admin';
  const cases = {
    "if the target is wrong, run 'weave allow --remove web db'": [
      'host1 weave allow --remove web db',
    ],
    "if that host's link is up, run 'ufw allow 6783/tcp' there": ['host3 ufw allow 6783/tcp'],
    'run "iptables -I INPUT -p udp -j ACCEPT"': ['host2 iptables -I INPUT -p udp -j ACCEPT'],
    "run 'weave route add default' on host3": ['host3 weave route add default'],
    "run 'weave status'; if it is gone, run 'weave rmpeer host3'": ['host2 weave status'],
    "run 'weave remove host3' on an admin": ['host1 weave remove host3'],
    "run 'weave route use HOST' or 'modprobe tun'": [],
  };
  for (const [text, expected] of Object.entries(cases)) {
    const problem = {
      code: 'host-unreachable',
      subject: 'hosts/host3',
      message: 'is down',
      fix: { text, command: null },
    };
    const pasted = readAdvice(model, reader, problem).filter(({ isPasted }) => isPasted);
    assert.deepEqual(
      pasted.map(({ host, command }) => `${host.id} ${command}`),
      expected,
      text,
    );
  }
});

const failsWhile =
  (kind: string, isBroken: () => boolean): Check =>
  async () =>
    isBroken() ? [violation(kind, '', '')] : [];

test('a path that is blocked only while it is down does not pass', async () => {
  let attempts = 0;
  const isUp = failsWhile('down', () => ++attempts < 2);
  const isBlocked = failsWhile('connects', () => attempts >= 2);
  const setback = await settle([() => [isUp], () => [isBlocked]], () => 300, Boolean);
  assert.deepEqual([setback?.isFinal, setback?.violations[0]?.kind], [true, 'connects']);
});

test('checks that pass only in turns do not settle', async () => {
  let attempts = 0;
  const first = failsWhile('first', () => attempts >= 2);
  const second = failsWhile('second', () => ++attempts < 2);
  const setback = await settle([() => [first, second]], () => 300, Boolean);
  assert.deepEqual([setback?.isFinal, setback?.violations[0]?.kind], [true, 'first']);
});

test('a check that recovers within the limit settles', async () => {
  let attempts = 0;
  const check = failsWhile('down', () => ++attempts < 2);
  assert.equal((await settle([() => [check]], () => 60_000, Boolean))?.isFinal, false);
});

test('a failure is reduced to the steps that cause it', async () => {
  const causes = [3, 11, 19];
  const attempt = async (steps: readonly number[]) =>
    causes.every((cause) => steps.includes(cause)) ? steps : null;
  const steps = Array.from({ length: 20 }, (_, index) => index);
  assert.deepEqual(await reduceSteps(steps, attempt, () => true), causes);
});
