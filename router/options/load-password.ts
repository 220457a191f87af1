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

import { DEFAULT_PASSWORD_PATH } from '../../lib/api/host-resource-names.js';
import { encodeUtf8 } from '../../lib/core/bytes.js';
import { ConfigError } from '../../lib/core/errors.js';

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

/**
 * Reads and validates the network password.
 * @param source The setting that supplies the password, or null if none was given.
 * @param isMember Whether this host belongs to an encrypted network, and so needs no password.
 * @throws {ConfigError} If the password is invalid, or if its file is missing or empty. Throwing
 *   prevents the router from falling back to running unencrypted. An empty file is not an error on
 *   a member, or if it is /etc/weave/password, where it tells the router to generate a password.
 */
export function readPassword(
  source: PasswordSource | null,
  readFile: FileReader,
  isMember = false,
): LoadedPassword {
  if (source === null) return { password: null, file: null, warnings: [] };
  if (source.kind === 'text') {
    checkEncoding(source.value, source);
    const password = source.value === '' ? null : encodeUtf8(source.value);
    if (password !== null && password.length > MAX_PASSWORD_BYTES) {
      throw new ConfigError(
        source.settingName,
        `the password must not be longer than ${MAX_PASSWORD_BYTES} bytes`,
      );
    }
    const warnings = password !== null && source.settingName === '--password' ? [VISIBLE] : [];
    return { password, file: null, warnings };
  }
  const reading = readFile(source.value);
  if (!reading.ok) throw new ConfigError(source.settingName, reading.text);
  checkEncoding(reading.text, source);
  const file = source.kind === 'file' ? source.value : null;
  if (
    isMember ? reading.text.trim() === '' : reading.text === '' && file === DEFAULT_PASSWORD_PATH
  ) {
    return { password: null, file, warnings: [] };
  }
  const line = reading.text.replace(/(\r?\n)+$/, '');
  if (/[\r\n]/.test(line)) {
    throw new ConfigError(
      source.settingName,
      `expected ${source.value} to contain only the password, on a single line`,
    );
  }
  const password = encodeUtf8(line);
  if (password.length === 0 || password.length > MAX_PASSWORD_BYTES) {
    throw new ConfigError(
      source.settingName,
      `expected a password of 1 to ${MAX_PASSWORD_BYTES} bytes in ${source.value}, ` +
        `got ${password.length} bytes`,
    );
  }
  if (line.trim() === '') {
    throw new ConfigError(
      source.settingName,
      `expected a password in ${source.value}, got only whitespace`,
    );
  }
  const open = (reading.mode & 0o077) !== 0;
  const warnings = open ? [`${source.value} is readable by other users; set its mode to 0600`] : [];
  // Warn about leading or trailing whitespace. It is usually accidental, and makes this host's
  // password differ from the password on the other hosts.
  if (line !== line.trim()) {
    warnings.push(
      `the password in ${source.value} begins or ends with whitespace, which is treated as part of the password`,
    );
  }
  return { password, file, warnings };
}

/**
 * Throws if the password is not valid UTF-8. Decoding replaces every invalid byte with U+FFFD, so
 * different passwords could otherwise compare equal.
 */
function checkEncoding(text: string, { settingName }: PasswordSource): void {
  if (!text.includes('\ufffd')) return;
  throw new ConfigError(settingName, 'the password is not valid UTF-8');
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
