/**
 * Runs a fixed seed of the chaos test's Docker mode. See test/chaos/README.md.
 *
 * @tools docker iptables
 */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { installCompose } from '../../chaos/docker/testbed.ts';
import { requireDocker } from '../../support/lab/docker.ts';
import { defaultEngineName } from '../../support/lab/docker-engines.ts';
import { requireTun } from '../../support/requirements.ts';

const CHAOS = fileURLToPath(new URL('../../chaos/docker/run.ts', import.meta.url));
/** This application has every kind of network, links, a health check and a shared namespace. */
const SEED = 22;
const STEPS = ['connect', 'recreate', 'disconnect', 'kill-router', 'reboot'];

test("a generated application agrees with Docker's bridges", (t) => {
  if (!requireDocker(t) || !requireTun(t)) return;
  if (installCompose() === undefined) return t.skip('needs micromamba, to install Docker Compose');
  const engines = `--engines=${defaultEngineName()}`;
  const args = [CHAOS, engines, '--minutes=0', `--seed=${SEED}`, `--first=${STEPS}`];
  const { status, stdout, stderr } = spawnSync(process.execPath, args, { encoding: 'utf8' });
  assert.equal(status, 0, `${stdout}${stderr}`);
  t.diagnostic(stdout);
});
