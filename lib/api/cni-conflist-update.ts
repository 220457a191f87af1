/**
 * Generates Weave Net's CNI configuration file, and decides whether an existing file may be
 * replaced. A generated file contains a checksum of its own contents. While the checksum matches,
 * the file is kept up to date. An edited file is never changed, but is checked for settings that
 * would silently have no effect.
 * Source: CNI specification 1.0.0 section 1; CNI conventions; spec/weave-net-2/kubernetes.md 2.
 */
import { hash } from 'node:crypto';
import { isDeepStrictEqual } from 'node:util';
import * as z from 'zod';
import { parseOrNull } from '../core/untrusted-text.ts';
import { CONFLIST_FILE } from './host-resource-names.ts';

export interface ConflistSettings {
  /** Whether hairpin mode is enabled, which lets a pod reach itself through a Service. */
  readonly hairpin: boolean;
}

/**
 * The newest CNI version that portmap supports on Ubuntu 22.04 and Debian 11. With a newer version,
 * every pod would fail to start.
 */
const CNI_VERSION = '0.4.0';
/**
 * The CNI version in the configuration file that Weave Net 2 writes. When such a file is updated,
 * its CNI version is left unchanged, so that Weave Net 2 can still use the file after a rollback.
 */
const LEGACY_CNI_VERSION = '0.3.0';
const CHECKSUM_FIELD = '_checksum';
const PORTMAP = { type: 'portmap', capabilities: { portMappings: true }, snat: true };
/**
 * Maps each CNI capability to a description of the pod settings that depend on it. The container
 * runtime passes these settings to a plugin only if the plugin declares the capability.
 */
const CAPABILITIES = {
  bandwidth: 'the bandwidth annotations of pods',
  portMappings: 'the host ports of pods',
};

const conflistSchema = z.object({
  plugins: z.array(
    z.object({
      type: z.string(),
      hairpinMode: z.boolean().default(true),
      capabilities: z.record(z.string(), z.boolean()).default({}),
    }),
  ),
});

const checksumOf = (list: object): string => hash('sha256', JSON.stringify(list));

const weavePlugin = ({ hairpin }: ConflistSettings) => ({
  name: 'weave',
  type: 'weave-net',
  hairpinMode: hairpin,
});

export function buildConflist(settings: ConflistSettings, cniVersion = CNI_VERSION): string {
  const plugins = [{ ...weavePlugin(settings), capabilities: { bandwidth: true } }, PORTMAP];
  const list = { cniVersion, name: 'weave', plugins };
  return `${JSON.stringify({ ...list, [CHECKSUM_FIELD]: checksumOf(list) }, null, 2)}\n`;
}

/**
 * Returns the text that the CNI configuration file should have. An edited file is returned
 * unchanged.
 * @param existing The current text of the file, or null if there is no file.
 */
export function updateConflist(existing: string | null, settings: ConflistSettings): string {
  // A power failure can leave an empty file behind.
  if (existing === null || existing.trim() === '') return buildConflist(settings);
  const { [CHECKSUM_FIELD]: checksum, ...list } = parseObject(existing);
  const cniVersion = list['cniVersion'] === LEGACY_CNI_VERSION ? LEGACY_CNI_VERSION : CNI_VERSION;
  // Weave Net 2 wrote no checksum, so its file is recognised by its contents.
  const original = { cniVersion, name: 'weave', plugins: [weavePlugin(settings), PORTMAP] };
  const isUnedited = checksum === checksumOf(list) || isDeepStrictEqual(list, original);
  return isUnedited ? buildConflist(settings, cniVersion) : existing;
}

/**
 * Returns a warning that lists the settings that have no effect with this CNI configuration, or
 * null if there are none. A capability that is explicitly set to false is not reported.
 */
export function findConflistProblems(text: string, { hairpin }: ConflistSettings): string | null {
  const plugins = conflistSchema.safeParse(parseObject(text)).data?.plugins ?? [];
  const weave = plugins.find(({ type }) => type === 'weave-net');
  const problems: string[] = [];
  if (weave === undefined)
    problems.push('the file is invalid or does not list the weave-net plugin');
  else {
    if (weave.hairpinMode !== hairpin) {
      problems.push(`HAIRPIN_MODE=${hairpin} is ignored, because "hairpinMode" is ${!hairpin}`);
    }
    for (const [name, feature] of Object.entries(CAPABILITIES)) {
      const values = plugins.flatMap(({ capabilities }) => capabilities[name] ?? []);
      if (values.length === 0) {
        problems.push(`${feature} are ignored, because no plugin has the "${name}" capability`);
      } else if (values.filter(Boolean).length > 1) {
        problems.push(`${feature} fail, because several plugins have the "${name}" capability`);
      }
    }
  }
  if (problems.length === 0) return null;
  return `${CONFLIST_FILE} has been edited, so Weave Net does not update it: ${problems.join('; ')}`;
}

/** Parses a JSON object. Returns an empty object if the text is anything else. */
function parseObject(text: string): Record<string, unknown> {
  return { ...parseOrNull(JSON.parse, text) };
}
