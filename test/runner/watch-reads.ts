/** Reports the project's files and directories that a test reads, as `go test` does for its cache. */
import fs from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { relative } from 'node:path';
import { fileURLToPath } from 'node:url';
import { sendToRunner, WATCH_READS_VARIABLE } from './preload-protocol.js';

type PathFunction = (path: unknown, ...rest: unknown[]) => unknown;

interface WatchOptions {
  /** Whether the functions read the contents of a directory, rather than only look it up. */
  readonly withDirectories: boolean;
}

const PROJECT_ROOT = fileURLToPath(new URL('../../..', import.meta.url));
const reported = new Set<string>();

const { existsSync, statSync } = fs;
const isFile = (path: string): boolean => existsSync(path) && statSync(path).isFile();

function report(path: unknown, { withDirectories }: WatchOptions): void {
  const name = path instanceof URL ? fileURLToPath(path) : path;
  if (typeof name !== 'string' || reported.has(name)) return;
  const inProject = relative(PROJECT_ROOT, name);
  if (/^(\.\.|node_modules)(\/|$)/.test(inProject)) return;
  if (!withDirectories && !isFile(name)) return;
  // yargs lists the working directory, but only to find package.json.
  if (withDirectories && new Error().stack?.includes('/node_modules/escalade/')) return;
  reported.add(name);
  sendToRunner('read', inProject || '.');
}

function watch(module: object, names: readonly string[], options: WatchOptions): void {
  for (const name of names) {
    const original = Reflect.get(module, name) as PathFunction;
    const watched: PathFunction = (path, ...rest) => {
      report(path, options);
      return original(path, ...rest);
    };
    Reflect.set(module, name, Object.assign(watched, original));
  }
}

/** Starts watching this thread. Reads by child processes are not seen. */
export function watchReads(): void {
  delete process.env[WATCH_READS_VARIABLE];
  const lookUps = ['access', 'copyFile', 'lstat', 'open', 'readFile', 'stat'];
  for (const [names, withDirectories] of [
    [lookUps, false],
    [['cp', 'readdir'], true],
  ] as const) {
    watch(fs, [...names, ...names.map((name) => `${name}Sync`)], { withDirectories });
    watch(fs.promises, names, { withDirectories });
  }
  watch(fs, ['existsSync', 'createReadStream'], { withDirectories: false });
  syncBuiltinESMExports();
}
