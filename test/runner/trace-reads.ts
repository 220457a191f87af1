/** Observes which of the project's files a test process reads. */
import fs from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { relative, resolve } from 'node:path';
import { fileURLToPath } from 'node:url';

/** The functions of `node:fs` whose first argument is a path that they read. */
const READERS =
  /^(access|copyFile|cp|createReadStream|exists|l?stat|open|readdir|readFile)(Sync)?$/;
/** Matches the paths outside the project, and those that are generated or have a lock file. */
const NOT_SOURCE = /^(\.\.|\.git|\.tmp|dist[\w-]*|node_modules)(\/|$)/;
/** Matches the end of a glob, from its first component with a wildcard or else its last one. */
const BELOW_FIXED_DIRECTORY = /[^/]*([*?[{(].*)?$/;

/**
 * Calls `onRead` once for each path, relative to `root`. A directory whose entries were read ends in
 * `/*`, and one that was read with its subdirectories in `/**`.
 */
export function traceReads(root: string, onRead: (pattern: string) => void): void {
  const seen = new Set<string>();
  const report = (path: unknown, suffix: string): void => {
    const isFileUrl = path instanceof URL && path.protocol === 'file:';
    if (typeof path !== 'string' && !isFileUrl) return;
    const name = relative(root, typeof path === 'string' ? path : fileURLToPath(path));
    const pattern = `${name || '.'}${suffix}`;
    if (NOT_SOURCE.test(name) || seen.has(pattern)) return;
    seen.add(pattern);
    onRead(pattern);
  };
  const observe = (name: string, [path, options]: unknown[]): void => {
    const { recursive, cwd = '.' } = Object(options);
    if (name.startsWith('glob')) {
      for (const glob of [path].flat())
        report(resolve(cwd, String(glob).replace(BELOW_FIXED_DIRECTORY, '')), '/**');
    } else if (name.startsWith('readdir')) report(path, recursive ? '/**' : '/*');
    else report(path, '');
    if (name.startsWith('cp')) report(path, '/**');
  };
  for (const api of [fs, fs.promises]) {
    for (const name of Object.keys(api).filter((it) => READERS.test(it) || it.startsWith('glob'))) {
      const traced = new Proxy(Reflect.get(api, name), {
        apply(target, self, args) {
          observe(name, args);
          return Reflect.apply(target, self, args);
        },
      });
      Reflect.set(api, name, traced);
    }
  }
  syncBuiltinESMExports();
}
