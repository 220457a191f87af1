/** Tests when the router responds to its container's watchdog. */
import assert from 'node:assert/strict';
import { existsSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { WatchdogResponder } from '../../../../../features/kubernetes/node/pod-volume.ts';
import { PeriodicTask, TICK_MS } from '../../../../../lib/core/io/periodic-task.ts';

test("the router deletes the watchdog's file unless one of its threads has hung", (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'weave-watchdog-'));
  t.after(() => rmSync(folder, { recursive: true }));
  PeriodicTask.stopAll();
  t.mock.timers.enable({ apis: ['setInterval'] });
  const path = join(folder, 'watchdog');
  const responder = new WatchdogResponder(path);
  const responds = (): boolean => {
    writeFileSync(path, '');
    for (let ms = 0; ms < 4000; ms += TICK_MS) t.mock.timers.tick(TICK_MS);
    return !existsSync(path);
  };
  const whileAlive = responds();
  responder.watch(() => false);
  const whileHung = responds();
  PeriodicTask.stopAll();
  assert.deepEqual([whileAlive, whileHung], [true, false]);
});
