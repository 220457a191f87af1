/** Writes the network password to a file that only root can read, and retires it after a reset. */

import { existsSync, mkdirSync, readFileSync } from 'node:fs';
import { dirname } from 'node:path';
import { isGeneratedPassword } from '../../lib/core/crypto/network-password.ts';
import { errorText } from '../../lib/core/errors.ts';
import { replaceFileSync } from '../../lib/core/io/replace-file.ts';
import { unwrapSecret } from '../../lib/core/pasted-text.ts';
import { CliCommandError, EXIT_CODES } from '../command-interface.ts';
import type { RetiredPasswordFile } from '../host-actions.ts';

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
    throw new CliCommandError(`failed to store the network password: ${errorText(error)}`);
  }
}

/**
 * Moves a generated password to `PATH.old`, and leaves an empty file, from which the next launch
 * generates another. The password is the CA key, so a network that reused it would accept every
 * certificate of the former one, without knowing the revocations.
 *
 * A password that the user chose stays, because the router would not generate it again. No copy is
 * ever overwritten, because it may be the last one of a network that still runs.
 */
export function retirePasswordFile(path: string): RetiredPasswordFile {
  try {
    const password = unwrapSecret(readFileSync(path, 'utf8'));
    if (!isGeneratedPassword(password)) return { path, movedTo: null };
    let movedTo = `${path}.old`;
    for (let number = 2; existsSync(movedTo); number++) movedTo = `${path}.old.${number}`;
    savePassword(password, movedTo);
    savePassword(null, path);
    return { path, movedTo };
  } catch {
    // The file may be a read-only mount. The caller warns that it still has the password.
    return { path, movedTo: null };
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
    'the network password contains a line break (possibly at the end), which cannot be stored in a password file; use a password without line breaks on all hosts',
    EXIT_CODES.badInput,
  );
}
