/**
 * `npm stop [-- --purge [--yes]]`: stops the router and disables its service, and optionally removes
 * everything that `npm start` created. `weave uninstall [--yes]` runs it for that removal.
 */

import { spawnSync } from 'node:child_process';
import { existsSync, readdirSync, rmdirSync, rmSync } from 'node:fs';
import { dirname } from 'node:path';
import { CliCommandError, EXIT_CODES } from '../cli/command-interface.ts';
import { dispatchCommand } from '../cli/command-line-parser.ts';
import { confirmAdminLoss } from '../cli/commands/confirm-admin-loss.ts';
import { reset, stop } from '../cli/commands/stop.ts';
import { splitOverride } from '../cli/compose/override.ts';
import { comesFromClone, isClone } from '../cli/io/installation-origin.ts';
import { linkFiles } from '../deploy/package/link-files.ts';
import { LINK_FILES_PATH } from '../deploy/package/maintainer-scripts.ts';
import { DockerEngineClient } from '../features/docker/engine-client.ts';
import { removeNetworks } from '../features/docker/remove-networks.ts';
import {
  COMPOSE_MARKER_DIR,
  DEFAULT_CNI_SPOOL_DIR,
  DEFAULT_DB_PREFIX,
  DEFAULT_LOG_PATH,
  DEFAULT_PASSWORD_PATH,
  DEFAULT_SOCKET_PATH,
  DOCKER_PLUGIN_SOCKET_PATHS,
  StateFileName,
} from '../lib/api/host-resource-names.ts';
import { readServiceUnit, SERVICE_UNIT } from '../lib/api/io/service-unit.ts';
import { DEFAULT_CONTAINER_ENGINE_SOCKETS } from '../lib/core/containers.ts';
import { errorCode } from '../lib/core/errors.ts';
import { sh } from '../lib/core/shell.ts';
import { createSourceCheckoutContext, runMain } from './source-checkout-context.ts';

const isUninstall = process.argv[2] === 'uninstall';
const args = isUninstall ? ['--purge', ...process.argv.slice(3)] : process.argv.slice(2);
const hasConsent = args.includes('--yes');
const context = createSourceCheckoutContext(null);
const unitState = readServiceUnit()?.state ?? 'missing';
const hasService = unitState === 'enabled' || unitState === 'disabled';
const engines = new DockerEngineClient(DEFAULT_CONTAINER_ENGINE_SOCKETS);

function disableService(): void {
  const argv = ['disable', '--now', '--quiet', SERVICE_UNIT];
  if (hasService && spawnSync('systemctl', argv, { stdio: 'inherit' }).status !== 0)
    throw new CliCommandError(`Failed to disable ${SERVICE_UNIT}.`);
}

/**
 * Disables the service and deletes its Docker networks. With such a network and no router, Docker
 * would wait for our plugin at each boot, and answer no command meanwhile.
 */
async function retireService(isRunning: boolean): Promise<void> {
  const unused = [];
  for (const socket of await engines.runningSockets()) {
    for (const { Name, Driver } of await engines.networks(socket)) {
      if (Driver !== 'weavemesh') continue;
      if (await engines.hasContainers(socket, Name)) {
        throw new CliCommandError(
          `Nothing was stopped, because containers use the Docker network "${Name}", and Docker would hang at boot without the router. Remove them first; '${sh`docker ps -a -f network=${Name}`}' lists them.\nTo stop the router only until the next boot, run 'weave stop'. To upgrade, run only 'npm start'.`,
        );
      }
      unused.push({ socket, Name });
    }
  }
  for (const { socket, Name } of unused) {
    console.log(`Removing the unused Docker network "${Name}".`);
    // A running router then releases the network's subnet. It may recreate the default network.
    if (isRunning) await engines.deleteNetwork(socket, Name);
  }
  disableService();
  const [problem] = await removeNetworks(
    DEFAULT_CONTAINER_ENGINE_SOCKETS,
    DOCKER_PLUGIN_SOCKET_PATHS.mesh,
  );
  if (problem !== undefined) throw new CliCommandError(problem);
}

/** Warns instead of refusing, so that a broken Docker cannot block the removal of the router. */
async function warnIfDockerIsStopped(): Promise<void> {
  const isInstalled = spawnSync('systemctl', ['cat', 'docker.service']).status === 0;
  if (!isInstalled || (await engines.runningSockets()).length > 0) return;
  context.printNote(
    `Warning: Docker is stopped, so it keeps any Weave networks, and may hang for minutes when it starts. To remove them, run '${comesFromClone() ? 'npm start' : 'weave launch'}' and 'systemctl start docker', and repeat this command.`,
  );
}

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
  rmSync(COMPOSE_MARKER_DIR, { force: true, recursive: true });
  const parents = [DEFAULT_PASSWORD_PATH, DEFAULT_DB_PREFIX, DEFAULT_SOCKET_PATH].map(dirname);
  for (const directory of [DEFAULT_CNI_SPOOL_DIR, ...parents].filter((path) => existsSync(path))) {
    const names = readdirSync(directory);
    if (names.length === 0) removePlainDirectory(directory);
    else console.log(`Kept ${directory}, which still contains: ${names.join(', ')}`);
  }
}

