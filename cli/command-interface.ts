/**
 * Defines the interface that each `weave` subcommand implements, and the context object that is
 * passed to it.
 */
import type { RouterClient } from '../api/router-client.js';
import type { HostActions } from './host-actions.js';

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
  readonly note: (text: string) => void;
  /** Whether `--output json` was given. */
  readonly json: boolean;
  readonly env: Readonly<Record<string, string | undefined>>;
  /**
   * The API endpoint given with `--socket`, or null if the option is absent. `weave launch` passes
   * this value on to the router that it starts.
   */
  readonly socketOption: string | null;
}

export interface Command {
  readonly name: string;
  /** One-line description for the command list, in lower case and without a full stop. */
  readonly summary: string;
  /** Usage lines, without the leading `weave`. */
  readonly usage: readonly string[];
  /** Options and arguments with their descriptions, for `weave COMMAND --help`. */
  readonly options?: readonly (readonly [option: string, meaning: string])[];
  /**
   * Runs the command and returns its exit code.
   * @param args The arguments after the command name.
   * @throws {CliCommandError} If the command fails. The caller, `runCli`, prints the error message.
   */
  run(args: readonly string[], context: CommandContext): Promise<number>;
}

/**
 * A command's name and help texts, without its implementation. Used to generate the help output and
 * the shell completion scripts.
 */
export type CommandDescription = Omit<Command, 'run'>;

/** The commands under one heading of `weave help --all`. */
export type CommandGroup = readonly [title: string, commands: readonly Command[]];

export function printResult(context: CommandContext, text: string, value: unknown): void {
  context.stdout(context.json ? `${JSON.stringify(value)}\n` : text);
}
