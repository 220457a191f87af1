/** Reads and edits the arguments that `launch` and `join` pass on to the router's own parser. */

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
