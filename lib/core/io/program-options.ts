/** Parses command-line options for the developer tools. */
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
