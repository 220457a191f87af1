/** Tests the removal of the overlay's names from /etc/hosts. */

import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { HostDnsConfigurator } from '../../../../workloads/names/host-dns-configurator.ts';
import type { NameContext } from '../../../../workloads/names/name-server.ts';
import { fake, testContext } from '../../../support/context.ts';
import { testEnv } from '../../../support/env.ts';
import { problemLines } from '../../../support/problems.ts';
import { waitFor } from '../../../support/wait.ts';

test('a host without a name retries a failed cleanup of /etc/hosts', async (t) => {
  const hostsRoot = mkdtempSync(join(tmpdir(), 'weave-hosts-'));
  t.after(() => rmSync(hostsRoot, { recursive: true }));
  const path = join(hostsRoot, 'etc/hosts');
  mkdirSync(path, { recursive: true });
  const env = testEnv();
  t.after(() => env.scheduler.stop());
  const context = testContext({ env, config: { hostRoot: hostsRoot } });
  const configurator = new HostDnsConfigurator(
    fake<NameContext>({ ...context, dns: { domain: 'weave.local.' } }),
  );
  configurator.start(fake({ addressForHostResolver: () => null }), null);
  env.scheduler.catchUp();
  assert.match(problemLines(env.health).join(), /cannot be written/);
  rmSync(path, { recursive: true });
  writeFileSync(path, '127.0.0.1 localhost\n');
  await waitFor('the cleanup', 5000, async () => env.health.list().length === 0);
});
