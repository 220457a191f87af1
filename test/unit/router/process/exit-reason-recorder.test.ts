/** Tests recording the router's last exit reason, and reporting a crash afterwards. */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { StateFileName } from '../../../../lib/api/host-resource-names.ts';
import { ExitReasonRecorder } from '../../../../router/process/exit-reason-recorder.ts';

test('the router does not crash if it cannot write its exit reason to disk', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'fault-'));
  t.after(() => rmSync(folder, { recursive: true }));
  // A directory at this path cannot be written or unlinked, even by root.
  mkdirSync(join(folder, `db${StateFileName.exitReason}`));
  const fault = new ExitReasonRecorder(join(folder, 'db'));
  assert.doesNotThrow(() => {
    fault.recordStarting();
    fault.recordExit(null);
  });
});

test('a crash is reported for an hour, and no other exit is', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'fault-'));
  t.after(() => rmSync(folder, { recursive: true }));
  let nowMs = 0;
  const restartAfter = (exit: (recorder: ExitReasonRecorder) => void) => {
    exit(new ExitReasonRecorder(join(folder, 'db')));
    return new ExitReasonRecorder(join(folder, 'db')).watchLastCrash({ nowMs: () => nowMs });
  };
  const check = restartAfter((recorder) => {
    recorder.handleCrash();
    recorder.recordExit('internal error: oops');
  });
  assert.match(check()?.message ?? '', /crashed: internal error: oops/);
  assert.equal(restartAfter((recorder) => recorder.recordRunning())(), null);
  assert.equal(restartAfter((recorder) => recorder.recordExit('the port is taken'))(), null);
  assert.equal(restartAfter((recorder) => recorder.recordExit(null))(), null);
  nowMs = 3600_000;
  assert.equal(check(), null);
});
