/** Reports the project's files and directories that a test reads, as `go test` does for its cache. */
import fs from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { relative } from 'node:path';
import { fileURLToPath } from 'node:url';
import { sendToRunner, WATCH_READS_VARIABLE } from './preload-protocol.js';

type PathFunction = (path: unknown, ...rest: unknown[]) => unknown;

const PROJECT_ROOT = fileURLToPath(new URL('../../..', import.meta.url));
const reported = new Set<string>();

function report(path: unknown): void {
  const name = path instanceof URL ? fileURLToPath(path) : path;
  if (typeof name !== 'string' || reported.has(name)) return;
  const inProject = relative(PROJECT_ROOT, name);
  if (/^(\.\.|node_modules)(\/|$)/.test(inProject)) return;
  reported.add(name);
  sendToRunner('read', inProject || '.');
}

function watch(module: object, names: readonly string[]): void {
  for (const name of names) {
    const original = Reflect.get(module, name) as PathFunction;
    const watched: PathFunction = (path, ...rest) => {
      report(path);
      return original(path, ...rest);
    };
    Reflect.set(module, name, watched);
  }
}

/** Starts watching this thread. Reads by child processes are not seen. */
export function watchReads(): void {
  delete process.env[WATCH_READS_VARIABLE];
  watch(fs, ['readFileSync', 'readdirSync', 'copyFileSync', 'cpSync', 'createReadStream']);
  watch(fs.promises, ['readFile', 'readdir', 'copyFile', 'cp']);
  syncBuiltinESMExports();
}
