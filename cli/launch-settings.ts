/**
 * Helpers for the router's config file. `weave launch` saves its options there, so that a reboot or
 * a later `weave launch` starts the router with the same settings.
 */
import { NETWORK_WIDE_OPTION_NAMES } from '../api/join-token-request.js';
import { CommandFailure, EXIT_CODES } from './exit.js';

/** Matches paths that the unit's `ProtectHome` and `PrivateTmp` settings hide from the router. */
const HIDDEN = /^(?:--?[\w-]+=)?(?:unix:\/\/)?\/(?:home|root|run\/user|tmp|var\/tmp)\//;

/**
 * Throws a `CommandFailure` if an option refers to a path that the systemd service cannot access.
 */
export function checkPathsAccessibleToService(options: readonly string[]): void {
  const hidden = options.find((option) => HIDDEN.test(option));
  if (hidden === undefined) return;
  throw new CommandFailure(
    EXIT_CODES.badInput,
    `${hidden} is not accessible to the systemd service, which cannot read /home, /root or /tmp; put the files in /etc/weave`,
  );
}

/** The marker that router/options/save-settings.ts appends to each line that it writes. */
const MARK = /# set by weave launch$/;

/**
 * Removes the lines that `weave launch` wrote to the config file. Returns null if nothing remains.
 */
export function stripLaunchSettings(configText: string): string | null {
  const left = configText.split('\n').filter((line) => !MARK.test(line));
  return left.every((line) => line.trim() === '') ? null : left.join('\n');
}

/**
 * Returns the settings in the config file that were not given on this command line, for display.
 */
export function listInheritedSettings(
  configText: string,
  options: readonly string[],
): readonly string[] {
  const given = options.map((arg) => /^--?([\w-]+)/.exec(arg)?.[1]);
  const isGiven = (name: string): boolean =>
    given.includes(name) || (name === 'password-file' && given.includes('password'));
  const lines = configText.split('\n').map((line) => line.replace(/\s+#.*$/, ''));
  return lines.flatMap((line) => {
    const [, name] = /^([\w-]+):/.exec(line) ?? [];
    // Skip the peer list, because the connections are reported separately.
    if (name === undefined || name === 'peers' || isGiven(name)) return [];
    // Skip network-wide options, which `weave join` received from the network.
    if (NETWORK_WIDE_OPTION_NAMES.some((shared) => shared === name)) return [];
    if (name !== 'password-file') return line;
    return /: *(""|'')?$/.test(line) ? 'no password, so traffic is not encrypted' : [];
  });
}
