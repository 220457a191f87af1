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
import { projectRoot } from '../../support/vectors.ts';

const LIMIT_MS = 20_000;

/**
 * Runs start-node.sh with the shell script `router` as a fake router. Each start is recorded in
 * `$F/starts`, and the fake router writes its readiness to `$F/weave`.
 * @param edits Replacements in the script, which shorten the watchdog's limits.
 */
function startNode(t: TestContext, router: string, edits: Record<string, string> = {}) {
  const folder = mkdtempSync(join(tmpdir(), 'start-node-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const text = readFileSync(join(projectRoot, 'deploy/kubernetes/home/start-node.sh'), 'utf8');
  const script = join(folder, 'start-node.sh');
  const edited = Object.entries(edits).reduce((result, [from, to]) => {
    assert.ok(result.includes(from), from);
    return result.replace(from, to);
  }, text);
  writeFileSync(script, edited.replaceAll('/run/ready', folder));
  writeFileSync(join(folder, 'weaver'), `#!/bin/sh\necho "$@" >> $F/starts\n${router}`);
  chmodSync(join(folder, 'weaver'), 0o755);
  const env = {
    PATH: `${folder}:${process.env['PATH']}`,
    F: folder,
  };
  const log = join(folder, 'log');
  const output = openSync(log, 'w');
  const stdio = ['ignore', output, output] as const;
  const child = spawn('sh', [script, '--no-fastdp'], { env, stdio: [...stdio], timeout: LIMIT_MS });
  const starts = (): readonly string[] =>
    readFileSync(join(folder, 'starts'), 'utf8').trim().split('\n');
  const ended = once(child, 'exit').then(([code]) => code as number | null);
  return { starts, ended, log: () => readFileSync(log, 'utf8') };
}

const READY = 'printf "99\\nok\\n\\nwas-ready\\n" > $F/weave';
const STARTING = 'printf "99\\nthe router is starting\\n" > $F/weave';

test('start-node.sh restarts a router that crashes after becoming ready, up to a limit', async (t) => {
  const { ended, starts } = startNode(t, `${READY}; kill -KILL $$`);
  assert.equal(await ended, 128 + 9);
  assert.equal(starts().length, 9);
  assert.equal(starts()[0], '--kubernetes --no-fastdp');
});

test('start-node.sh restarts a router that is not ready, if its pod has been', async (t) => {
  const state = 'printf "99\\nthe API server is down\\n\\nwas-ready\\n" > $F/weave';
  const { ended, starts } = startNode(t, `${state}; kill -KILL $$`);
  await ended;
  assert.equal(starts().length, 9);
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

const FAST = { 'sleep 5': 'sleep 0.05' };
/** Makes the fake router exit with code 7 when it is started again. */
const ONCE = `[ -e $F/ran ] && { ${STARTING}; exit 7; }; : > $F/ran; ${READY}`;
const SPIN = 'while :; do :; done';

for (const [hang, command] of Object.entries({
  'is stopped': 'kill -STOP $$',
  'is blocked': 'exec sleep 30',
  'is in an endless loop': SPIN,
})) {
  test(`start-node.sh restarts a router that ${hang}`, async (t) => {
    const edits = { ...FAST, '-lt 1000': '-lt 20' };
    const { ended, starts, log } = startNode(t, `${ONCE}; ${command}`, edits);
    assert.equal(await ended, 7);
    assert.equal(starts().length, 2);
    assert.match(log(), /killed the router, because it has not responded/);
  });
}

test('start-node.sh spares a router that responds, even if it is not ready', async (t) => {
  const respond = 'until rm $F/watchdog 2> /dev/null; do sleep 0.01; done';
  const router = `${STARTING}; for _ in $(seq 10); do ${respond}; done; exit 7`;
  assert.equal(await startNode(t, router, { 'sleep 5': 'sleep 0.15' }).ended, 7);
});

test('start-node.sh spares a silent router that is runnable but has had little CPU time', async (t) => {
  // The loop ends after about twenty checks.
  const router = `(sleep 1; : > $F/done) & until [ -e $F/done ]; do :; done; exit 7`;
  assert.equal(await startNode(t, `${STARTING}; ${router}`, FAST).ended, 7);
});

test('start-node.sh lets a stopped router handle SIGTERM', async (t) => {
  const router = `trap 'echo ended >> $F/starts; exit 0' TERM; script=$PPID
    (until grep -q stopped /proc/$$/status; do sleep 0.01; done; kill -TERM $script) &
    kill -STOP $$; while :; do sleep 0.05; done`;
  const { ended, starts } = startNode(t, `${READY}; ${router}`);
  assert.equal(await ended, 0);
  assert.equal(starts().at(-1), 'ended');
});
