/**
 * Reads the network password and keeps it secret. The sources, in order of precedence, are
 * `--password`, `--password-file`, WEAVE_PASSWORD, WEAVE_PASSWORD_FILE, password-file in the
 * configuration file, the systemd credential `weave-password`, and finally /etc/weave/password if
 * it exists. Because that file is read by default, forgetting the password option does not disable
 * encryption.
 *
 * A password on the command line is visible to every user in /proc/PID/cmdline. At startup,
 * router/options/conceal-secrets.ts therefore sets the process title, which on Linux overwrites all
 * arguments. `weave launch` never passes the password as an argument. The initial environment
 * (/proc/PID/environ) cannot be overwritten, but only root and the process owner can read it.
 * WEAVE_PASSWORD is deleted from `process.env` so that child processes do not inherit it.
 */

import { DEFAULT_PASSWORD_PATH } from '../../lib/api/host-resource-names.ts';
import type { KnownPasswords } from '../../lib/api/join/io/join-files.ts';
import { encodeUtf8 } from '../../lib/core/bytes.ts';
import { ConfigError } from '../../lib/core/errors.ts';
import { resolvePassword } from './resolve-password.ts';

export const PASSWORD_ENV_VAR_NAME = 'WEAVE_PASSWORD';
export const SYSTEMD_CREDENTIAL_NAME = 'weave-password';
/**
 * The maximum password length in bytes. A larger file is probably not a password file. The password
 * must also fit into the message that is sent to a joining host, which is limited to 64 KiB.
 */
const MAX_PASSWORD_BYTES = 10 * 1024;

/** The contents and permission bits of a file, or the reason why it cannot be read. */
export type FileReadResult =
  | { readonly ok: true; readonly text: string; readonly mode: number }
  | { readonly ok: false; readonly isMissing: boolean; readonly text: string };
export type FileReader = (path: string) => FileReadResult;

/**
 * Describes where the network password comes from. If `kind` is `text`, `value` is the password
 * itself. Otherwise `value` is the path of the file that contains the password.
 */
export interface PasswordSource {
  readonly settingName: string;
  /**
   * The kind of source. `credential` means a systemd credential, which is a copy of the password
   * file made when the service starts.
   */
  readonly kind: 'text' | 'file' | 'credential';
  readonly value: string;
}

interface LoadedPassword {
  readonly password: Uint8Array | null;
  /**
   * The path of the password file, or null if the password did not come from a file that the router
   * can update. An empty file means that this host is a worker, or has yet to found a network.
   */
  readonly file: string | null;
  readonly warnings: readonly string[];
}

const VISIBLE =
  '--password: the password was briefly visible to all local users in the process list; use --password-file or WEAVE_PASSWORD instead';

const DAMAGED =
  "the password is a damaged copy of a generated one, which is 'weave3-' and 64 characters; copy all of it again";
const AMBIGUOUS =
  'the password has surrounding quotes or whitespace, an invisible character such as a byte-order mark, or a decomposed accent';

export interface PasswordContext {
  /** Whether this host belongs to an encrypted network, and so needs no password. */
  readonly isMember?: boolean;
  readonly known?: KnownPasswords | undefined;
  /**
   * Whether the password is that of an existing network which this host is about to enter. Its
   * quotes and invisible characters then count, as they do on the other hosts.
   */
  readonly isForExistingNetwork?: boolean;
}

/**
 * Reads and validates the network password.
 * @param source The setting that supplies the password, or null if none was given.
 * @throws {ConfigError} If the password is invalid, or if its file is missing or empty. Throwing
 *   prevents the router from falling back to running unencrypted. An empty file is not an error on
 *   a member, or if it is /etc/weave/password, where it tells the router to generate a password.
 */
export function readPassword(
  source: PasswordSource | null,
  readFile: FileReader,
  context: PasswordContext = {},
): LoadedPassword {
  if (source === null) return { password: null, file: null, warnings: [] };
  const { settingName, value } = source;
  if (source.kind === 'text') {
    if (value === '') return { password: null, file: null, warnings: [] };
    // Node has already decoded arguments and variables, and replaced each invalid byte with this
    // character. Different passwords could therefore compare equal.
    if (value.includes('\ufffd'))
      throw new ConfigError(settingName, 'the password is not valid UTF-8');
    const { text, warnings } = interpret(value, source, context);
    if (settingName === '--password') warnings.push(VISIBLE);
    return { password: encodeUtf8(text), file: null, warnings };
  }
  const reading = readFile(value);
  if (!reading.ok) throw new ConfigError(settingName, reading.text);
  const file = source.kind === 'file' ? value : null;
  if (reading.text.trim() === '') {
    if (context.isMember || (reading.text === '' && file === DEFAULT_PASSWORD_PATH))
      return { password: null, file, warnings: [] };
    const found = /^[\r\n]*$/.test(reading.text) ? '0 bytes' : 'only whitespace';
    throw new ConfigError(settingName, `expected a password in ${value}, got ${found}`);
  }
  const { text, warnings } = interpret(reading.text.replace(/(\r?\n)+$/, ''), source, context);
  if (/[\r\n]/.test(text)) {
    throw new ConfigError(
      settingName,
      `expected ${value} to contain only the password, on a single line`,
    );
  }
  if ((reading.mode & 0o077) !== 0)
    warnings.push(`${value} is readable by other users; set its mode to 0600`);
  return { password: encodeUtf8(text), file, warnings };
}

/** Returns the password that `given` stands for. No message quotes any part of it. */
function interpret(
  given: string,
  { settingName, kind, value }: PasswordSource,
  { known = { text: null, caKeys: [] }, isForExistingNetwork }: PasswordContext,
): { text: string; warnings: string[] } {
  const field = kind === 'text' ? settingName : `${settingName}: ${value}`;
  const bytes = Buffer.byteLength(given);
  if (bytes > MAX_PASSWORD_BYTES) {
    const text = `the password must not be longer than ${MAX_PASSWORD_BYTES} bytes, got ${bytes} bytes`;
    throw new ConfigError(field, text);
  }
  const resolved = resolvePassword(given, known);
  if (resolved.kind === 'password') return { text: resolved.text, warnings: [] };
  if (resolved.kind === 'damaged') throw new ConfigError(field, DAMAGED);
  if (isForExistingNetwork)
    return { text: given, warnings: [`${field}: ${AMBIGUOUS}, which counts as part of it`] };
  throw new ConfigError(
    field,
    `${AMBIGUOUS}, which would give it another key; type it again. If a network's password really has that, launch a new host with one of its peers`,
  );
}

/**
 * Returns the arguments with secrets replaced by `<redacted>`, for process.argv and diagnostics.
 */
export function redactArguments(argv: readonly string[]): string[] {
  return argv.map((argument, i) => {
    if (/^--?(password|token)=/.test(argument))
      return `${argument.slice(0, argument.indexOf('='))}=<redacted>`;
    return i > 0 && /^--?(password|token)$/.test(argv[i - 1] as string) ? '<redacted>' : argument;
  });
}
