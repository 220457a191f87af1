/** Reads and edits the arguments that `launch` and `join` pass on to the router's own parser. */
import { isAbsolute, join } from 'node:path';

/**
 * Returns the last value of a router option in an argument list, or null if the option is absent.
 */
export function findOptionValue(name: string, args: readonly string[]): string | null {
  const at = args.findLastIndex((arg) => isOption(name, arg));
  if (at < 0) return null;
  const arg = args[at] as string;
  return arg.includes('=') ? arg.slice(arg.indexOf('=') + 1) : (args[at + 1] ?? '');
}

/** Returns whether a router switch is turned on, as by `--name` or `--name=true`. */
export const isSwitchOn = (name: string, args: readonly string[]): boolean =>
  /^[^=]+(=(1|t|true))?$/i.test(args.findLast((arg) => isOption(name, arg)) ?? '');

/** Converts `-port` and similar to the two-dash form. Weave Net 2 accepted both forms. */
export const withTwoDashes = (arg: string): string =>
  arg.replace(/^-(?=(port|password|log-file|iprange|tls|tlsverify|no-detect-tls)(=|$))/, '--');

export const removeOptionFromArgs = (name: string, args: readonly string[]): string[] =>
  args.filter((arg, at) => !isOption(name, arg) && args[at - 1] !== `--${name}`);

const isOption = (name: string, arg: string): boolean =>
  arg === `--${name}` || arg.startsWith(`--${name}=`);

// Converts relative paths in the options of `weave launch` to absolute paths, because the router
// process runs in a different working directory.

const PATH_OPTION = /^--(?:config|password-file|db-prefix)(=|$)/;

/** Resolves the values of path options against the user's working directory. */
export function makePathOptionsAbsolute(options: readonly string[], cwd: string): string[] {
  const absolute = (path: string): string =>
    path === '' || isAbsolute(path) ? path : join(cwd, path);
  return options.map((arg, i) => {
    const [name = '', separator] = PATH_OPTION.exec(arg) ?? [];
    if (separator === '=') return name + absolute(arg.slice(name.length));
    const isValue = PATH_OPTION.exec(options[i - 1] ?? '')?.[1] === '';
    return isValue ? absolute(arg) : arg;
  });
}
