/** Why the last router ended, on disks that keep nothing. */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { StateFile } from '../../../../api/host-resources.js';
import { LastFault } from '../../../../router/process/last-fault.js';

test('a router ends in order although its disk is read-only', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'fault-'));
  t.after(() => rmSync(folder, { recursive: true }));
  // Can be neither written nor removed, also by root.
  mkdirSync(join(folder, `db${StateFile.fault}`));
  const fault = new LastFault(join(folder, 'db'));
  assert.doesNotThrow(() => {
    fault.starting();
    fault.ended(null);
  });
});
