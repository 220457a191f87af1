/**
 * Converts relative paths in the options of `weave launch` to absolute paths, because the router
 * process runs in a different working directory.
 */
import { isAbsolute, join } from 'node:path';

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
