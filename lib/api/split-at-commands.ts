/**
 * Finds the shell commands in a problem's texts, so that the dashboard can offer to copy them. In
 * each result, prose is at the even indexes and commands are at the odd ones.
 */
import type { Fix } from '../core/problem.ts';

/** Matches a command in single quotes, but not an apostrophe inside a word. */
const QUOTED = /(?<!\w)'([^']+)'(?!\w)/;

export const splitAtQuotedCommands = (text: string): string[] => text.split(QUOTED);

export function splitFixAtCommands({ text, command }: Fix): string[] {
  if (command === null) return text.startsWith('weave ') ? ['', text] : splitAtQuotedCommands(text);
  // The command may contain quotes of its own, so it must not be split at them.
  const start = text.indexOf(command);
  if (start < 0) return [`${text}: `, command];
  return [
    ...splitAtQuotedCommands(text.slice(0, start).replace(/['"]$/, '')),
    command,
    ...splitAtQuotedCommands(text.slice(start + command.length).replace(/^['"]/, '')),
  ];
}
