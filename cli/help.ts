/** Lets yargs format the help for `--help`, the man page and the command reference. */
import type { Argv } from 'yargs';
import { type Command, type CommandGroup, commandName } from './command-interface.ts';
import { createParser, GLOBAL_OPTIONS } from './command-line-parser.ts';

// @types/yargs does not have this documented method yet.
declare module 'yargs' {
  interface Argv<T> {
    usageConfiguration(configuration: { 'hide-types': boolean }): Argv<T>;
  }
}

const USAGE = '$0 <COMMAND> [ARGUMENT..]';
const COMMAND_NAME_COLUMNS = 12;
const APART_NAME_COLUMNS = 18;

const EXAMPLE = `Example: connect two hosts, as root.
  host1# weave launch                         # prints the next command
  host2# echo TOKEN | weave join 192.0.2.1
  host2# ping host1.weave.local

'weave COMMAND --help' explains a command.`;

function render<T>(parser: Argv<T>, columns: number): string {
  let help = '';
  parser
    .usageConfiguration({ 'hide-types': true })
    .wrap(columns)
    .showHelp((text) => {
      help = text;
    });
  return help.replaceAll(/ +$/gm, '').trim();
}

/** Formats the first screen of help. yargs can group only options, so the groups are epilogues. */
export function formatOverview(groups: readonly CommandGroup[]): string {
  const parser = createParser([], []).usage(USAGE);
  for (const [title, commands] of groups) {
    const rows = commands.map(
      (command) => `  ${commandName(command).padEnd(COMMAND_NAME_COLUMNS)}${command.describe}`,
    );
    parser.epilogue(`${title}:\n${rows.join('\n')}\n`);
  }
  parser.epilogue("'weave COMMAND --help' explains a command.");
  parser.epilogue("'weave help --all' lists all commands and the global options.");
  return render(parser, 80);
}

/**
 * Formats the help for the command that `words` select, or else the list of all commands.
 * @param apart The commands that the list shows under a title of their own.
 */
export function formatHelp(
  commands: readonly Command[],
  words: readonly string[],
  [title, apart]: CommandGroup,
): string {
  const known = commands.filter(
    (command) => !apart.includes(command) || words.includes(commandName(command)),
  );
  const rows = apart.map(
    (command) => `  weave ${commandName(command).padEnd(APART_NAME_COLUMNS)}${command.describe}`,
  );
  const parser = createParser(known, words)
    .usage(USAGE)
    .options(GLOBAL_OPTIONS)
    .group(Object.keys(GLOBAL_OPTIONS), 'Global options:')
    .epilogue(`${title}:\n${rows.join('\n')}\n`)
    .epilogue(EXAMPLE);
  return render(parser, 100);
}

export const formatGlobalOptions = (columns: number): string =>
  render(createParser([], []).options(GLOBAL_OPTIONS), columns);

export interface CommandHelp {
  /** The full name, such as `route add`. */
  readonly name: string;
  readonly command: Command;
  /** The help text, without the global options. */
  readonly help: string;
}

/** Returns the help for each command, followed by that of its subcommands. */
export const listCommandHelp = (commands: readonly Command[], columns = 100): CommandHelp[] =>
  commands.flatMap((parent) =>
    [parent, ...(parent.subcommands ?? [])].map((command) => {
      const words = (command === parent ? [parent] : [parent, command]).map(commandName);
      const help = render(createParser([parent], words), columns);
      return { name: words.join(' '), command, help };
    }),
  );
