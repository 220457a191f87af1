/** Parses weave.yaml, so that the router and the CLI read the same values from it. */
import { createRequire } from 'node:module';
import type { Document } from 'yaml';

/** Loads the YAML library on demand, because that takes about 0.1 s and 9 MB of memory. */
export const loadYaml = () => createRequire(import.meta.url)('yaml') as typeof import('yaml');

/**
 * Parses the file, and lists any syntax errors in the result. Numbers stay text, because converting
 * them back would turn a name such as 007 into 7.
 */
export function parseConfigDocument(text: string): Document {
  const yaml = loadYaml();
  return yaml.parseDocument(text, { schema: 'failsafe', customTags: ['bool', 'null'] });
}

/**
 * Returns a setting as it would be written on the command line, with commas between the items of a
 * list. Returns null if the setting is missing, or is neither a scalar nor a list of scalars.
 */
export function readConfigValue(document: Document, name: string): string | null {
  const node = document.get(name, true);
  if (!loadYaml().isNode(node)) return null;
  const items: unknown[] = [node.toJSON()].flat();
  return items.some((item) => item instanceof Object) ? null : items.join(',');
}
