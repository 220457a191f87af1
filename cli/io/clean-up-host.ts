/**
 * Finds and removes the resources that a router left behind, for use when no router is running.
 * Source: spec/weave-net-2/cli.md 4 "reset", spec/weave-net-2/host-network.md.
 */

import { spawnSync } from 'node:child_process';
import { DEFAULT_DB_PREFIX } from '../../lib/api/host-resource-names.ts';
import { listStateFiles, removeStateFiles } from '../../lib/api/io/state-files.ts';
import { resolvePackageFile } from '../../lib/core/io/package-file.ts';
import { CliCommandError } from '../command-interface.ts';
import { readConfiguredDbPrefix } from './configured-db-prefix.ts';

/**
 * Path of the cleanup program, which finds and removes every kind of resource that a router
 * creates.
 */
const CLEAN_UP = resolvePackageFile(import.meta.url, 'dist/router/clean-up-main.js');

/** The default is included, because it applies again once the saved settings have been removed. */
export const listDbPrefixes = (): string[] => [
  ...new Set([readConfiguredDbPrefix(), DEFAULT_DB_PREFIX]),
];

function run(...options: string[]): { readonly lines: string[]; readonly fault: string | null } {
  const argv = [CLEAN_UP, ...options];
  const { status, stdout, stderr, error } = spawnSync(process.execPath, argv, { encoding: 'utf8' });
  const lines = (stdout ?? '').split('\n').filter((line) => line !== '');
  return { lines, fault: status === 0 ? null : (error?.message ?? stderr.trim()) };
}

/**
 * Lists the leftover resources and state files, each as `KIND: NAME`.
 * @throws {CliCommandError} If the cleanup helper fails.
 */
export function findLeftoverResources(): string[] {
  const { lines, fault } = run();
  if (fault !== null) throw new CliCommandError(fault);
  const paths = listDbPrefixes().flatMap(listStateFiles);
  return [...lines, ...paths.map((path) => `stored state: ${path}`)];
}

/** Removes all leftover resources and state files. Returns a message for each failure. */
export function cleanUpHost(): string[] {
  const { lines, fault } = run('--remove', ...listDbPrefixes());
  const problems = fault === null ? [] : [`cannot clean up this host: ${fault}`];
  return [...lines, ...problems, ...listDbPrefixes().flatMap(removeStateFiles)];
}
