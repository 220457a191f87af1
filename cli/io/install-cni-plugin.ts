/**
 * Installs the CNI plugin for this host's container runtimes, as `weave setup` does in Weave Net 2.
 * On Kubernetes nodes, the Weave Net pod installs a faster plugin instead.
 * Source: spec/weave-net-2/cli.md 4 "setup", 7.
 */

import { existsSync, mkdirSync, readFileSync, rmSync, statSync } from 'node:fs';
import { join } from 'node:path';
import {
  type ConflistSettings,
  findConflistProblems,
  updateConflist,
} from '../../lib/api/cni-conflist-update.ts';
import {
  CNI_PLUGIN_NAMES,
  CONFLIST_FILE,
  LEGACY_CNI_CONFIG_FILE,
} from '../../lib/api/host-resource-names.ts';
import { resolvePackageFile } from '../../lib/core/io/package-file.ts';
import { replaceFileSync } from '../../lib/core/io/replace-file.ts';
import { sh } from '../../lib/core/shell.ts';
import type { CniInstallResult } from '../host-actions.ts';

/** Path of the compiled plugin, dist/workloads/cni/plugin/weave-net.cjs. */
const PLUGIN = resolvePackageFile(import.meta.url, 'dist/workloads/cni/plugin/weave-net.cjs');

/**
 * The shell script that is installed as the CNI plugin and starts Node.js. It uses absolute paths,
 * because container runtimes run plugins with their own PATH.
 */
const SCRIPT = sh`#!/bin/sh
# Written by weave setup.
exec ${process.execPath} ${PLUGIN} "\${0##*/}"
`;

/** Directories in which distributions install the CNI reference plugins. */
const DISTRO_PLUGIN_DIRS = ['/usr/lib/cni', '/usr/libexec/cni'];

export interface CniInstallDirectories {
  readonly binDir: string;
  readonly confDir: string;
}

export const CNI_INSTALL_DIRECTORIES: CniInstallDirectories = {
  binDir: '/opt/cni/bin',
  confDir: '/etc/cni/net.d',
};

/**
 * Installs the CNI plugin, and writes its network configuration (.conflist) unless that file has
 * been edited. Returns whether any file changed, and messages for the user.
 */
export function installCniPlugin(
  { binDir, confDir }: CniInstallDirectories,
  settings: ConflistSettings,
): CniInstallResult {
  mkdirSync(binDir, { recursive: true });
  const outdated = CNI_PLUGIN_NAMES.map((name) => join(binDir, name)).filter(
    (path) => !isCurrentScript(path),
  );
  for (const path of outdated) replaceFileSync(path, SCRIPT, 0o755);
  const installed = `Installed the weave-net CNI plugin in ${binDir}`;
  if (!existsSync(confDir)) {
    const note = `${installed}. ${confDir} does not exist, so no configuration was written.`;
    return { changed: outdated.length > 0, notes: [note] };
  }
  const legacyPath = join(confDir, LEGACY_CNI_CONFIG_FILE);
  const hadLegacyFile = existsSync(legacyPath);
  rmSync(legacyPath, { force: true });
  const path = join(confDir, CONFLIST_FILE);
  const existing = existsSync(path) ? readFileSync(path, 'utf8') : null;
  const text = updateConflist(existing, settings);
  if (text !== existing) replaceFileSync(path, text, 0o644);
  const notes = [`${installed}; its configuration is ${path}.`];
  const problems = findConflistProblems(text, settings);
  if (problems !== null) {
    notes.push(`Warning: ${problems}. Correct the file, or delete it and run "weave setup" again.`);
  }
  if (![binDir, ...DISTRO_PLUGIN_DIRS].some((dir) => existsSync(join(dir, 'portmap')))) {
    notes.push(
      `Warning: the configuration also requires the portmap plugin, which is missing from ${binDir}.`,
    );
  }
  return { changed: outdated.length > 0 || hadLegacyFile || text !== existing, notes };
}

function isCurrentScript(path: string): boolean {
  const stats = statSync(path, { throwIfNoEntry: false });
  if (stats?.size !== Buffer.byteLength(SCRIPT) || (stats.mode & 0o777) !== 0o755) return false;
  return readFileSync(path, 'utf8') === SCRIPT;
}
