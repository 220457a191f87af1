/**
 * Runs the Docker mode of the chaos test on new seeds for `npm run explore`. See ../README.md.
 *
 * @suite explore
 * @tools docker iptables
 */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { reportEvidence } from '../../runner/preload-protocol.ts';
import { requireDocker } from '../../support/lab/docker.ts';
import { requireTun } from '../../support/requirements.ts';
import { SEED_OFFSET } from '../../support/seed.ts';
import { installCompose } from './testbed.ts';

const CHAOS = fileURLToPath(new URL('./run.ts', import.meta.url));

test("ten minutes of generated applications agree with Docker's bridges", (t) => {
  if (!requireDocker(t, '26') || !requireDocker(t, '29') || !requireTun(t)) return;
  if (installCompose() === undefined) return t.skip('needs micromamba, to install Docker Compose');
  const { status, stdout, stderr } = spawnSync(
    process.execPath,
    [CHAOS, `--seed=${1 + SEED_OFFSET}`, '--minutes', '10'],
    {
      encoding: 'utf8',
      maxBuffer: 1e8,
    },
  );
  reportEvidence(`Compose: ${/\d+ applications and .*/.exec(stdout)}`);
  assert.equal(status, 0, `${stdout}${stderr}`);
  t.diagnostic(stdout);
});
