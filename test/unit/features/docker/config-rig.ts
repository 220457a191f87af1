/** Helpers that parse router command lines for the Docker tests. */

import assert from 'node:assert/strict';
import type { DockerContext } from '../../../../features/docker/context.ts';
import { dockerStateSection } from '../../../../features/docker/state.ts';
import { parseStartupAction } from '../../../../router/options/router-config.ts';
import { type Fake, fake, testContext } from '../../../support/context.ts';

const start = (argv: readonly string[]) =>
  parseStartupAction({
    argv,
    env: {},
    readFile: (path) => ({ ok: false, isMissing: true, text: `${path} does not exist` }),
    hostName: 'host1',
    version: '3.0.0',
  });

export function parseRouterConfig(...argv: string[]) {
  const request = start(argv);
  assert.ok(request.kind === 'run', JSON.stringify(request));
  return request.loaded.config;
}

export function routerConfigError(...argv: string[]): string {
  const request = start(argv);
  assert.ok(request.kind === 'exit' && request.code === 2, JSON.stringify(request));
  return request.stderr;
}

/** Returns the plugin's context, with no saved state and the given services. */
export function dockerContext(given: Fake<DockerContext>): DockerContext {
  const { config, env, saved, ...services } = fake<DockerContext>(given);
  const unsaved = { loaded: dockerStateSection.empty, registerProvider() {}, markDirty() {} };
  return { ...testContext({ config, env }), ...services, saved: { ...unsaved, ...saved } };
}
