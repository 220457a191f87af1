/**
 * Installs the CNI plugin for container runtimes of this host, as `weave setup` of the original does.
 * On Kubernetes nodes the pod of Weave Net installs a faster one.
 * Source: docs/reference/cli.md 4 "setup", 7.
 */
import { chmodSync, existsSync, mkdirSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { CONFLIST_FILE, conflist, OLD_CONFIG_FILE, PLUGIN_NAMES } from '../../api/cni-conflist.js';

/** dist/cni/plugin/weave-net.js */
const PLUGIN = fileURLToPath(new URL('../../cni/plugin/weave-net.js', import.meta.url));

/** Container runtimes run it with a PATH of their own. */
const SCRIPT = `#!/bin/sh
# Written by weave setup.
exec '${process.execPath}' '${PLUGIN}' "\${0##*/}"
`;

/** Where distributions have plugins that others maintain. */
const OTHER_FOLDERS = ['/usr/lib/cni', '/usr/libexec/cni'];

export interface CniFolders {
  readonly plugins: string;
  readonly configurations: string;
}

export const CNI_FOLDERS: CniFolders = {
  plugins: '/opt/cni/bin',
  configurations: '/etc/cni/net.d',
};

/** Idempotent; keeps a configuration that is there. @returns what the user should know. */
export function installCniPlugin(
  { plugins, configurations }: CniFolders,
  options: { readonly hairpin: boolean },
): readonly string[] {
  mkdirSync(plugins, { recursive: true });
  for (const name of PLUGIN_NAMES) replace(join(plugins, name), SCRIPT, 0o755);
  const installed = `The CNI plugin weave-net is in ${plugins}`;
  if (!existsSync(configurations)) {
    return [`${installed}. There is no ${configurations}, so no configuration was written.`];
  }
  rmSync(join(configurations, OLD_CONFIG_FILE), { force: true });
  const path = join(configurations, CONFLIST_FILE);
  if (!existsSync(path)) replace(path, conflist(options), 0o644);
  const notes = [`${installed}, its configuration is ${path}.`];
  if (![plugins, ...OTHER_FOLDERS].some((folder) => existsSync(join(folder, 'portmap')))) {
    notes.push(
      `Warning: the configuration also needs the plugin portmap, which is not in ${plugins}.`,
    );
  }
  return notes;
}

/** At once: a runtime may read it at any time. It reads no files with this ending. */
function replace(path: string, text: string, mode: number): void {
  const temporary = `${path}.new`;
  rmSync(temporary, { force: true });
  writeFileSync(temporary, text);
  chmodSync(temporary, mode);
  renameSync(temporary, path);
}
