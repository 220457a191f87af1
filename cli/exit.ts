/** Exit codes, and the exceptions that carry them. Source: docs/reference/cli.md 2. */
import { Refusal, RequestRefused, Unreachable } from '../api/transport.js';
import { DecodeError, RequestError } from '../core/errors.js';
import { HostsFileError } from '../core/etc-hosts-of-container.js';

export const EXIT = {
  ok: 0,
  /** Wrong usage, and failures without a code of their own. */
  failed: 1,
  /** A value has the wrong form, or the router refused the request as invalid. */
  badInput: 2,
  /** `launch`, while a router is running. */
  alreadyRunning: 3,
  /** The component of the router that would answer is switched off. */
  absent: 4,
  /** Nobody listens on the router's endpoints. */
  refused: 7,
  timeout: 28,
} as const;

/** Ends a command with a message on stderr. */
export class CommandFailure extends Error {
  readonly exitCode: number;

  constructor(exitCode: number, message: string) {
    super(message);
    this.exitCode = exitCode;
  }
}

/** The command line is not understood. The message says what was expected. */
export class UsageFailure extends CommandFailure {
  constructor(message: string) {
    super(EXIT.failed, message);
  }
}

const UNREACHABLE_EXIT = {
  refused: EXIT.refused,
  foreign: EXIT.refused,
  timeout: EXIT.timeout,
  denied: EXIT.failed,
};
const REFUSED_EXIT: ReadonlyMap<number, number> = new Map([
  [Refusal.badInput, EXIT.badInput],
  [Refusal.absent, EXIT.absent],
]);

/** @returns the failure that ends a command; null for a fault of this program. */
export function commandFailure(error: unknown): CommandFailure | null {
  if (error instanceof CommandFailure) return error;
  // What the parsers that we share with the router refuse.
  if (error instanceof RequestError || error instanceof DecodeError) {
    return new CommandFailure(EXIT.badInput, error.message);
  }
  if (error instanceof HostsFileError) return new CommandFailure(EXIT.failed, error.message);
  if (error instanceof Unreachable) {
    return new CommandFailure(UNREACHABLE_EXIT[error.reason], error.message);
  }
  if (error instanceof RequestRefused) {
    return new CommandFailure(REFUSED_EXIT.get(error.status) ?? EXIT.failed, error.message);
  }
  // A disk that is full or read-only, a file that is a folder: Node names path and cause.
  if (error instanceof Error && 'syscall' in error) {
    return new CommandFailure(EXIT.failed, error.message);
  }
  return null;
}

/** `status` and `rmpeer` end with 1 if no router answers, like the original's. */
export async function failUnreachable<T>(work: Promise<T>): Promise<T> {
  try {
    return await work;
  } catch (error) {
    if (error instanceof Unreachable) throw new CommandFailure(EXIT.failed, error.message);
    throw error;
  }
}
