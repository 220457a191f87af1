/** Tests reloading the configuration. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8 } from '../../../../lib/core/bytes.ts';
import { silentLogger } from '../../../../lib/core/log.ts';
import type { LoadedConfig, StartupAction } from '../../../../router/options/router-config.ts';
import { ConfigReloader } from '../../../../router/process/config-reloader.ts';
import { newHealth } from '../../../support/env.ts';
import { loadRouterConfig } from '../../../support/load-router-config.ts';
import { problemLines } from '../../../support/problems.ts';

const STARTED: LoadedConfig = {
  config: loadRouterConfig([]).config,
  options: {},
  password: encodeUtf8('one'),
  passwordFile: '/p',
  isMember: true,
  earlierNetwork: 'encrypted',
  isUnencryptedByAccident: false,
  warnings: [],
  overrideWarnings: [],
  optionsForLog: '',
  args: [],
  givenOptions: [],
};

test('a configuration reload starts a new router process if a changed setting needs a restart, unless the change prevents a take-over', async () => {
  let next = STARTED;
  const tracker = newHealth();
  let replaced = 0;
  const reload = new ConfigReloader(STARTED, {
    readConfig: () => ({ kind: 'run', loaded: next }) as StartupAction,
    log: silentLogger,
    health: tracker,
    startSuccessor: () => ++replaced > 0,
    applyLogOptions: () => undefined,
  });
  const router: Parameters<ConfigReloader['reload']>[0] = {
    setPeers: async () => undefined,
    sampleFlows: () => undefined,
    notifyReloading: () => undefined,
    reloadPassword: ({ password }) => Buffer.from(password ?? []).toString() !== 'two',
  };
  for (const [changed, expected] of [
    [{ options: { 'log-level': 'debug' } }, 0],
    [{ options: { port: 7000 } }, 1],
    [{ options: { port: 7000, 'db-prefix': '/elsewhere/' } }, 1],
    // The router wrote this password itself, so no restart is needed.
    [{ password: encodeUtf8('newest') }, 1],
    [{ password: encodeUtf8('two') }, 2],
  ] as const) {
    next = { ...STARTED, ...changed };
    await reload.reload(router);
    assert.equal(replaced, expected, JSON.stringify(changed));
  }
  assert.match(problemLines(tracker).join(), /^password was changed; restart the router/);
});
