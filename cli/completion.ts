/** Generates shell completion scripts from the same command descriptions as `--help`. */
import type { CommandDescription, CommandGroup } from './command-interface.js';
import { HELP_COMMAND } from './help.js';

export const SHELLS = ['bash', 'zsh', 'fish'] as const;
export type Shell = (typeof SHELLS)[number];

/**
 * Returns the words that the shell should offer after a command name: the command's options and
 * subcommands.
 */
function listCompletions({
  options = [],
}: CommandDescription): { word: string; meaning: string; takes: boolean }[] {
  return options.flatMap(([left, meaning]) => {
    const [word = '', ...value] = left.split(/[ =]/);
    if (!/^(--?[a-z][a-z-]*|[a-z][a-z-]+)$/.test(word)) return [];
    return [{ word, meaning, takes: value.length > 0 }];
  });
}

export function generateCompletionScript(shell: Shell, groups: readonly CommandGroup[]): string {
  const commands = [...groups.flatMap(([, group]) => group), HELP_COMMAND];
  if (shell === 'bash') return bash(commands);
  return shell === 'zsh' ? zsh(commands) : fish(commands);
}

function bash(commands: readonly CommandDescription[]): string {
  const cases = commands.map((command) => {
    const words = listCompletions(command).map(({ word }) => word);
    return `    ${command.name}) words='${[...words, '--help'].join(' ')}' ;;\n`;
  });
  return (
    '_weave() {\n' +
    `  local current=\${COMP_WORDS[COMP_CWORD]} command= words i\n` +
    '  for ((i = 1; i < COMP_CWORD; i++)); do\n' +
    `    case \${COMP_WORDS[i]} in -*) ;; *) command=\${COMP_WORDS[i]}; break ;; esac\n` +
    '  done\n' +
    '  case $command in\n' +
    `    '') words='${commands.map(({ name }) => name).join(' ')}' ;;\n` +
    `${cases.join('')}  esac\n` +
    '  COMPREPLY=($(compgen -W "$words" -- "$current"))\n' +
    '}\n' +
    'complete -o default -F _weave weave\n'
  );
}

/** Replaces characters that are unsafe inside single quotes, or that zsh treats as separators. */
const quoted = (text: string): string => text.replaceAll("'", '’').replaceAll(/[[\]:]/g, ' ');

function zsh(commands: readonly CommandDescription[]): string {
  const describe = (list: readonly (readonly [word: string, meaning: string])[]): string =>
    list.map(([word, meaning]) => `'${word}:${quoted(meaning)}'`).join(' ');
  const cases = commands.map((command) => {
    const words = listCompletions(command).map(({ word, meaning }) => [word, meaning] as const);
    const help = ['--help', 'show help for the command'] as const;
    return `  ${command.name}) entries=(${describe([...words, help])}) ;;\n`;
  });
  return (
    '#compdef weave\n' +
    'local -a entries\n' +
    `local command=\${\${(@)words[2,CURRENT-1]:#-*}[1]}\n` +
    'case $command in\n' +
    `  '') entries=(${describe(commands.map(({ name, summary }) => [name, summary] as const))}) ;;\n` +
    `${cases.join('')}esac\n` +
    "_describe 'weave' entries || _files\n"
  );
}

function fish(commands: readonly CommandDescription[]): string {
  const lines = commands.flatMap((command) => [
    `complete -c weave -n __fish_use_subcommand -f -a ${command.name} -d '${quoted(command.summary)}'`,
    ...listCompletions(command).map(({ word, meaning, takes }) => {
      const seen = `complete -c weave -n '__fish_seen_subcommand_from ${command.name}'`;
      const name = word.replace(/^-+/, '');
      const form = word.startsWith('--')
        ? `-l ${name}`
        : word === name
          ? `-a ${name}`
          : `-s ${name}`;
      return `${seen} ${form}${takes ? ' -r' : ''} -d '${quoted(meaning)}'`;
    }),
  ]);
  return `${lines.join('\n')}\n`;
}
