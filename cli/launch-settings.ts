/**
 * Settings of this host's router are in one file, whoever starts it: `weave launch` adds the
 * options that it is given, so that a reboot or a later `weave launch` starts the same router.
 */
import { SHARED_OPTIONS } from '../api/join-token-request.js';
import { CommandFailure, EXIT } from './exit.js';

/** `ProtectHome` and `PrivateTmp` of the unit. */
const HIDDEN = /^(?:--?[\w-]+=)?(?:unix:\/\/)?\/(?:home|root|run\/user|tmp|var\/tmp)\//;

/** @throws {CommandFailure} for options that the service can't follow. */
export function expectVisible(options: readonly string[]): void {
  const hidden = options.find((option) => HIDDEN.test(option));
  if (hidden === undefined) return;
  throw new CommandFailure(
    EXIT.badInput,
    `the service can't access /home, /root and /tmp, where ${hidden} points; ` +
      'put the files in /etc/weave',
  );
}

/** As router/options/save-settings.ts marks what it writes. */
const MARK = /# set by weave launch$/;

/** @returns the settings file after a reset; null: nothing of others is in it. */
export function withoutLaunched(text: string): string | null {
  const left = text.split('\n').filter((line) => !MARK.test(line));
  return left.every((line) => line.trim() === '') ? null : left.join('\n');
}

/** @returns settings that apply although this launch did not name them, for people. */
export function otherSettings(text: string, options: readonly string[]): readonly string[] {
  const given = options.map((word) => /^--?([\w-]+)/.exec(word)?.[1]);
  const isGiven = (name: string): boolean =>
    given.includes(name) || (name === 'password-file' && given.includes('password'));
  const lines = text.split('\n').map((line) => line.replace(/\s+#.*$/, ''));
  return lines.flatMap((line) => {
    const [, name] = /^([\w-]+):/.exec(line) ?? [];
    // The peers are shown by their connections.
    if (name === undefined || name === 'peers' || isGiven(name)) return [];
    // Nobody chose them here: `weave join` took them from the network.
    if (SHARED_OPTIONS.some((shared) => shared === name)) return [];
    if (name !== 'password-file') return line;
    return /: *(""|'')?$/.test(line) ? 'no password, so nothing is encrypted' : [];
  });
}
