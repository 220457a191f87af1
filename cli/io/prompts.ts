/** Asks the user for confirmation or for a join token. Ask before changing any state. */
import { readFileSync } from 'node:fs';
import { createInterface } from 'node:readline';
import { errorText } from '../../lib/core/errors.js';
import { CliCommandError, EXIT_CODES } from '../command-interface.js';

/**
 * Reads one line from the terminal. The terminal stays in canonical mode, so Ctrl+C sends SIGINT,
 * which also stops a script that runs this command.
 * @throws {CliCommandError} If the user presses Ctrl+D instead of Enter.
 */
async function ask(prompt: string): Promise<string> {
  const lines = createInterface({ input: process.stdin, output: process.stderr, terminal: false });
  const answer = await new Promise<string | undefined>((resolve) => {
    lines.once('close', resolve).question(prompt, resolve);
  });
  lines.close();
  if (answer !== undefined) return answer.trim();
  process.stderr.write('\n');
  throw new CliCommandError('nothing was changed');
}

/** Asks a yes/no question that defaults to no. Returns null if stdin is not a terminal. */
export async function confirm(question: string): Promise<boolean | null> {
  return process.stdin.isTTY ? /^y(es)?$/i.test(await ask(`${question} [y/N] `)) : null;
}

/**
 * Reads a join token from a file, or from stdin if `file` is null.
 * @throws {CliCommandError} If the file cannot be read.
 */
export async function readJoinToken(file: string | null): Promise<string> {
  try {
    if (file !== null) return readFileSync(file, 'utf8').trim();
  } catch (error) {
    throw new CliCommandError(`--token-file: ${errorText(error)}`, EXIT_CODES.badInput);
  }
  if (process.stdin.isTTY) return await ask('Join token: ');
  for await (const line of createInterface({ input: process.stdin })) {
    // Otherwise the command would not exit until the writer closes the pipe.
    process.stdin.destroy();
    return line.trim();
  }
  return '';
}
