/** Defines the type of a `weave` command module, and the context that its handler receives. */
import type { Argv, CommandModule } from 'yargs';
import type { RouterClient } from '../lib/api/router-client.js';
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
