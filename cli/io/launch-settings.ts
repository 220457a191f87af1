/**
 * Helpers for the router's config file. `weave launch` saves its options there, so that a reboot or
 * a later `weave launch` starts the router with the same settings.
 */
import { findOptionHiddenFromService } from '../../lib/api/host-resource-names.ts';
import { CliCommandError, EXIT_CODES } from '../command-interface.ts';

/**
 * Throws a `CliCommandError` if an option refers to a path that the systemd service cannot access.
 */
export function checkPathsAccessibleToService(options: readonly string[]): void {
  const error = findOptionHiddenFromService(options);
  if (error !== null) throw new CliCommandError(error, EXIT_CODES.badInput);
}

/**
 * Matches the trailing comment that marks a config file line as written by `weave launch`. The
 * comment is added in router/options/save-settings.ts.
 */
const MARK = /# set by weave launch\s*$/;

/**
 * Removes the lines that `weave launch` wrote to the config file. Returns null if nothing remains.
 */
export function stripLaunchSettings(configText: string): string | null {
  // Each line keeps its line end, which may be LF, CRLF or CR.
  const left = configText.split(/(?<=\n|\r(?!\n))/).filter((line) => !MARK.test(line));
  return left.every((line) => line.trim() === '') ? null : left.join('');
}
