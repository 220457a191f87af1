/** Defines the interface that each command implements, and the context that it runs in. */
import type { RouterClient } from '../api/router-client.js';
import type { HostActions } from './host-actions.js';

export const joinLines = (lines: readonly string[]): string =>
  lines.map((line) => `${line}\n`).join('');

export interface CommandContext {
  readonly router: RouterClient;
  readonly host: HostActions;
  /** Writes a result to stdout. No newline is appended. */
  readonly stdout: (text: string) => void;
  /** Writes one line of human-readable text to stderr. */
  readonly note: (text: string) => void;
  /** Whether `--output json` was given. */
  readonly json: boolean;
  readonly env: Readonly<Record<string, string | undefined>>;
  /** The value of `--socket`, which `weave launch` passes on to the router. */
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
   * @throws {CommandFailure} If the command fails. `runCli` prints the message, and does the same
   *   for errors from the API client.
   */
  run(args: readonly string[], context: CommandContext): Promise<number>;
}

/** The parts of a command that help and shell completion use. */
export type CommandDescription = Omit<Command, 'run'>;

/** The commands under one heading of `weave help --all`. */
export type CommandGroup = readonly [title: string, commands: readonly Command[]];

export function printResult(context: CommandContext, text: string, value: unknown): void {
  context.stdout(context.json ? `${JSON.stringify(value)}\n` : text);
}
