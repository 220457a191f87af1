/**
 * Runs the cluster mode of the chaos test on a new seed for `npm run explore`. See ../README.md.
 *
 * @suite explore
 * @tools busybox iptables kubernetes openssl
 */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';
import { reportEvidence } from '../../runner/preload-protocol.ts';
import '../../support/bundles.ts';
import { requirePrograms } from '../../support/cluster/programs.ts';
import { requireTun } from '../../support/requirements.ts';
import { SEED_OFFSET } from '../../support/seed.ts';

const CHAOS = fileURLToPath(new URL('./run.ts', import.meta.url));

test('ten minutes of chaos on a Kubernetes cluster find no violation', (t) => {
  if (requirePrograms(t) === null || !requireTun(t)) return;
  const { status, stdout, stderr } = spawnSync(
    process.execPath,
    [CHAOS, `--seed=${1 + SEED_OFFSET}`, '--minutes', '10'],
    {
      encoding: 'utf8',
      maxBuffer: 1e8,
    },
  );
  reportEvidence(`Cluster: ${/\d+ steps and .*/.exec(stdout)}`);
  assert.equal(status, 0, `${stdout}${stderr}`);
  t.diagnostic(stdout);
});
