/** Tests recording the router's last exit reason when the disk is not writable. */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { StateFileName } from '../../../../lib/api/host-resource-names.js';
import { ExitReasonRecorder } from '../../../../router/process/exit-reason-recorder.js';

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