/** Asks before a purge disconnects containers. A script gets only the warning. */
async function confirmContainerLoss(): Promise<void> {
  const containers = (await context.router.report()).docker?.containers ?? [];
  if (containers.length === 0) return;
  context.printNote(
    `Warning: these containers lose their network until you recreate them: ${containers.join(', ')}.`,
  );
  if (!hasConsent && (await context.host.confirm('Remove Weave Net anyway?')) === false)
    throw new CliCommandError('Nothing was changed.');
}

/**
 * Explains how to recreate the containers of the projects that `weave compose` has moved, whose
 * override files make Compose fail without the plugin.
 */
function explainComposeOverrides(): void {
  const format = '--format={{.Label "com.docker.compose.project.config_files"}}';
  const { stdout } = spawnSync('docker', ['ps', '-a', format], {
    encoding: 'utf8',
    timeout: 10_000,
  });
  for (const file of new Set(stdout?.split(/[,\n]/))) {
    const { own, ours } = splitOverride(file);
    if (ours === '') continue;
    const step = own
      ? sh`delete the section at the end of ${file}`
      : `run '${sh`rm ${file}`}', and delete any COMPOSE_FILE line in its .env that names that file`;
    console.log(
      `A Compose project still needs Weave Net. To change that, ${step}. Then run 'docker compose up -d --force-recreate' in its directory, with your other -f and -p options. All of its services then run on this host, without the data that is on other hosts.`,
    );
  }
}

async function purge(isRunning: boolean): Promise<void> {
  if (!hasConsent) await confirmAdminLoss(isRunning, context);
  // A running router must first leave the network, but a failing one must not restart meanwhile.
  if (!isRunning) disableService();
  const isOwnInstallation = readServiceUnit() !== null && existsSync(LINK_FILES_PATH);
  // A package or a systemd unit uses the same password file as this checkout. Keep the file in that
  // case, because it belongs to that installation.
  if (!isOwnInstallation && ((isClone() && context.host.isPackaged) || unitState !== 'missing')) {
    await dispatchCommand([reset], ['reset', '--force', '--yes'], () => context);
    disableService();
    console.log(
      'The password file and log file were kept, because another copy of Weave Net is installed on this host.',
    );
    return;
  }
  if (isRunning) await confirmContainerLoss();
  // Do not report where the default file's password went, because it is deleted below.
  const retirePasswordFiles = () =>
    context.host.retirePasswordFiles().filter(({ path }) => path !== DEFAULT_PASSWORD_PATH);
  await dispatchCommand([reset], ['reset', '--force', '--yes'], () => ({
    ...context,
    host: { ...context.host, retirePasswordFiles },
  }));
  disableService();
  if (isOwnInstallation) linkFiles('remove');
  removeRemainingFiles();
  console.log('Removed the router with its bridge, nftables tables, state, password and log.');
}

async function main(): Promise<number> {
  const isPurge = args.includes('--purge');
  if (args.some((arg) => !isPurge || !['--purge', '--yes'].includes(arg))) {
    throw new CliCommandError(
      `Usage: ${isUninstall ? 'weave uninstall [--yes]' : 'npm stop [-- --purge [--yes]]'}`,
    );
  }
  const isRunning = await context.router.isRunning();
  if (!isPurge && !isRunning && !hasService) {
    console.log('Weave Net is not running.');
    return EXIT_CODES.ok;
  }
  if (!context.host.isRoot) {
    const words = isUninstall
      ? [context.env['WEAVE_INVOKED_AS'] ?? 'weave', ...process.argv.slice(2)]
      : ['npm', 'stop', ...(isPurge ? ['--', ...args] : [])];
    const command = sh`sudo env "PATH=$PATH" ${words}`;
    throw new CliCommandError(`This command needs root. Run:\n    ${command}`);
  }
  if (hasService) await warnIfDockerIsStopped();
  if (isPurge) {
    await purge(isRunning);
    explainComposeOverrides();
    return EXIT_CODES.ok;
  }
  if (hasService) await retireService(isRunning);
  if (await context.router.isRunning()) await dispatchCommand([stop], ['stop'], () => context);
  console.log(
    "Weave Net has stopped. It will not start at boot. The bridge, addresses and password are kept for the next 'npm start'.\n" +
      'To remove them, run: npm stop -- --purge',
  );
  return EXIT_CODES.ok;
}

await runMain(main);
