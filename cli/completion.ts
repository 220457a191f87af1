/** `weave completion` prints a shell script that asks yargs for completions on each Tab key. */
import { REPEATABLE_NOTE, required } from './argument-types.js';
import { type Command, commandName, defineCommand } from './command-interface.js';
import { createParser, GLOBAL_OPTIONS } from './command-line-parser.js';
import { type ArgumentDescription, describeCommand, describeOptions } from './describe-command.js';

const SHELLS = ['bash', 'zsh', 'fish'] as const;

/** The first argument with which the completion scripts run `weave`. */
export const COMPLETION_REQUEST = '--get-yargs-completions';

export const completion = defineCommand({
  command: 'completion <SHELL>',
  describe: 'print a script that completes commands in a shell',
  builder: (yargs) => yargs.positional('SHELL', { ...required('the shell'), choices: SHELLS }),
  handler: ({ context, SHELL: shell }) => context.stdout(generateCompletionScript(shell)),
});

/**
 * yargs selects the script, and later the format of the completions, by the variable SHELL. That is
 * the login shell, which may not be the one in use, so both steps override it.
 */
export function generateCompletionScript(shell: (typeof SHELLS)[number]): string {
  const { env } = process;
  process.env = { SHELL: shell };
  const parser = createParser([]);
  process.env = env;
  let script = '';
  parser.completion().parseSync(['completion'], {}, (_error, _args, output) => {
    script = `${output}\n`;
  });
  // bash also uses the script for `./weave` in a checkout, where `weave` is not on the PATH.
  const program = shell === 'bash' ? `"\${COMP_WORDS[0]/#\\~/$HOME}"` : 'weave';
  return (
    script
      .replace(`weave ${COMPLETION_REQUEST}`, `env SHELL=${shell} ${program} ${COMPLETION_REQUEST}`)
      // Pass the same words as the other shells do, including an empty word at the cursor.
      .replace('(commandline -o)[2..-1]', '(commandline -opc) (commandline -ct)')
      .replaceAll('weave completion', `$& ${shell}`)
  );
}

/** Answers a completion script. No command can act here, because none receives a context. */
export function listCompletions(argv: readonly string[], commands: readonly Command[]): string {
  const options = listOptions(argv, commands);
  // yargs would offer commands and options as the value. With no answer, the shell offers files.
  if (isAtOptionValue(argv, options)) return '';
  // yargs does not offer an option that is already on the line, so hide the repeatable ones.
  const repeatable = options
    .filter(({ meaning }) => meaning.endsWith(REPEATABLE_NOTE))
    .map(({ option }) => option.split(' ')[0]);
  const words = argv.filter((word, at) => at === argv.length - 1 || !repeatable.includes(word));
  let completions = '';
  createParser([])
    .command([...commands])
    .options(GLOBAL_OPTIONS)
    // The command line is incomplete, so validation errors are expected.
    .fail(() => {})
    .parseSync(words, {}, (_error, _args, output) => {
      completions = output;
    });
  // A positional argument may be a path too, so offer options only after a dash.
  const wantsOption = argv.at(-1)?.startsWith('-');
  return completions
    .split('\n')
    .filter((line) => wantsOption || !line.startsWith('-'))
    .map((line) => `${line}\n`)
    .join('');
}

/** Returns the global options, and those of the commands that are named on the line. */
function listOptions(argv: readonly string[], commands: readonly Command[]): ArgumentDescription[] {
  const options = commands
    .filter((command) => argv.includes(commandName(command)))
    .map((command) => describeCommand(command))
    .flatMap((description) => [description, ...description.subcommands])
    .flatMap((description) => description.options);
  return [...describeOptions(GLOBAL_OPTIONS), ...options];
}

/** Returns whether the last word is the value of an option. */
function isAtOptionValue(
  argv: readonly string[],
  options: readonly ArgumentDescription[],
): boolean {
  // bash splits `--output=json` into three words.
  const previous = argv.slice(0, -1).findLast((word) => word !== '=');
  if (!previous?.startsWith('-')) return false;
  return options
    .map(({ option }) => option.split(/,? /))
    .some((words) => words.includes(previous) && !words.at(-1)?.startsWith('-'));
}
