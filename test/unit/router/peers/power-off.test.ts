/** Tests how the router tells a power-off from a reboot. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { isPoweringOff } from '../../../../router/peers/power-off.ts';

test('only a power-off or a halt counts as shutting down permanently', async (t) => {
  const directory = mkdtempSync(join(tmpdir(), 'weave-systemctl-'));
  const path = process.env['PATH'];
  process.env['PATH'] = directory;
  t.after(() => {
    process.env['PATH'] = path;
    rmSync(directory, { recursive: true });
  });
  assert.equal(await isPoweringOff(), false);
  const jobs = {
    '812 poweroff.target start waiting': true,
    '812 halt.target     start waiting': true,
    '812 reboot.target   start waiting': false,
    '812 weave.service   restart running': false,
  };
  for (const [job, expected] of Object.entries(jobs)) {
    const script = `#!/bin/sh\necho '815 shutdown.target start waiting'\necho '${job}'\n`;
    writeFileSync(join(directory, 'systemctl'), script, { mode: 0o755 });
    assert.equal(await isPoweringOff(), expected, job);
  }
});
