/**
 * Reads the network password and keeps it secret. Sources, in order of precedence: `--password`,
 * `--password-file`, WEAVE_PASSWORD, WEAVE_PASSWORD_FILE, password-file in the configuration file,
 * the systemd credential `weave-password`, and at last /etc/weave/password if it exists: a host
 * that has the password of its network does not run in the clear because an option was forgotten.
 *
 * A password in the daemon's arguments is visible to every user in /proc/PID/cmdline until the
 * process overwrites it, which router/process/conceal-secrets.ts does before anything else: on
 * Linux, setting the process title overwrites the memory of all arguments. `weave launch` never
 * passes it as an argument. The initial environment (/proc/PID/environ) cannot be overwritten, but
 * only root and the user of the process can read it. The variable is deleted so that child
 * processes do not inherit it.
 */
import { DEFAULT_PASSWORD_PATH } from '../../api/defaults.js';
import { utf8 } from '../../core/bytes.js';
import { ConfigError } from '../../core/errors.js';

export const PASSWORD_VARIABLE = 'WEAVE_PASSWORD';
export const CREDENTIAL_NAME = 'weave-password';
/** A longer file is probably the wrong one. New hosts get it in a message of at most 64 KiB. */
const MAX_PASSWORD_BYTES = 10 * 1024;

/** Text and permission bits of a file, or the reason why it cannot be read. */
export type FileReading =
  | { readonly ok: true; readonly text: string; readonly mode: number }
  | { readonly ok: false; readonly missing: boolean; readonly text: string };
export type FileReader = (path: string) => FileReading;

/** Where the password was given: the password itself, or the path of its file. */
export interface PasswordSource {
  readonly field: string;
  /** `credential`: a copy of the file, made by systemd at the start. */
  readonly kind: 'text' | 'file' | 'credential';
  readonly value: string;
}

export interface FoundPassword {
  readonly password: Uint8Array | null;
  /** The file that says so; null: there is none. Without a password, the first start makes one. */
  readonly file: string | null;
  readonly warnings: readonly string[];
}

const VISIBLE =
  '--password: every user of this host could read the password in the list of processes for a ' +
  'moment; give it by --password-file or WEAVE_PASSWORD instead';

/**
 * @param source null: no password was given.
 * @throws {ConfigError} also if the file is missing, empty or too long: starting without encryption
 *   would be the opposite of what the user asked for.
 */
export function readPassword(source: PasswordSource | null, readFile: FileReader): FoundPassword {
  if (source === null) return { password: null, file: null, warnings: [] };
  if (source.kind === 'text') {
    checkEncoding(source.value, source);
    const password = source.value === '' ? null : utf8(source.value);
    if (password !== null && password.length > MAX_PASSWORD_BYTES) {
      throw new ConfigError(source.field, `expected at most ${MAX_PASSWORD_BYTES} bytes`);
    }
    const warnings = password !== null && source.field === '--password' ? [VISIBLE] : [];
    return { password, file: null, warnings };
  }
  const reading = readFile(source.value);
  if (!reading.ok) throw new ConfigError(source.field, reading.text);
  checkEncoding(reading.text, source);
  if (reading.text === '' && source.value === DEFAULT_PASSWORD_PATH) {
    return { password: null, file: source.value, warnings: [] };
  }
  const line = reading.text.replace(/(\r?\n)+$/, '');
  if (/[\r\n]/.test(line)) {
    throw new ConfigError(source.field, `expected one line in ${source.value}, the password`);
  }
  const password = utf8(line);
  if (password.length === 0 || password.length > MAX_PASSWORD_BYTES) {
    throw new ConfigError(
      source.field,
      `expected a password of 1 to ${MAX_PASSWORD_BYTES} bytes in ${source.value}, ` +
        `got ${password.length} bytes`,
    );
  }
  if (line.trim() === '') {
    throw new ConfigError(source.field, `expected a password in ${source.value}, got only blanks`);
  }
  const open = (reading.mode & 0o077) !== 0;
  const warnings = open ? [`${source.value} is readable by other users; set its mode to 0600`] : [];
  // Editors and copied text add them, and on another host they are missing.
  if (line !== line.trim()) {
    warnings.push(
      `the password in ${source.value} begins or ends with a blank, which is part of it`,
    );
  }
  const file = source.kind === 'file' ? source.value : null;
  return { password, file, warnings };
}

/** Bytes that are no UTF-8 have all become the same character, and so have different passwords. */
function checkEncoding(text: string, { field }: PasswordSource): void {
  if (!text.includes('\ufffd')) return;
  throw new ConfigError(field, 'expected a password in UTF-8, got bytes of another encoding');
}

/**
 * @returns the arguments with secrets replaced by `<redacted>`, for process.argv and diagnostics.
 */
export function redactArguments(argv: readonly string[]): string[] {
  return argv.map((word, i) => {
    if (/^--?(password|token)=/.test(word)) return `${word.slice(0, word.indexOf('='))}=<redacted>`;
    return i > 0 && /^--?(password|token)$/.test(argv[i - 1] as string) ? '<redacted>' : word;
  });
}
