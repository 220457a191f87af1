#!/usr/bin/env node
/**
 * The `weave` command of the npm package. Before `launch` and `join`, it does what a deb's
 * installation does: it installs the tools and the service, or upgrades them. npm itself runs no
 * script of this package.
 */
import { spawnSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { findOwnProgram } from './own-commands.mjs';
import { fail, prepareStart } from './prepare-start.mjs';
import { isSupportedNode } from './supported-node.mjs';

// Setting the title replaces this process's own command line, which may contain a secret.
process.title = 'weave';

const root = dirname(dirname(fileURLToPath(import.meta.url)));
const { engines } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'));
if (!isSupportedNode(engines.node))
  fail(`Node ${process.versions.node} is too old; Weave Net needs ${engines.node}.`);

const args = process.argv.slice(2);
const command = args.find((arg, i) => !/^-/.test(arg) && !/^--(socket|output)$/.test(args[i - 1]));
const changesNothing = args.some((arg) =>
  /^(-h|--help|--(check-config|print-[a-z-]+)(=.*)?)$/.test(arg),
);
if (['launch', 'join'].includes(command) && !changesNothing) {
  await prepareStart(root, args[0] === 'launch' ? args.slice(1) : args);
  // Standard input may contain a join token, and a script may be reading standard output.
  const installer = [join(root, 'dist/scripts/install.js')];
  const { status } = spawnSync(process.execPath, installer, { stdio: ['ignore', 2, 2] });
  if (status !== 0) process.exit(status ?? 1);
}
const program = findOwnProgram();
if (program !== 'weave') process.env.WEAVE_INVOKED_AS = program;
await import(args[0] === 'uninstall' ? '../dist/scripts/stop.js' : '../dist/cli/weave.js');
