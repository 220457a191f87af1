/**
 * Tests start-node.sh, which supervises the router in its Kubernetes container. A short shell
 * script stands in for the router.
 */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { chmodSync, mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { type TestContext, test } from 'node:test';
import { projectRoot } from '../../support/vectors.js';

const LIMIT_MS = 20_000;

/**
 * Runs start-node.sh with the shell script `router` as a fake router. Each start is recorded in
 * `$F/starts`, and the fake router writes its readiness to `$F/weave`.
 */
function startNode(t: TestContext, router: string) {
  const folder = mkdtempSync(join(tmpdir(), 'start-node-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const text = readFileSync(join(projectRoot, 'deploy/kubernetes/home/start-node.sh'), 'utf8');
  const script = join(folder, 'start-node.sh');
  writeFileSync(script, text.replaceAll('/run/ready', folder));
  writeFileSync(join(folder, 'weaver'), `#!/bin/sh\necho "$@" >> $F/starts\n${router}`);
  chmodSync(join(folder, 'weaver'), 0o755);
  const env = {
    PATH: `${folder}:${process.env['PATH']}`,
    F: folder,
  };
  const log = join(folder, 'log');
  const stdio = ['ignore', 'ignore', openSync(log, 'w')] as const;
  const child = spawn('sh', [script, '--no-fastdp'], { env, stdio: [...stdio], timeout: LIMIT_MS });
  const starts = (): readonly string[] =>
    readFileSync(join(folder, 'starts'), 'utf8').trim().split('\n');
  const ended = once(child, 'exit').then(([code]) => code as number | null);
  return { starts, ended, log: () => readFileSync(log, 'utf8') };
}

const READY = 'printf "99\\nok\\n" > $F/weave';
const STARTING = 'printf "99\\nthe router is starting\\n" > $F/weave';

test('start-node.sh restarts a router that crashes after becoming ready, up to a limit', async (t) => {
  const { ended, starts } = startNode(t, `${READY}; kill -KILL $$`);
  assert.equal(await ended, 128 + 9);
  assert.equal(starts().length, 9);
  assert.equal(starts()[0], '--kubernetes --no-fastdp');
});

test('start-node.sh exits if the router fails before becoming ready', async (t) => {
  const { ended, starts } = startNode(t, `${STARTING}; exit 7`);
  assert.equal(await ended, 7);
  assert.equal(starts().length, 1);
});

test('the container log ends with the router error when a setting is invalid', async (t) => {
  const { ended, log } = startNode(t, 'echo "WEAVE_MTU: too small" >&2; exit 1');
  assert.equal(await ended, 1);
  assert.equal(log(), 'WEAVE_MTU: too small\n');
});

test('start-node.sh forwards SIGTERM to the router and waits for it to exit', async (t) => {
  const slow = `trap 'sleep 0.3; echo ended >> $F/starts; exit 1' TERM
    kill -TERM $PPID; while :; do sleep 0.05; done`;
  const { ended, starts } = startNode(t, `${READY}; ${slow}`);
  assert.equal(await ended, 0);
  assert.deepEqual(starts(), ['--kubernetes --no-fastdp', 'ended']);
});
