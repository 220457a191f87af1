/** `weave help` lists the commands. yargs formats the help for a single command. */
import { formatHelpTable } from '../core/help-table.js';
import { flag, list } from './argument-types.js';
import { type CommandContext, commandName, defineCommand } from './command-interface.js';
import { createParser, GLOBAL_OPTIONS } from './command-line-parser.js';
import { COMMAND_GROUPS, COMMON_COMMANDS, findCommand } from './command-list.js';
import { launch } from './commands/launch.js';
import { describeCommand, describeOptions, describeSelectedCommand } from './describe-command.js';

export const help = defineCommand({
  command: 'help [COMMAND..]',
  describe: 'list the common commands, or show help for one command',
  builder: (yargs) =>
    yargs
      .strict(false)
      .positional('COMMAND', list('a command, optionally with a subcommand'))
      .option('all', flag('list all commands and global options')),
  handler: ({ context, rawArgs }) => printHelp(rawArgs, context),
});

/** Prints the help for the command that `words` start with, or else a list of commands. */
export async function printHelp(words: readonly string[], context: CommandContext): Promise<void> {
  const { isJsonOutput, stdout, host } = context;
  const [topic = ''] = words;
  const command = findCommand(topic);
  if (command === undefined) {
    if (isJsonOutput) stdout(`${JSON.stringify(describeGroups())}\n`);
    else stdout(['--all', 'completion'].includes(topic) ? formatFullHelp() : formatShortHelp());
    return;
  }
  const description = describeSelectedCommand(command, words.slice(1));
  if (isJsonOutput) return stdout(`${JSON.stringify(description)}\n`);
  const { name, summary } = description;
  const text = await createParser([...new Set([commandName(command), name])])
    .command(command)
    .usageConfiguration({ 'hide-types': true })
    .wrap(HELP_COLUMNS)
    .getHelp();
  // yargs leaves out the summary if the command has its own usage line.
  const hasSummary = text.replaceAll(/\s+/g, ' ').includes(summary);
  stdout(`Usage: ${hasSummary ? text : text.replace('\n', `\n\n${summary}\n`)}\n`);
  if (command === launch) stdout(`\n${host.readRouterHelp()}`);
}

const describeGroups = () =>
  COMMAND_GROUPS.map(([title, commands]) => ({
    title,
    commands: commands.map((command) => describeCommand(command)),
  }));

const HELP_COLUMNS = 100;
const USAGE = 'Usage: weave [OPTION...] COMMAND [ARGUMENT...]\n';

/**
 * Formats the output of `weave help`, which lists only the common commands. The output must fit on
 * a terminal with 24 lines and 80 columns.
 */
function formatShortHelp(): string {
  const commands = COMMON_COMMANDS.map((command) => describeCommand(command));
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

function formatFullHelp(): string {
  const groups = describeGroups().map(
    ({ title, commands }) =>
      `\n${title}:\n${formatHelpTable(commands.map(({ name, summary }) => [name, summary]))}`,
  );
  const options = describeOptions(GLOBAL_OPTIONS).map(
    ({ option, meaning }) => [option, meaning] as const,
  );
  return (
    `${USAGE}${groups.join('')}\nOptions:\n${formatHelpTable(options)}` +
    "\n'weave completion bash|zsh|fish' prints a script that completes commands in that shell.\n"
  );
}
