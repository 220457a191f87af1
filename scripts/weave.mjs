#!/usr/bin/env node
/**
 * The `weave` command of the npm package, which builds the programs on first use. It is JavaScript,
 * because Node does not run TypeScript that is inside node_modules.
 *
 * The package has no script that builds it, because npm 11 then fails to install it globally from
 * Git; see README.md in this directory.
 */
import { spawnSync } from 'node:child_process';
import {
  accessSync,
  constants,
  cpSync,
  existsSync,
  renameSync,
  rmSync,
  statSync,
  symlinkSync,
} from 'node:fs';
import { homedir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath, pathToFileURL } from 'node:url';
import { fail, findNodeProblem } from './supported-node.mjs';

// Setting the title replaces this process's own command line, which may contain a secret.
process.title = 'weave';

/** @param {string} directory */
const isBuilt = (directory) => existsSync(join(directory, 'dist/.sources'));

/** @param {string} directory */
function isWritable(directory) {
  try {
    accessSync(directory, constants.W_OK);
    return true;
  } catch {
    return false;
  }
}

/**
 * Returns a copy of the package in this user's cache, for one that another user has installed.
 * @param {string} root
 */
function copyToCache(root) {
  const { ctimeMs } = statSync(join(root, 'package.json'));
  const copy = join(homedir(), `.cache/weave-net/npm-package-${ctimeMs}`);
  if (existsSync(join(copy, 'node_modules'))) return copy;
  const skipped = ['node_modules', 'dist'].map((name) => join(root, name));
  // npm installs the dependencies either inside the package or next to it.
  const modules = join(fileURLToPath(import.meta.resolve('esbuild/package.json')), '../..');
  const staging = `${copy}.${process.pid}`;
  try {
    cpSync(root, staging, { recursive: true, filter: (path) => !skipped.includes(path) });
    symlinkSync(modules, join(staging, 'node_modules'));
    renameSync(staging, copy);
  } catch (error) {
    rmSync(staging, { recursive: true, force: true });
    // Another command may have made the copy at the same time.
    if (existsSync(join(copy, 'node_modules'))) return copy;
    fail(`Weave Net is not built yet: ${error}. Run this command once as the owner of ${root}.`);
  }
  return copy;
}

const problem = findNodeProblem();
if (problem !== null) fail(problem);
const installed = join(fileURLToPath(import.meta.url), '../..');
const root = isBuilt(installed) || isWritable(installed) ? installed : copyToCache(installed);
if (!isBuilt(root)) {
  const hook = ['--disable-warning=ExperimentalWarning', '--import=./scripts/strip-types.mjs'];
  const argv = ['.', process.execPath, ...hook, 'scripts/build.ts'];
  // Standard input may contain a join token, and a script may be reading standard output.
  const { status, error } = spawnSync('flock', argv, { cwd: root, stdio: ['ignore', 2, 2] });
  if (status !== 0) fail(`Weave Net could not be built: ${error ?? 'see the errors above'}.`);
}
await import(pathToFileURL(join(root, 'dist/scripts/npm-command.js')).href);
