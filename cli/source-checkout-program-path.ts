/** Adapts printed advice to a clone of the repository, where `weave` is not on the PATH. */
import { commandName } from './command-interface.ts';
import { COMMANDS } from './command-list.ts';

/** The path of the `weave` script, relative to the root of a clone. */
export const CLONE_PROGRAM_PATH = './weave';

const COMMAND_NAMES = COMMANDS.map(commandName);
/** Matches `weave` where it starts a suggested command, but not where it names the bridge. */
const SUGGESTED_PROGRAM = new RegExp(
  `(?<=  |['"(]|[:;|&>] |sudo )weave(?= (?:help|--help|${COMMAND_NAMES.join('|')})\\b)`,
  'g',
);

/**
 * Replaces `weave` with `path` in each command that `text` suggests. A path that would need shell
 * quoting is shown as `./weave`.
 */
export function withProgramPath(text: string, path: string): string {
  return text.replace(SUGGESTED_PROGRAM, /^[\w./+@-]+$/.test(path) ? path : CLONE_PROGRAM_PATH);
}
