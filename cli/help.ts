/** What `weave --help` and `weave COMMAND --help` print. */
import { helpTable } from '../core/help-table.js';
import type { Command, CommandGroup } from './command-interface.js';

/** Before or behind any command. */
export const commandOptions = [
  [
    '--socket PATH',
    "the router's control socket, or HOST:PORT (default: WEAVE_SOCKET, WEAVE_HTTP_ADDR, " +
      '/run/weave/weave.sock, 127.0.0.1:6784, in this order)',
  ],
  ['--output text|json', 'format of results and errors (default: text)'],
  ['--local', 'accepted for compatibility; has no effect'],
] as const;

export function overview(commandGroups: readonly CommandGroup[]): string {
  const groups = commandGroups.map(
    ([title, commands]) =>
      `\n${title}:\n${helpTable(commands.map(({ name, summary }) => [name, summary]))}`,
  );
  return (
    `Usage: weave [OPTION...] COMMAND [ARGUMENT...]\n${groups.join('')}` +
    `\nOptions:\n${helpTable(commandOptions)}` +
    "\n'weave COMMAND --help' explains the arguments of a command.\n" +
    "'weave completion bash|zsh|fish' prints a script that completes commands in that shell.\n"
  );
}

export function commandHelp({ usage, summary, options = [] }: Command): string {
  const forms = usage.map((form, index) => `${index === 0 ? 'Usage:' : '      '} weave ${form}\n`);
  const text = summary.charAt(0).toUpperCase() + summary.slice(1);
  return `${forms.join('')}\n${text}.\n${options.length > 0 ? `\n${helpTable(options)}` : ''}`;
}

/** For programs: one command, or all. */
export function helpData(groups: readonly CommandGroup[], command: Command | undefined): unknown {
  const describe = ({ name, summary, usage, options = [] }: Command): object => ({
    name,
    summary,
    usage: usage.map((form) => `weave ${form}`),
    options: options.map(([option, meaning]) => ({ option, meaning })),
  });
  if (command !== undefined) return describe(command);
  return groups.map(([title, commands]) => ({ title, commands: commands.map(describe) }));
}
