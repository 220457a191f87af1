/**
 * Works out which CNI configuration the container runtime will use. Runtimes choose the first valid
 * file in name order. A file left behind by another network plugin may sort before ours, in which
 * case pods would silently join the wrong network. CRI-O skips invalid files, whereas containerd
 * stops at the first one and then has no network.
 * Source: CNI specification 1.1.0 section 1; containerd; CRI-O.
 */

import * as z from 'zod';
import { CNI_PLUGIN_NAMES, CONFLIST_FILE } from '../../../lib/api/host-resource-names.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { parseJsonOrNull } from '../../../lib/core/untrusted-text.ts';
import { CNI_NOT_IN_USE } from '../problems.ts';

const CONFIG_NAME = /\.(conf|conflist|json)$/;
/** Matches CNI meta-plugins, which delegate to other CNI configurations such as Weave Net's. */
const META_PLUGINS = /^(multus|genie|danm)/;

const configSchema = z.looseObject({
  type: z.string().optional(),
  plugins: z.array(z.looseObject({ type: z.string() })).optional(),
});

export interface CniConfigFile {
  readonly name: string;
  readonly text: string;
}

/**
 * Checks whether the container runtime would use another network plugin's CNI configuration file
 * instead of Weave Net's. Returns the name of that file, or null if Weave Net would be used.
 */
export function findOverridingCniConfig(files: readonly CniConfigFile[]): string | null {
  for (const { name, text } of filesBefore(files)) {
    const type = firstPlugin(text);
    if (type === null) continue;
    // Another CNI configuration is harmless if it invokes the Weave Net plugin, for example as part
    // of a plugin chain.
    const invokesWeave =
      META_PLUGINS.test(type) || CNI_PLUGIN_NAMES.some((plugin) => text.includes(plugin));
    return invokesWeave ? null : name;
  }
  return null;
}

/**
 * Looks for an invalid CNI configuration file that would prevent containerd from loading Weave
 * Net's file. containerd reads the files in name order and stops at the first invalid one. Returns
 * the invalid file's name, or null if there is none.
 */
export const findInvalidCniConfig = (files: readonly CniConfigFile[]): string | null =>
  filesBefore(files).find(({ text }) => firstPlugin(text) === null)?.name ?? null;

const filesBefore = (files: readonly CniConfigFile[]): CniConfigFile[] =>
  files
    .filter(({ name }) => CONFIG_NAME.test(name) && name < CONFLIST_FILE)
    .sort((a, b) => (a.name < b.name ? -1 : 1));

/** Reports whether any CNI configuration uses Multus, which can give pods additional networks. */
export const usesMultus = (files: readonly CniConfigFile[]): boolean =>
  files.some(({ name, text }) => CONFIG_NAME.test(name) && /^multus/.test(firstPlugin(text) ?? ''));

/**
 * Returns a warning if Cilium has disabled the Multus configuration, or null otherwise. By default,
 * Cilium renames all other CNI configuration files.
 * Source: cilium daemon/cmd/cni/config.go.
 */
export function getMultusDisabledWarning(files: readonly CniConfigFile[]): Problem | null {
  const wasMultus = ({ name, text }: CniConfigFile): boolean =>
    name.endsWith('.cilium_bak') && /^multus/.test(firstPlugin(text) ?? '');
  if (usesMultus(files) || !files.some(wasMultus)) return null;
  return CNI_NOT_IN_USE.create(
    'pods',
    'Multus cannot attach pods because Cilium has disabled its CNI configuration',
    'install Cilium with cni.exclusive=false',
  );
}

/**
 * Reports whether the container runtime would fall back to another CNI configuration if Weave Net's
 * were removed.
 */
export const hasOtherCniConfig = (files: readonly CniConfigFile[]): boolean =>
  files.some(
    ({ name, text }) =>
      CONFIG_NAME.test(name) && name !== CONFLIST_FILE && firstPlugin(text) !== null,
  );

/**
 * Returns the type of the first plugin in a CNI configuration, or null if the configuration is
 * invalid.
 */
function firstPlugin(text: string): string | null {
  const config = configSchema.safeParse(parseJsonOrNull(text)).data;
  return config?.plugins?.[0]?.type ?? config?.type ?? null;
}
