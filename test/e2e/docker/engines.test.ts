/**
 * Runs the other test files in this directory on each Docker engine except the installed one.
 * To repeat a failure, run that file with `DOCKER_ENGINE` set.
 *
 * @suite release
 * @tools caddy curl docker iptables nginx python3 redis
 */
import assert from 'node:assert/strict';
import { readdirSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { ISOLATED_VARIABLE } from '../../runner/preload-protocol.js';
import { readGuide, requireCompose } from '../../support/lab/compose-hosts.js';
import { requireDocker } from '../../support/lab/docker.js';
import { ENGINE_NAMES, type EngineName } from '../../support/lab/docker-engines.js';
import { run } from '../../support/shell.js';

const FILE_TIMEOUT_MS = 20 * 60_000;
const self = fileURLToPath(import.meta.url);
const files = readdirSync(dirname(self)).filter(
  (name) => name.endsWith('.test.js') && name !== basename(self),
);
// The record of `npm run verify` sees only the documents that this process reads.
readGuide();

async function assertPasses(t: TestContext, file: string, engine: EngineName): Promise<void> {
  const env = ['env', `--unset=${ISOLATED_VARIABLE}`, '--unset=NODE_TEST_CONTEXT'];
  const node = [process.execPath, '--test-reporter=tap', join(dirname(self), file)];
  const { code, stdout, stderr } = await run([...env, `DOCKER_ENGINE=${engine}`, ...node], {
    timeoutMs: FILE_TIMEOUT_MS,
  });
  assert.equal(code, 0, stdout + stderr);
  assert.match(stdout, /^# tests [1-9]/m);
  const skip = /# SKIP (.*)/.exec(stdout)?.[1];
  if (skip !== undefined) t.skip(skip);
}

const engines = ENGINE_NAMES.filter((name) => name !== 'system');

// Three copies of the Compose test at once raised the load of two cores above 80.
test('the Docker tests pass on other engines', { concurrency: 2 }, async (t) => {
  // Install everything here, because the files cannot reach the machine's network.
  if (!engines.every((engine) => requireDocker(t, engine)) || requireCompose(t) === null) return;
  const runOnEveryEngine = (file: string) =>
    engines.map((engine) =>
      t.test(`${file} passes on Docker ${engine}`, (inner) => assertPasses(inner, file, engine)),
    );
  await Promise.all(files.flatMap(runOnEveryEngine));
});
