/**
 * Helpers for the router's config file. `weave launch` saves its options there, so that a reboot or
 * a later `weave launch` starts the router with the same settings.
 */
import { findOptionHiddenFromService } from '../lib/api/host-resource-names.js';
import { NETWORK_WIDE_OPTION_NAMES } from '../lib/api/join/join-endpoints.js';
import { CliCommandError, EXIT_CODES } from './exit-codes-and-errors.js';

/**
 * Throws a `CliCommandError` if an option refers to a path that the systemd service cannot access.
 */
export function checkPathsAccessibleToService(options: readonly string[]): void {
  const error = findOptionHiddenFromService(options);
  if (error !== null) throw new CliCommandError(EXIT_CODES.badInput, error);
}

/**
 * Matches the trailing comment that marks a config file line as written by `weave launch`. The
 * comment is added in router/options/save-settings.ts.
 */
const MARK = /# set by weave launch$/;

/**
 * Removes the lines that `weave launch` wrote to the config file. Returns null if nothing remains.
 */
export function stripLaunchSettings(configText: string): string | null {
  const left = configText.split('\n').filter((line) => !MARK.test(line));
  return left.every((line) => line.trim() === '') ? null : left.join('\n');
}

/**
 * Returns the settings that come from the config file rather than from the current command line.
 * `weave launch` prints them as a reminder that these settings still apply.
 */
export function listSettingsOnlyInConfigFile(
  configText: string,
  options: readonly string[],
): readonly string[] {
  const given = options.map((arg) => /^--?([\w-]+)/.exec(arg)?.[1]);
  const isGiven = (name: string): boolean =>
    given.includes(name) || (name === 'password-file' && given.includes('password'));
  const lines = configText.split('\n').map((line) => line.replace(/\s+#.*$/, ''));
  return lines.flatMap((line) => {
    const [, name] = /^([\w-]+):/.exec(line) ?? [];
    // Leave out the `peers` setting, because `weave launch` reports on peer connections separately.
    if (name === undefined || name === 'peers' || isGiven(name)) return [];
    // Leave out network-wide options. The user did not choose them, because `weave join` copies
    // them from the existing network.
    if (NETWORK_WIDE_OPTION_NAMES.some((shared) => shared === name)) return [];
    if (name !== 'password-file') return line;
    return /: *(""|'')?$/.test(line) ? 'no password, so traffic is not encrypted' : [];
  });
}
