/** Tests how a process's container is identified from its cgroups. */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { createNetnsManager } from '../../../../host/linux/netns-manager.ts';

const [NODE, OWN, OTHER] = ['a', 'b', 'c'].map((digit) => digit.repeat(64));

test('a container cannot pose as another one by naming a cgroup after it', (t) => {
  const procPath = mkdtempSync(join(tmpdir(), 'weave-proc-'));
  t.after(() => rmSync(procPath, { recursive: true }));
  const identify = (router: string, workload: string): string | null => {
    for (const [pid, path] of Object.entries({ self: router, 7: workload })) {
      mkdirSync(join(procPath, pid), { recursive: true });
      writeFileSync(join(procPath, pid, 'cgroup'), `1:cpu:${path}\n0::${path}\n`);
    }
    return createNetnsManager(procPath).containerOf(7);
  };
  assert.equal(identify('/weave.service', `/docker-${OWN}.scope/init.scope`), OWN);
  assert.equal(identify('/weave.service', `/docker-${OWN}.scope/${OTHER}`), null);
  // The host can be a container itself.
  assert.equal(identify(`/docker/${NODE}`, `/docker/${NODE}/docker/${OWN}`), OWN);
  assert.equal(identify(`/docker/${NODE}`, `/docker/${NODE}`), null);
});
