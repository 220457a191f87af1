/**
 * `npm stop [-- --purge]`: stops the router, and optionally removes everything that `npm start`
 * created.
 */
import { existsSync, readdirSync, rmdirSync, rmSync } from 'node:fs';
import { dirname } from 'node:path';
import { dispatchCommand } from '../cli/command-line-parser.js';
import { reset, stop } from '../cli/commands/stop.js';
import { CliCommandError, EXIT_CODES } from '../cli/exit-codes-and-errors.js';
import {
  DEFAULT_CNI_SPOOL_DIR,
  DEFAULT_DB_PREFIX,
  DEFAULT_LOG_PATH,
  DEFAULT_PASSWORD_PATH,
  DEFAULT_SOCKET_PATH,
} from '../lib/api/default-addresses-and-paths.js';
import { StateFileName } from '../lib/api/host-resource-names.js';
import { readServiceUnit } from '../lib/api/io/service-unit.js';
import { errorCode } from '../lib/core/errors.js';
import { createSourceCheckoutContext, runMain } from './source-checkout-context.js';

const args = process.argv.slice(2);
const context = createSourceCheckoutContext(null);

/** Removes an empty directory, unless it is a mount point or a symbolic link to another disk. */
function removePlainDirectory(directory: string): void {
  try {
    rmdirSync(directory);
  } catch (error) {
    if (!['EBUSY', 'ENOTDIR'].includes(errorCode(error))) throw error;
  }
}

/** Removes the files that `weave reset` leaves in place so that a later launch can reuse them. */
function removeRemainingFiles(): void {
  const settings = dirname(DEFAULT_PASSWORD_PATH);
  const files = [
    DEFAULT_PASSWORD_PATH,
    ...(existsSync(settings) ? readdirSync(settings) : [])
      .map((name) => `${settings}/${name}`)
      .filter((path) => path.startsWith(`${DEFAULT_PASSWORD_PATH}.old`)),
    DEFAULT_LOG_PATH,
    `${DEFAULT_DB_PREFIX}${StateFileName.lock}`,
  ];
  for (const file of files) rmSync(file, { force: true });
  const parents = [DEFAULT_PASSWORD_PATH, DEFAULT_DB_PREFIX, DEFAULT_SOCKET_PATH].map(dirname);
  for (const directory of [DEFAULT_CNI_SPOOL_DIR, ...parents].filter((path) => existsSync(path))) {
    const names = readdirSync(directory);
    if (names.length === 0) removePlainDirectory(directory);
    else console.log(`Kept ${directory}, which still contains: ${names.join(', ')}`);
  }
}

async function purge(): Promise<number> {
  // A package or a systemd unit uses the same password file as this checkout. Keep the file in that
  // case, because their router would start unencrypted without it.
  const hasUnit = (readServiceUnit()?.state ?? 'missing') !== 'missing';
  if (context.host.isCliOnPath || hasUnit) {
    const user = context.host.isCliOnPath ? 'another copy of Weave Net' : 'weave.service';
    console.log(
      `The password file and log file were kept, because ${user} is installed on this host.`,
    );
    return await dispatchCommand([reset], ['reset', '--force'], () => context);
  }
  // Do not report where the default file's password went, because it is deleted below.
  const retirePasswordFiles = () =>
    context.host.retirePasswordFiles().filter(({ path }) => path !== DEFAULT_PASSWORD_PATH);
  await dispatchCommand([reset], ['reset', '--force'], () => ({
    ...context,
    host: { ...context.host, retirePasswordFiles },
  }));
  removeRemainingFiles();
  console.log('Removed the router with its bridge, nftables tables, state, password and log.');
  return EXIT_CODES.ok;
}

async function main(): Promise<number> {
  const isPurge = args.includes('--purge');
  if (args.some((arg) => arg !== '--purge')) {
    throw new CliCommandError(EXIT_CODES.failed, 'Usage: npm stop [-- --purge]');
  }
  if (!isPurge && !(await context.router.isRunning())) {
    console.log('Weave Net is not running.');
    return EXIT_CODES.ok;
  }
  if (!context.host.isRoot) {
    const command = `sudo env "PATH=$PATH" npm stop${isPurge ? ' -- --purge' : ''}`;
    throw new CliCommandError(EXIT_CODES.failed, `This command needs root. Run:\n    ${command}`);
  }
  if (isPurge) return await purge();
  await dispatchCommand([stop], ['stop'], () => context);
  console.log(
    "Weave Net has stopped. The bridge, addresses and password are kept for the next 'npm start'.\n" +
      'To remove them, run: npm stop -- --purge',
  );
  return EXIT_CODES.ok;
}

await runMain(main);
