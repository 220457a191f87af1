/** Exit codes, and the exceptions that carry them. Source: docs/weave-net-2/cli.md 2. */
import { ApiErrorStatus, ApiResponseError, RouterUnreachableError } from '../lib/api/transport.js';
import { DecodeError, RequestError } from '../lib/core/errors.js';
import { HostsFileError } from '../lib/core/etc-hosts/container-entries.js';

export const EXIT_CODES = {
  ok: 0,
  /** A usage error, or a failure that has no more specific code. */
  failed: 1,
  /** A value is malformed, or the router rejected the request as invalid. */
  badInput: 2,
  /** A router is already running, and `weave launch` cannot apply the request to it. */
  alreadyRunning: 3,
  /** The required feature is disabled on the router. */
  absent: 4,
  /** The CLI could not connect to the router's API, usually because no router is running. */
  refused: 7,
  timeout: 28,
} as const;

/** An error that ends a command with a message on stderr and the given exit code. */
export class CliCommandError extends Error {
  readonly exitCode: number;

  constructor(exitCode: number, message: string) {
    super(message);
    this.exitCode = exitCode;
  }
}

/** An invalid command line. The message says what was expected. */
export class CommandUsageError extends CliCommandError {
  constructor(message: string) {
    super(EXIT_CODES.failed, message);
  }
}

/** The issuer of a join token did not answer, so a later attempt may succeed. */
export class IssuerUnreachableError extends CliCommandError {
  /** Whether a member answered, and said that the issuer is not connected. */
  readonly isOffline: boolean;

  constructor(isTimeout: boolean, message: string, isOffline = false) {
    super(isTimeout ? EXIT_CODES.timeout : EXIT_CODES.refused, message);
    this.isOffline = isOffline;
  }
}

const UNREACHABLE_EXIT = {
  refused: EXIT_CODES.refused,
  foreign: EXIT_CODES.refused,
  timeout: EXIT_CODES.timeout,
  denied: EXIT_CODES.failed,
};
const REFUSED_EXIT: ReadonlyMap<number, number> = new Map([
  [ApiErrorStatus.badInput, EXIT_CODES.badInput],
  [ApiErrorStatus.absent, EXIT_CODES.absent],
]);

/**
 * Converts an expected error to a `CliCommandError`. Returns null for unexpected errors, which are
 * bugs.
 */
export function toCliCommandError(error: unknown): CliCommandError | null {
  if (error instanceof CliCommandError) return error;
  // These errors come from the parsers that the CLI shares with the router.
  if (error instanceof RequestError || error instanceof DecodeError) {
    return new CliCommandError(EXIT_CODES.badInput, error.message);
  }
  if (error instanceof HostsFileError) return new CliCommandError(EXIT_CODES.failed, error.message);
  if (error instanceof RouterUnreachableError) {
    return new CliCommandError(UNREACHABLE_EXIT[error.reason], error.message);
  }
  if (error instanceof ApiResponseError) {
    return new CliCommandError(REFUSED_EXIT.get(error.status) ?? EXIT_CODES.failed, error.message);
  }
  // A failed system call (a full disk, for example) is not a bug. Node.js's error message already
  // names the path and the cause, so print it unchanged.
  if (error instanceof Error && 'syscall' in error) {
    return new CliCommandError(EXIT_CODES.failed, error.message);
  }
  return null;
}

/**
 * Awaits an API request, and makes the command exit with code 1 if the router is unreachable.
 * `weave status` uses this because scripts written for Weave Net 2 expect that exit code.
 */
export async function failIfRouterUnreachable<T>(request: Promise<T>): Promise<T> {
  try {
    return await request;
  } catch (error) {
    if (error instanceof RouterUnreachableError)
      throw new CliCommandError(EXIT_CODES.failed, error.message);
    throw error;
  }
}
