/** Defines the type of a `weave` command module, and the context that its handler receives. */
import type { Argv, CommandModule } from 'yargs';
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
  readonly printNote: (text: string) => void;
  /** Whether `--output json` was given. */
  readonly isJsonOutput: boolean;
  readonly env: Readonly<Record<string, string | undefined>>;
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
   * The unparsed words after the command name, without the global options. Commands that accept
   * another program's options turn off strict mode and read these.
   */
  readonly rawArgs: readonly string[];
  /** Sets the exit code of a command that fails without an error message. */
  readonly setExitCode: (code: number) => void;
}

/** A yargs command module. `describe` is in lower case and has no full stop. */
export type Command = CommandModule<HandlerArgs, HandlerArgs> & {
  readonly command: string;
  readonly describe: string;
};

/** The parsed arguments that a builder declares. */
export type ArgsOf<Builder> = Builder extends (yargs: never) => Argv<infer Args> ? Args : never;

/** Returns the command module unchanged. It only infers the handler's types from the builder. */
export const defineCommand = <Args = HandlerArgs>(module: {
  readonly command: string;
  readonly aliases?: readonly string[];
  readonly describe: string;
  readonly builder?: (yargs: Argv<HandlerArgs>) => Argv<Args>;
  readonly handler: (args: Args) => void | Promise<void>;
}): Command => module as unknown as Command;

export const commandName = ({ command }: Command): string => command.replace(/ .*/, '');

/** The commands under one heading of `weave help --all`. */
export type CommandGroup = readonly [title: string, commands: readonly Command[]];

export function printResult(context: CommandContext, text: string, value: unknown): void {
  context.stdout(context.isJsonOutput ? `${JSON.stringify(value)}\n` : text);
}
