/** `weave completion` prints a shell script that asks yargs for completions on each Tab key. */
import { required } from './argument-types.ts';
import { type Command, defineCommand, joinLines } from './command-interface.ts';
import { createParser, GLOBAL_OPTIONS } from './command-line-parser.ts';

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
  const parser = createParser([], []);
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
  let completions = '';
  createParser(commands, [])
    .options(GLOBAL_OPTIONS)
    // The command line is incomplete, so validation errors are expected.
    .fail(() => {})
    .parseSync([...argv], {}, (_error, _args, output) => {
      completions = output;
    });
  // Offer options only after a dash. With no candidates, the shell offers file names.
  const wantsOption = argv.at(-1)?.startsWith('-');
  return joinLines(completions.split('\n').filter((line) => wantsOption || !line.startsWith('-')));
}
