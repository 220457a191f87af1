/**
 * Installs a clone or the npm package. The host gets the deb's files at the deb's paths, so that it
 * depends neither on the source nor on its owner, and a deb is an ordinary upgrade.
 */

import { execFileSync } from 'node:child_process';
import {
  accessSync,
  constants,
  cpSync,
  existsSync,
  mkdirSync,
  readFileSync,
  rmSync,
} from 'node:fs';
import { join } from 'node:path';
import { CliCommandError } from '../../cli/command-interface.ts';
import type { HostActions } from '../../cli/host-actions.ts';
import { CLONE_MARKER, isClone } from '../../cli/io/installation-origin.ts';
import {
  PACKAGE_HOME,
  readServiceUnit,
  SOURCE_INSTALLATION_DIR,
} from '../../lib/api/io/service-unit.ts';
import { errorCode, errorText } from '../../lib/core/errors.ts';
import { resolvePackageFile } from '../../lib/core/io/package-file.ts';
import { readOrNull, readTextOrNull } from '../../lib/core/io/tolerant-read.ts';
import { assemblePrograms } from './build-node-programs.ts';
import { type Architecture, writeCodeCaches } from './executables.ts';
import { fetchNode } from './fetch-npm-package.ts';
import { linkFiles } from './link-files.ts';
import { LINK_FILES_PATH, renderPostInstallScript } from './maintainer-scripts.ts';
import { normalizeFileModes, writePackageFile, writeSystemFiles } from './package-contents.ts';

const architecture = process.arch as Architecture;

/**
 * Returns the Node binary for the service: the release that the packages contain, which each
 * upgrade brings up to date. The user's Node may be past its end of life, so it is only a fallback.
 */
export function provideNode(cache: string): string {
  console.error('Downloading Node.js for the service …');
  try {
    const node = join(fetchNode(architecture, cache), 'bin/node');
    // The error names a library that this host lacks, such as libatomic.
    execFileSync(node, ['--version'], { stdio: 'pipe' });
    return node;
  } catch (error) {
    // A Node from a distribution, conda or Homebrew does not work as a copy, because its libraries
    // may be removed later, or belong to a user.
    if (/"node_shared\w*":true/.test(JSON.stringify(process.config))) throw error;
    console.error(
      `Warning: ${errorText(error)}\nThe service will run on a copy of your Node.js ${process.version}, which gets no security updates until you upgrade Weave Net or install its package.`,
    );
    return process.execPath;
  }
}

/**
 * Installs or upgrades the service, unless a package or the user has provided one. Returns whether
 * it has installed anything.
 */
export async function installService(host: HostActions): Promise<boolean> {
  const unit = readServiceUnit();
  if (unit === null) return false;
  const source = isClone() ? 'This clone' : 'This npm package';
  if (unit.state !== 'missing' && !existsSync(SOURCE_INSTALLATION_DIR))
    console.error(
      `${source} was not installed, because ${unit.path} belongs to another installation, such as a package. Using that one.`,
    );
  else if (readOrNull(() => accessSync('/usr/lib', constants.W_OK)) === null)
    console.error(`${source} was not installed, because /usr/lib is read-only.`);
  else return await host.withLaunchLock(async () => installFromSource(host.version));
  return false;
}

/** Adds `weave uninstall` to the installed programs, so that it outlives their source. */
function addUninstaller(root: string, programs: string): void {
  const script = 'dist/scripts/stop.js';
  cpSync(root + script, `${programs}/lib/${script}`);
  const branch = `[ "$1" != uninstall ] || exec "$lib/node" "$lib/${script}" "$@"\n`;
  const launcher = readFileSync(`${programs}/weave`, 'utf8');
  writePackageFile(
    programs,
    'weave',
    launcher.replace(/^(?=exec )/m, () => branch),
  );
}

/** Installs this program unless its version is installed, and replaces a running router. */
function installFromSource(version: string): boolean {
  const root = resolvePackageFile(import.meta.url, '.');
  const tree = `${SOURCE_INSTALLATION_DIR}/new`;
  const installed = readTextOrNull(`${PACKAGE_HOME}/lib/dist/version`)?.trim();
  // The tree remains after an interrupted installation.
  if (installed === version && !existsSync(tree)) return false;
  rmSync(tree, { recursive: true, force: true });
  const [programs, cache] = [tree + PACKAGE_HOME, `${tree}/downloads`];
  try {
    // Keep other users away from the copies until they belong to root.
    mkdirSync(tree, { recursive: true, mode: 0o700 });
    writePackageFile('/', LINK_FILES_PATH, readFileSync(`${root}deploy/package/link-files.sh`));
    assemblePrograms(root, programs, provideNode(cache), architecture);
    rmSync(cache, { recursive: true, force: true });
    addUninstaller(root, programs);
    if (isClone()) writePackageFile(tree, CLONE_MARKER, '');
    writeCodeCaches(`${programs}/lib/node`, `${programs}/lib/dist`);
    writeSystemFiles(root, tree, 'usr/share/zsh/vendor-completions');
    writePackageFile(tree, 'postinst', renderPostInstallScript(''));
    normalizeFileModes(tree);
  } catch (error) {
    // A partial copy would keep the disk full, and the running router could not save its state.
    for (const path of [programs, cache]) rmSync(path, { recursive: true, force: true });
    if (errorCode(error) !== 'ENOSPC') throw error;
    throw new CliCommandError(
      'Nothing was installed, because the disk is full. Free some space for /usr/lib, and repeat this command.',
    );
  }
  linkFiles('install');
  console.log(
    `Installed Weave Net ${version} in ${PACKAGE_HOME}, with the 'weave' command and weave.service, which starts the router at boot.`,
  );
  if (!isClone())
    console.log(
      `This copy stays after 'npm rm -g'. To remove it, run '${PACKAGE_HOME}/weave uninstall'.`,
    );
  return true;
}
