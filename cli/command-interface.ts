/** What each file in commands/ implements, and what it is given to work with. */
import type { RouterClient } from '../api/router-client.js';
import type { HostActions } from './host-actions.js';

export const linesOf = (lines: readonly string[]): string =>
  lines.map((line) => `${line}\n`).join('');

export interface CommandContext {
  readonly router: RouterClient;
  readonly host: HostActions;
  /** Prints a result, which is complete with its newlines. */
  readonly stdout: (text: string) => void;
  /** Prints a line for people to stderr. */
  readonly note: (text: string) => void;
  /** `--output json`. */
  readonly json: boolean;
  readonly env: Readonly<Record<string, string | undefined>>;
  /** `--socket` as given, for the command that starts a router. */
  readonly socketOption: string | null;
}

export interface Command {
  readonly name: string;
  /** For the list of commands: lower case, no full stop. */
  readonly summary: string;
  /** One line per form, without `weave`. */
  readonly usage: readonly string[];
  /** Options and arguments with their meaning, for `weave COMMAND --help`. */
  readonly options?: readonly (readonly [option: string, meaning: string])[];
  /**
   * @param words behind the command's name.
   * @returns the exit code.
   * @throws {CommandFailure} and what the clients in api/ throw; run.ts prints both.
   */
  run(words: readonly string[], context: CommandContext): Promise<number>;
}

/** The parts of a command that help and shell completion use. */
export type CommandDescription = Omit<Command, 'run'>;

/** The commands under one heading of `weave help --all`. */
export type CommandGroup = readonly [title: string, commands: readonly Command[]];

export function printResult(context: CommandContext, text: string, value: unknown): void {
  context.stdout(context.json ? `${JSON.stringify(value)}\n` : text);
}
