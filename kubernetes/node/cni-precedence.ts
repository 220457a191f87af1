/**
 * Which CNI configuration a container runtime uses: the first file by name that has plugins. One
 * that another network plugin left behind may come before ours, and pods would get its network
 * while ours looks ready. CRI-O skips files that are invalid; containerd stops there and has no
 * network at all. Source: CNI specification 1.1.0 section 1; containerd; CRI-O.
 */
import { z } from 'zod';
import { CONFLIST_FILE, PLUGIN_NAMES } from '../../api/cni-conflist.js';

const CONFIG_NAME = /\.(conf|conflist|json)$/;
/** Plugins that hand a pod on to those of other configurations, and so to ours. */
const DISPATCHERS = /^(multus|genie|danm)/;

const configSchema = z.looseObject({
  type: z.string().optional(),
  plugins: z.array(z.looseObject({ type: z.string() })).optional(),
});

export interface ConfigFile {
  readonly name: string;
  readonly text: string;
}

/** @returns the file that keeps pods from our network; null: there is none. */
export function overrulingConfig(files: readonly ConfigFile[]): string | null {
  for (const { name, text } of filesBefore(files)) {
    const type = firstPlugin(text);
    if (type === null) continue;
    // Others may also run our plugin, e.g. in a chain.
    const isOurs = DISPATCHERS.test(type) || PLUGIN_NAMES.some((plugin) => text.includes(plugin));
    return isOurs ? null : name;
  }
  return null;
}

/** @returns the first one that containerd refuses, with all that come after it; null: none. */
export const invalidConfig = (files: readonly ConfigFile[]): string | null =>
  filesBefore(files).find(({ text }) => firstPlugin(text) === null)?.name ?? null;

const filesBefore = (files: readonly ConfigFile[]): ConfigFile[] =>
  files
    .filter(({ name }) => CONFIG_NAME.test(name) && name < CONFLIST_FILE)
    .sort((a, b) => (a.name < b.name ? -1 : 1));

/** Whether pods get their networks from Multus, which also has others than the first. */
export const usesMultus = (files: readonly ConfigFile[]): boolean =>
  files.some(({ name, text }) => CONFIG_NAME.test(name) && /^multus/.test(firstPlugin(text) ?? ''));

/**
 * Cilium puts the configurations of others out of use, that of Multus among them, unless it is told
 * not to. Source: cilium daemon/cmd/cni/config.go.
 * @returns a sentence; null: it hasn't.
 */
export function multusFault(files: readonly ConfigFile[]): string | null {
  const wasMultus = ({ name, text }: ConfigFile): boolean =>
    name.endsWith('.cilium_bak') && /^multus/.test(firstPlugin(text) ?? '');
  if (usesMultus(files) || !files.some(wasMultus)) return null;
  return (
    'pods get no network from Multus, because Cilium has taken its configuration out of use: install ' +
    'Cilium with cni.exclusive=false'
  );
}

/** Whether a runtime would use another file if ours were not there. */
export const hasOtherConfig = (files: readonly ConfigFile[]): boolean =>
  files.some(
    ({ name, text }) =>
      CONFIG_NAME.test(name) && name !== CONFLIST_FILE && firstPlugin(text) !== null,
  );

/** @returns null if a runtime skips the file or refuses it. */
function firstPlugin(text: string): string | null {
  try {
    const { type, plugins } = configSchema.parse(JSON.parse(text));
    return plugins?.[0]?.type ?? type ?? null;
  } catch {
    return null;
  }
}
