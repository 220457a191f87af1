/** Tests when the router changes br_netfilter's switches. A directory stands in for /proc. */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { BridgeNetfilter } from '../../../../host/bridge/bridge-netfilter.ts';
import { createSysctlFiles } from '../../../../host/linux/sysctl-files.ts';
import { testEnv } from '../../../support/env.ts';
import { withFakeNftables } from '../../../support/fakes/nftables.ts';

test("a failed read does not turn off the filtering of other programs' bridges", (t) => {
  const proc = mkdtempSync(join(tmpdir(), 'weave-proc-'));
  t.after(() => rmSync(proc, { recursive: true }));
  // Reading a directory fails, as any read does while the router is out of file descriptors.
  const path = join(proc, 'sys/net/bridge/bridge-nf-call-iptables');
  mkdirSync(path, { recursive: true });
  const env = testEnv();
  const deps = withFakeNftables(env, {});
  const sysctl = createSysctlFiles(proc, deps.netns.host, env);
  const filter = new BridgeNetfilter('weave', { ...deps, sysctl });
  filter.check();
  rmSync(path, { recursive: true });
  writeFileSync(path, '1');
  sysctl.retryFailedWrites();
  assert.deepEqual([readFileSync(path, 'utf8'), filter.problem.value], ['1', null]);
});
