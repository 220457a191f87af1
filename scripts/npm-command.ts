/**
 * Runs the npm package's `weave` command, once weave.mjs has built it. Before `launch` and `join`,
 * it does what a deb's installation does: it installs the tools and the service, or upgrades them.
 */
import { spawnSync } from 'node:child_process';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { resolvePackageFile } from '../lib/core/io/package-file.ts';
import { findOwnProgram } from './own-commands.ts';
import { prepareStart } from './prepare-start.ts';

const root = resolvePackageFile(import.meta.url, '.');
const args = process.argv.slice(2);
const command = args.find(
  (arg, i) => !/^-/.test(arg) && !/^--(socket|output)$/.test(args[i - 1] ?? ''),
);
const changesNothing = args.some((arg) =>
  /^(-h|--help|--(check-config|print-[a-z-]+)(=.*)?)$/.test(arg),
);
if ((command === 'launch' || command === 'join') && !changesNothing) {
  await prepareStart(root, args[0] === 'launch' ? args.slice(1) : args);
  // Standard input may contain a join token, and a script may be reading standard output.
  const installer = [join(root, 'dist/scripts/install.js')];
  const { status } = spawnSync(process.execPath, installer, { stdio: ['ignore', 2, 2] });
  if (status !== 0) process.exit(status ?? 1);
}
const program = findOwnProgram();
if (program !== 'weave') process.env['WEAVE_INVOKED_AS'] = program;
const script = args[0] === 'uninstall' ? 'dist/scripts/stop.js' : 'dist/cli/weave.js';
await import(pathToFileURL(join(root, script)).href);
