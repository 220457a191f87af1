/**
 * Uninstalls Weave Net from a Kubernetes node. It removes the CNI plugin and its configuration, the
 * rules that other CNI plugins created for Weave Net pods, and all state. The bridge and the
 * router's own firewall rules are removed separately, by `weave reset --force`.
 */

import { uninstallNode } from '../features/kubernetes/index.ts';
import { systemClock } from '../lib/core/clock.ts';
import { errorFields } from '../lib/core/errors.ts';
import { parseStartupAction } from './options/router-config.ts';
import { createLogger } from './process/create-logger.ts';
import { writeToStandardError } from './process/standard-error.ts';

const log = createLogger(
  { level: 'info', format: 'text' },
  { clock: systemClock, write: writeToStandardError },
);
const readFile = () => ({ ok: false, isMissing: true, text: '' }) as const;
const { env } = process;
const request = parseStartupAction({
  argv: ['--kubernetes'],
  env,
  readFile,
  hostName: '',
  version: '',
});
if (request.kind === 'run') {
  await uninstallNode(request.loaded.config, env, log).catch((error: unknown) => {
    log.error('failed to uninstall Weave Net', errorFields(error));
    process.exitCode = 1;
  });
} else {
  process.stderr.write(request.kind === 'exit' ? request.stderr : '');
  process.exitCode = 2;
}
