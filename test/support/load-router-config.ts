/** Builds a router configuration from a command line, without reading any file. */
import assert from 'node:assert/strict';
import { type LoadedConfig, parseStartupAction } from '../../router/options/router-config.ts';

export function loadRouterConfig(argv: readonly string[]): LoadedConfig {
  const readFile = () => ({ ok: false, isMissing: true, text: 'no such file' }) as const;
  const action = parseStartupAction({ argv, env: {}, readFile, hostName: 'host1', version: '3' });
  assert.ok(action.kind === 'run', JSON.stringify(action));
  return action.loaded;
}
