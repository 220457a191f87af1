/**
 * Removes from a node what its set-up has put there: CNI plugin and configuration, rules of other
 * plugins for our pods, and all state. The rest goes by `weave reset --force`.
 */
import { systemClock } from '../core/clock.js';
import { createLogger } from '../core/io/log-lines.js';
import { writeToStandardError } from '../core/io/standard-error.js';
import { findHostFiles } from '../kubernetes/node/host-files.js';
import { interpretStart } from './options/router-config.js';

const log = createLogger(
  { level: 'info', format: 'text' },
  { clock: systemClock, write: writeToStandardError },
);
const readFile = () => ({ ok: false, missing: true, text: '' }) as const;
const { env } = process;
const request = interpretStart({
  argv: ['--kubernetes'],
  env,
  readFile,
  hostName: '',
  version: '',
});
if (request.kind === 'run') {
  const host = await findHostFiles(request.loaded.config, env, log);
  for (const fault of await host.remove())
    log.warn('could not remove the packet-filter rules of a pod', { fault });
} else {
  process.stderr.write(request.kind === 'exit' ? request.stderr : '');
  process.exitCode = 2;
}
