/** Formats the output of `weave help`, `weave help --all` and `weave COMMAND --help`. */
import { formatHelpTable } from '../core/help-table.js';
import type { Command, CommandDescription, CommandGroup } from './command-interface.js';

/** Global options, which may appear before or after any command. */
export const GLOBAL_OPTIONS = [
  [
    '--socket PATH',
    "path of the router's control socket, or HOST:PORT (default: WEAVE_SOCKET, WEAVE_HTTP_ADDR, /run/weave/weave.sock, 127.0.0.1:6784, in that order)",
  ],
  ['--output text|json', 'output format for results and errors (default: text)'],
  ['--local', 'act on this host even if DOCKER_HOST points to another'],
  [
    '-h, --help',
    "show help for a command; 'weave help' lists the common commands, and 'weave help --all' lists every command",
  ],
] as const;

export const HELP_COMMAND: CommandDescription = {
  name: 'help',
  summary: 'list the common commands, or show help for one command',
  usage: ['help [--all | COMMAND]'],
  options: [['--all', 'list all commands and global options']],
};

const USAGE = 'Usage: weave [OPTION...] COMMAND [ARGUMENT...]\n';

/**
 * Formats the output of `weave help`, which lists only the common commands. The output must fit on
 * a terminal with 24 lines and 80 columns.
 */
export function formatShortHelp(commands: readonly Command[]): string {
  const width = Math.max(...commands.map(({ name }) => name.length));
  const rows = commands.map(({ name, summary }) => `  ${name.padEnd(width)}  ${summary}\n`);
  return `${USAGE}
Common commands:
${rows.join('')}
Example: connect two hosts, as root.
  host1# weave launch                         # prints the next command
  host2# echo TOKEN | weave join 192.0.2.1
  host2# ping host1.weave.local

'weave COMMAND -h' explains a command. 'weave help --all' lists all commands.
`;
}

export function formatFullHelp(commandGroups: readonly CommandGroup[]): string {
  const groups = commandGroups.map(
    ([title, commands]) =>
      `\n${title}:\n${formatHelpTable(commands.map(({ name, summary }) => [name, summary]))}`,
  );
  return (
    `${USAGE}${groups.join('')}` +
    `\nOptions:\n${formatHelpTable(GLOBAL_OPTIONS)}` +
    "\n'weave completion bash|zsh|fish' prints a script that completes commands in that shell.\n"
  );
}

export function formatCommandHelp({ usage, summary, options = [] }: CommandDescription): string {
  const forms = usage.map((form, index) => `${index === 0 ? 'Usage:' : '      '} weave ${form}\n`);
  const text = summary.charAt(0).toUpperCase() + summary.slice(1);
  return `${forms.join('')}\n${text}.\n${options.length > 0 ? `\n${formatHelpTable(options)}` : ''}`;
}

/** Returns machine-readable help for one command, or for all commands. */
export function buildJsonHelp(
  groups: readonly CommandGroup[],
  command: Command | undefined,
): unknown {
  const describe = ({ name, summary, usage, options = [] }: Command): object => ({
    name,
    summary,
    usage: usage.map((form) => `weave ${form}`),
    options: options.map(([option, meaning]) => ({ option, meaning })),
  });
  if (command !== undefined) return describe(command);
  return groups.map(([title, commands]) => ({ title, commands: commands.map(describe) }));
}
