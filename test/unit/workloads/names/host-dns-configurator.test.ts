/** Tests the removal of the overlay's names from /etc/hosts. */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import type { PeerName } from '../../../../lib/core/peer-name.js';
import { HostDnsConfigurator } from '../../../../workloads/names/host-dns-configurator.js';
import { testEnv } from '../../../support/env.js';
import { problemLines } from '../../../support/problems.js';

test('a host without a name retries a failed cleanup of /etc/hosts', (t) => {
  const hostsRoot = mkdtempSync(join(tmpdir(), 'weave-hosts-'));
  t.after(() => rmSync(hostsRoot, { recursive: true }));
  const path = join(hostsRoot, 'etc/hosts');
  mkdirSync(path, { recursive: true });
  const env = testEnv();
  const every = t.mock.method(env.scheduler, 'every', () => () => {});
  const identity = { config: { domain: 'weave.local.' }, localPeer: 1 as PeerName };
  new HostDnsConfigurator(
    { ...identity, bridge: 'weave', hostsRoot, systemResolver: null },
    {
      env,
      host: { exposures: () => [] },
      server: { addressForHostResolver: () => null },
      hostNames: null,
    },
  ).start();
  assert.match(problemLines(env.health).join(), /cannot be written/);
  rmSync(path, { recursive: true });
  writeFileSync(path, '127.0.0.1 localhost\n');
  for (const call of every.mock.calls) call.arguments[2]?.();
  assert.deepEqual(env.health.list(), []);
});
