/** Writes the network password to a file that only root can read. */
import { mkdirSync } from 'node:fs';
import { dirname } from 'node:path';
import { errorText } from '../../lib/core/errors.js';
import { replaceFileSync } from '../../lib/core/io/replace-file.js';
import { CliCommandError, EXIT_CODES } from '../exit-codes-and-errors.js';

/**
 * Atomically writes the password file, creating its directory if necessary. If `password` is null,
 * the file is left empty, as it is on a worker.
 * @throws {CliCommandError} If the password is invalid or cannot be written.
 */
export function savePassword(password: string | null, path: string): void {
  if (password !== null) assertPasswordIsSingleLine(password);
  try {
    // The directory is world-readable because it also holds the config file.
    mkdirSync(dirname(path), { recursive: true, mode: 0o755 });
    replaceFileSync(path, password === null ? '' : `${password}\n`);
  } catch (error) {
    throw new CliCommandError(
      EXIT_CODES.failed,
      `failed to store the network password: ${errorText(error)}`,
    );
  }
}

/**
 * Checks that the password can be stored in the password file. Line breaks are not allowed, because
 * trailing line breaks are stripped when the file is read. A password typically has a line break if
 * it comes from a Kubernetes Secret that was created from a file.
 * @throws {CliCommandError} If the password contains a line break.
 */
export function assertPasswordIsSingleLine(password: string): void {
  if (!/[\r\n]/.test(password)) return;
  throw new CliCommandError(
    EXIT_CODES.badInput,
    'the network password contains a line break (possibly at the end), which cannot be stored in a password file; use a password without line breaks on all hosts',
  );
}
