/** Reads a confirmation, a join token or a file from the user. Ask before changing any state. */
import { createReadStream } from 'node:fs';
import { createInterface } from 'node:readline';
import { buffer } from 'node:stream/consumers';
import { isPartialJoinToken } from '../../lib/api/join/token.ts';
import { errorText } from '../../lib/core/errors.ts';
import { unwrapSecret } from '../../lib/core/pasted-text.ts';
import { CliCommandError, EXIT_CODES } from '../command-interface.ts';

/**
 * Reads lines from stdin until `isComplete` accepts them, or the input ends. A terminal stays in
 * canonical mode, so Ctrl+C sends SIGINT, which also stops a script that runs this command.
 * @throws {CliCommandError} If the user presses Ctrl+D instead of Enter.
 */
async function readLines(prompt: string, isComplete = (_: string[]) => true): Promise<string> {
  const { stdin } = process;
  if (stdin.isTTY) process.stderr.write(prompt);
  const lines: string[] = [];
  for await (const line of createInterface({ input: stdin, terminal: false })) {
    if (stdin.isTTY && stdin.readableEnded) break;
    lines.push(line);
    if (!isComplete(lines)) continue;
    // Otherwise the command would not exit until the writer closes the pipe.
    if (stdin.isTTY) stdin.pause();
    else stdin.destroy();
    return lines.join('\n');
  }
  if (!stdin.isTTY) return lines.join('\n');
  process.stderr.write('\n');
  throw new CliCommandError('nothing was changed');
}

/** Asks a yes/no question that defaults to no. Returns null if stdin is not a terminal. */
export async function confirm(question: string): Promise<boolean | null> {
  if (!process.stdin.isTTY) return null;
  return /^y(es)?$/i.test((await readLines(`${question} [y/N] `)).trim());
}

/** A pasted token may follow blank lines, and may be wrapped. A blank line ends a partial one. */
function isTokenComplete(lines: string[]): boolean {
  const token = unwrapSecret(lines.join(''));
  return token !== '' && (lines.at(-1) === '' || !isPartialJoinToken(token));
}

/**
 * Reads a join token from a file, or from stdin if `file` is null.
 * @throws {CliCommandError} If the file cannot be read.
 */
export async function readJoinToken(file: string | null): Promise<string> {
  if (file === null) return unwrapSecret(await readLines('Join token: ', isTokenComplete));
  try {
    return unwrapSecret(await readText(file));
  } catch (error) {
    throw new CliCommandError(`--token-file: ${errorText(error)}`, EXIT_CODES.badInput);
  }
}

/** Implements `HostActions.readText`. It drops a byte-order mark, and throws on invalid UTF-8. */
export async function readText(file: string | null): Promise<string> {
  const bytes = await buffer(file === null ? process.stdin : createReadStream(file));
  return new TextDecoder('utf-8', { fatal: true }).decode(bytes);
}
