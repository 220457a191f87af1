/** Builds the command that a router suggests when its stored state keeps it from starting. */
import { resolve } from 'node:path';
import { DEFAULT_DB_PREFIX } from '../../lib/api/host-resource-names.ts';
import { listStateFiles } from '../../lib/api/io/state-files.ts';
import { sh } from '../../lib/core/shell.ts';

const RESET = 'weave reset --force';

/**
 * Returns a shell command that discards the stored state. Without a running router, `weave reset`
 * does not know a prefix that was given on the router's command line, so the files are listed.
 */
export function formatResetCommand(dbPrefix: string): string {
  if (dbPrefix === DEFAULT_DB_PREFIX) return RESET;
  const paths = listStateFiles(dbPrefix).map((path) => resolve(path));
  return RESET + sh` && rm -rf ${paths}`;
}
