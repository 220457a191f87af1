/** Parses command-line options and looks up programs, for the developer tools. */

import { existsSync } from 'node:fs';
import { resolve } from 'node:path';
import { type ParseArgsConfig, parseArgs } from 'node:util';

const BAD_INPUT_EXIT_CODE = 2;

/** Wraps Node's `parseArgs`. If the arguments are invalid, it prints a one-line error and exits. */
export function parseProgramOptions<T extends ParseArgsConfig>(
  config: T,
): ReturnType<typeof parseArgs<T>> {
  try {
    return parseArgs(config);
  } catch (error) {
    const [sentence] = (error as Error).message.split('. ');
    const known = Object.keys(config.options ?? {}).map((name) => `--${name}`);
    console.error(`${sentence}; the options are ${known.join(', ')}`);
    process.exit(BAD_INPUT_EXIT_CODE);
  }
}

/**
 * Returns the path of a program, or null if it is not installed.
 * @param name A file name or an absolute path.
 * @param searchPath A colon-separated list of directories.
 */
export function findProgram(name: string, searchPath = process.env['PATH'] ?? ''): string | null {
  const paths = searchPath.split(':').map((directory) => resolve(directory, name));
  return paths.find((path) => existsSync(path)) ?? null;
}
