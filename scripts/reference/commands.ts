/** Renders the reference of the `weave` commands from the output of `--help`. */

import { EXIT_CODES } from '../../cli/command-interface.ts';
import { COMMAND_GROUPS } from '../../cli/command-list.ts';
import { type CommandHelp, formatGlobalOptions, listCommandHelp } from '../../cli/help.ts';
import { codeList, page, table } from './markdown.ts';

const INTRODUCTION = `\`weave\` starts and controls the router of this host, and \`weave COMMAND --help\` prints the same information as this
page. With \`--output json\`, a command that can change state prints one object with the keys listed here, in which
\`changed\` is false if there was nothing to do. \`weave launch\` also accepts the [router options](options.md).`;

const EXIT_CODE_MEANINGS: Record<keyof typeof EXIT_CODES, string> = {
  ok: 'success',
  failed: 'a usage error, or a failure that has no other code',
  badInput: 'a value is malformed, or the router rejected the request as invalid',
  alreadyRunning: 'a router is already running, and cannot take the given options',
  absent: 'the required feature is disabled on the router',
  unconfirmed:
    "the command would delete the state of a network's only admin, and was not confirmed",
  notWorking: 'the publication is stored, but does not work yet',
  refused: 'no router accepts the connection',
  timeout: 'the router did not respond in time',
};

const textBlock = (text: string): string => ['```text', text, '```'].join('\n');

const commandSection = ({ name, help, command: { resultFields } }: CommandHelp) => [
  `### weave ${name}`,
  textBlock(help),
  ...(resultFields ? [`JSON keys: ${codeList(['changed', ...resultFields])}.`] : []),
];

const linkTo = ({ name }: CommandHelp): string => `[${name}](#weave-${name.replaceAll(' ', '-')})`;

export function renderCommandsPage(): string {
  const groups = COMMAND_GROUPS.map(([title, group]) => [title, listCommandHelp(group)] as const);
  const exitCodes = Object.entries(EXIT_CODE_MEANINGS).map(([name, meaning]) => [
    String(EXIT_CODES[name as keyof typeof EXIT_CODES]),
    meaning,
  ]);
  return page('Commands', [
    INTRODUCTION,
    table(
      ['topic', 'commands'],
      groups.map(([title, commands]) => [title, commands.map(linkTo).join(', ')]),
    ),
    '## Options of every command',
    textBlock(formatGlobalOptions(100)),
    ...groups.flatMap(([title, commands]) => [`## ${title}`, ...commands.flatMap(commandSection)]),
    '## Exit codes',
    table(['code', 'meaning'], exitCodes),
  ]);
}
