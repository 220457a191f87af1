/**
 * Defines a `weave` command: its module, the context of its handler, and the ways in which it
 * fails.
 */
import type { Argv, CommandModule } from 'yargs';
import type { RouterClient } from '../lib/api/router-client.ts';
import { ApiErrorStatus, ApiResponseError, RouterUnreachableError } from '../lib/api/transport.ts';
import { DecodeError, RequestError } from '../lib/core/errors.ts';
import { HostsFileError } from '../lib/core/etc-hosts/container-entries.ts';
import type { HostActions } from './host-actions.ts';

export const joinLines = (lines: readonly string[]): string =>
  lines.map((line) => `${line}\n`).join('');

export interface CommandContext {
  readonly router: RouterClient;
  readonly host: HostActions;
  /** Writes the command's output to stdout, without appending a newline. */
  readonly stdout: (text: string) => void;
  /** Clears the terminal, and then writes like `stdout`. */
  readonly redraw: (text: string) => void;
  /** Writes one line of human-readable text to stderr. */
  readonly printNote: (text: string) => void;
  /** Whether `--output json` was given. */
  readonly isJsonOutput: boolean;
  readonly env: Readonly<NodeJS.ProcessEnv>;
  /**
   * The API endpoint given with `--socket`, or null if the option is absent. `weave launch` passes
   * this value on to the router that it starts.
   */
  readonly socketOption: string | null;
}

/** The values that a yargs middleware adds to the parsed arguments of every command. */
export interface HandlerArgs {
  readonly context: CommandContext;
  /**
   * The unparsed words after the command name, without the global options. Commands with
   * `passesArgsOn` read these.
   */
  readonly rawArgs: readonly string[];
  /** Sets the exit code of a command that fails without an error message. */
  readonly setExitCode: (code: number) => void;
}

interface CommandInfo {
  readonly command: string;
  readonly aliases?: readonly string[];
  /** A summary in lower case with no full stop, or false to hide the command from all help. */
  readonly describe: string;
  /** The usage line, if it differs from `command`. */
  readonly usage?: string;
  readonly subcommands?: readonly Command[];
  /** Whether the command accepts another program's options, which yargs must not reject. */
  readonly passesArgsOn?: boolean;
}

/** A yargs command module. */
export type Command = CommandModule<HandlerArgs, HandlerArgs> &
  CommandInfo & {
    /** The keys of the JSON result besides `changed`. Only commands that change state have them. */
    readonly resultFields?: readonly string[];
  };

/** The parsed arguments that a builder declares. */
export type ArgsOf<Builder> = Builder extends (yargs: never) => Argv<infer Args> ? Args : never;

interface CommandDeclaration<Args> extends CommandInfo {
  readonly builder?: (yargs: Argv<HandlerArgs>) => Argv<Args>;
}

/** Defines a command that changes no state. The handler's types are inferred from the builder. */
export function defineCommand<Args = HandlerArgs>(
  module: CommandDeclaration<Args> & { readonly handler: (args: Args) => void | Promise<void> },
): Command {
  const { usage, describe, subcommands = [], passesArgsOn = false } = module;
  const builder = (yargs: Argv<HandlerArgs>) => {
    if (usage !== undefined) yargs.usage(`$0 ${usage}\n\n${describe}`);
    yargs.command([...subcommands]).strict(!passesArgsOn);
    return module.builder?.(yargs) ?? yargs;
  };
  return { ...module, builder } as unknown as Command;
}

/** The result of a command that can change state. A field that does not apply is null or empty. */
export interface ChangeOutcome<Field extends string> {
  /** False if the requested state already held. */
  readonly changed: boolean;
  /** The output without `--output json`. */
  readonly text: string;
  readonly fields: Readonly<Record<Field, NonNullable<unknown> | null>>;
  /** The lines to print to stderr after the result. */
  readonly notes?: readonly string[];
}

/**
 * Defines a command that can change state. Its handler returns the result instead of printing it,
 * so that `--output json` always prints one object with `changed` and exactly `resultFields`.
 */
export function defineChangeCommand<const Field extends string, Args = HandlerArgs>(
  module: CommandDeclaration<Args> & {
    readonly resultFields: readonly Field[];
    readonly handler: (args: Args) => Promise<ChangeOutcome<NoInfer<Field>>>;
  },
): Command {
  const handler = async (args: Args): Promise<void> => {
    const { context } = args as HandlerArgs;
    const { changed, text, fields, notes = [] } = await module.handler(args);
    const entries = module.resultFields.map((field) => [field, fields[field]]);
    printResult(context, text, { changed, ...Object.fromEntries(entries) });
    for (const note of notes) context.printNote(note);
  };
  return defineCommand({ ...module, handler });
}

export const commandName = ({ command }: Command): string => command.replace(/ .*/, '');

/** The commands under one heading of the man page and the reference. */
export type CommandGroup = readonly [title: string, commands: readonly Command[]];

export function printResult(context: CommandContext, text: string, value: unknown): void {
  context.stdout(context.isJsonOutput ? `${JSON.stringify(value)}\n` : text);
}

// Exit codes, and the exceptions that carry them. Source: spec/weave-net-2/cli.md 2.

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
  /** The command would delete the state of the only admin, and the user has not agreed. */
  unconfirmed: 5,
  /** The change is stored, but a test shows that it does not work yet. */
  notWorking: 6,
  /** The CLI could not connect to the router's API, usually because no router is running. */
  refused: 7,
  timeout: 28,
} as const;

/** An error that ends a command with a message on stderr and the given exit code. */
export class CliCommandError extends Error {
  readonly exitCode: number;

  constructor(message: string, exitCode: number = EXIT_CODES.failed) {
    super(message);
    this.exitCode = exitCode;
  }
}

/** An invalid command line. The message says what was expected. */
export class CommandUsageError extends CliCommandError {}

/** The issuer of a join token did not answer, so a later attempt may succeed. */
export class IssuerUnreachableError extends CliCommandError {
  /** Whether a member answered, and said that the issuer is not connected. */
  readonly isOffline: boolean;

  constructor(isTimeout: boolean, message: string, isOffline = false) {
    super(message, isTimeout ? EXIT_CODES.timeout : EXIT_CODES.refused);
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
    return new CliCommandError(error.message, EXIT_CODES.badInput);
  }
  if (error instanceof HostsFileError) return new CliCommandError(error.message);
  if (error instanceof RouterUnreachableError) {
    return new CliCommandError(error.message, UNREACHABLE_EXIT[error.reason]);
  }
  if (error instanceof ApiResponseError) {
    return new CliCommandError(error.message, REFUSED_EXIT.get(error.status));
  }
  // A failed system call (a full disk, for example) is not a bug. Node.js's error message already
  // names the path and the cause, so print it unchanged.
  if (error instanceof Error && 'syscall' in error) {
    return new CliCommandError(error.message);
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
    if (error instanceof RouterUnreachableError) throw new CliCommandError(error.message);
    throw error;
  }
}

/** Fails the command unless it runs as root. */
export function assertRoot({ isRoot }: HostActions): void {
  if (!isRoot) throw new CliCommandError("weave must be run as 'root' when run locally");
}

/** Converts an expected error as `toCliCommandError` does. Rethrows any other, which is a bug. */
export function toFailureOrRethrow(error: unknown): CliCommandError {
  const failure = toCliCommandError(error);
  if (failure === null) throw error;
  return failure;
}

/** Returns null if the router was unreachable or rejected the request. Rethrows other errors. */
export function ignoreRouterError(error: unknown): null {
  if (error instanceof RouterUnreachableError || error instanceof ApiResponseError) return null;
  throw error;
}
