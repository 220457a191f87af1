/** Tests failed sysctl writes, in a directory that stands in for /proc. */

import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { createSysctlFiles } from '../../../../host/linux/sysctl-files.ts';
import { testEnv } from '../../../support/env.ts';
import { netnsHandle } from '../../../support/fakes/netns-handle.ts';
import { problemLines } from '../../../support/problems.ts';

test('a sysctl that cannot be set is reported until a retry succeeds', (t) => {
  const proc = mkdtempSync(join(tmpdir(), 'weave-proc-'));
  t.after(() => rmSync(proc, { recursive: true }));
  const path = join(proc, 'sys/net/arp_notify');
  mkdirSync(path, { recursive: true });
  const env = testEnv();
  const host = netnsHandle(null, 1);
  const sysctl = createSysctlFiles(proc, host, env);
  sysctl.writeAll(host, [['net/arp_notify', '1']]);
  sysctl.retryFailedWrites();
  assert.match(problemLines(env.health).join(), /^failed to set sysctls \(EISDIR\): arp_notify/);
  rmSync(path, { recursive: true });
  writeFileSync(path, '0');
  sysctl.retryFailedWrites();
  assert.deepEqual([readFileSync(path, 'utf8'), env.health.list()], ['1', []]);
});
