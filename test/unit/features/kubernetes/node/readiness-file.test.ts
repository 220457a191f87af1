/** Tests the readiness file, using the readiness probe command from the manifest. */
import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { parseAllDocuments } from 'yaml';
import { ReadinessFile } from '../../../../../features/kubernetes/node/pod-volume.ts';
import { projectRoot } from '../../../../support/vectors.ts';

test('the readiness probe prints the reason why the pod is not ready', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-ready-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const path = join(folder, 'weave');
  const manifest = readFileSync(join(projectRoot, 'deploy/kubernetes/base/weave-net.yaml'), 'utf8');
  const command = parseAllDocuments(manifest)
    .map((document) => document.toJS()?.spec?.template?.spec.containers[0])
    .find((container) => container !== undefined).readinessProbe.exec.command as string[];
  const probe = (): readonly [number | null, string] => {
    const [program = '', ...words] = command.map((word) => word.replaceAll('/run/ready', folder));
    const { status, stdout } = spawnSync(program, words, { encoding: 'utf8' });
    return [status, stdout.trim()];
  };
  assert.notEqual(probe()[0], 0);
  const file = new ReadinessFile(path);
  file.write('the router is starting');
  assert.deepEqual(probe(), [1, 'the router is starting']);
  file.write(null);
  assert.deepEqual(probe(), [0, 'ok']);
  file.write('no connection with\n192.0.2.1');
  assert.deepEqual(probe(), [1, 'no connection with 192.0.2.1']);

  // Simulate a hung process by backdating the file's expiry time.
  file.write(null);
  const [until, ...rest] = readFileSync(path, 'utf8').split('\n');
  writeFileSync(path, [Number(until) - 60, ...rest].join('\n'));
  assert.deepEqual(probe(), [1, 'the router does not respond']);
});

test('after a restart, the process reads from the readiness file whether it was ready or on standby', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-ready-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const next = (): ReadinessFile => new ReadinessFile(join(folder, 'sub/weave'));
  const state = ({ isReady, isStandby }: ReadinessFile) => [isReady, isStandby];
  assert.deepEqual(state(next()), [false, false]);
  next().write(null);
  assert.deepEqual(state(next()), [true, false]);
  next().enterStandby();
  assert.deepEqual(state(next()), [true, true], 'the pod stays ready');
  next().write('the router is starting');
  assert.deepEqual(state(next()), [false, false]);
});

test('the readiness file records that the pod was ready, however often the router restarts', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-ready-'));
  t.after(() => rmSync(folder, { recursive: true }));
  const next = (): ReadinessFile => new ReadinessFile(join(folder, 'weave'));
  next().write('the router is starting');
  assert.equal(next().wasReady, false);
  next().write(null);
  next().write('the router is starting');
  next().write('the cluster state has not been synced yet');
  assert.equal(next().wasReady, true);
});
