/**
 * The error types used throughout the program. Each error has a stable `code` for logs, counters
 * and status output, so that its message can be reworded without breaking scripts.
 */

/** Base class of all expected errors. `code` is kebab-case and never changes once released. */
export class WeaveError extends Error {
  readonly code: string;

  constructor(code: string, message: string, options?: ErrorOptions) {
    super(message, options);
    this.name = new.target.name;
    this.code = code;
  }
}

/**
 * Thrown when external input is malformed. If a stateful decoder throws this error, the caller must
 * discard that decoder.
 */
export class DecodeError extends WeaveError {}

/**
 * Thrown when a well-formed message from a peer violates the protocol. The session must be closed.
 */
export class ProtocolError extends WeaveError {}

/**
 * Thrown when a system call fails. `errno` is the positive Linux error number, and `syscall` is the
 * name of the call.
 */
export class SysError extends WeaveError {
  readonly errno: number;
  readonly syscall: string;

  constructor(syscall: string, errno: number, errnoName: string, detail = '') {
    super(errnoName, `${syscall}: ${errnoName}${detail === '' ? '' : ` (${detail})`}`);
    this.errno = errno;
    this.syscall = syscall;
  }
}

/** Thrown for an invalid option, environment variable or configuration file entry. */
export class ConfigError extends WeaveError {
  /**
   * The option as the user specified it, such as `--conn-limit` or `conn-limit in
   * /etc/weave/weave.yaml`.
   */
  readonly field: string;

  constructor(field: string, message: string) {
    super('config-invalid', `${field}: ${message}`);
    this.field = field;
  }
}

/**
 * Thrown for an invalid CLI or API request. The CLI exits with code 2. The API responds with
 * `httpStatus`, which defaults to 400.
 */
export class RequestError extends WeaveError {
  readonly httpStatus: number;

  constructor(code: string, message: string, httpStatus = 400) {
    super(code, message);
    this.httpStatus = httpStatus;
  }
}

/** Returns the message of any thrown value, for use in logs and user-facing errors. */
export function errorText(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}

/** Returns the error code of any thrown value, or `internal-error` if it has no code. */
export function errorCode(error: unknown): string {
  if (error instanceof WeaveError) return error.code;
  const code = (error as { code?: unknown } | null)?.code;
  return typeof code === 'string' ? code : 'internal-error';
}

/** Returns the log fields that describe an error. */
export const errorFields = (error: unknown) => ({
  code: errorCode(error),
  error: errorText(error),
});

const SHORTAGES: ReadonlySet<string> = new Set(['EMFILE', 'ENFILE', 'ENOMEM']);

/** Returns whether an error was caused by this host running out of memory or file descriptors. */
export const isResourceExhaustion = (error: unknown): boolean => SHORTAGES.has(errorCode(error));

/** Throws an error. Call this in branches that the type checker proves unreachable. */
export function unreachable(value: never): never {
  throw new Error(`unreachable: ${String(value)}`);
}
