/** Parses weave.yaml, so that the router and the CLI read the same values from it. */

import { createRequire } from 'node:module';
import type { Document, SchemaOptions } from 'yaml';
import { MAX_NESTING_DEPTH } from '../../core/limits.ts';

/** Loads the YAML library on demand, because that takes about 0.1 s and 9 MB of memory. */
export const loadYaml = () => createRequire(import.meta.url)('yaml') as typeof import('yaml');

/**
 * Parses the file, and lists any syntax errors in the result. Numbers stay text, because converting
 * them back would turn a name such as 007 into 7.
 */
export function parseConfigDocument(fileText: string): Document {
  const yaml = loadYaml();
  // A lone CR is a line break too (YAML 1.2.2, 5.4), but the library reads it as part of the line.
  const text = fileText.replace(/\r\n?/g, '\n');
  // The library's check for repeated keys takes quadratic time; see `parseConfigFileSettings`.
  const options = { schema: 'failsafe', customTags: ['bool', 'null'], uniqueKeys: false };
  const isTooDeep = isNestedTooDeeply(text);
  const document = yaml.parseDocument(isTooDeep ? '' : text, options as SchemaOptions);
  const message = `the file has more than ${MAX_NESTING_DEPTH} levels of nesting`;
  if (isTooDeep) document.errors.push(new yaml.YAMLParseError([0, 0], 'IMPOSSIBLE', message));
  return document;
}

/** Measures the depth with the library's parser, before its recursive composer can overflow. */
function isNestedTooDeeply(text: string): boolean {
  const { Lexer, Parser } = loadYaml();
  const parser = new Parser();
  for (const token of new Lexer().lex(text)) {
    Array.from(parser.next(token));
    // The stack also holds the document and the current scalar.
    if (parser.stack.length > MAX_NESTING_DEPTH + 2) return true;
  }
  return false;
}

/** Returns the setting with this name, as `formatConfigValue` does, or null if it is missing. */
export const readConfigValue = (document: Document, name: string): string | null =>
  formatConfigValue(document.get(name, true));

/**
 * Returns a value as it would be written on the command line, with commas between the items of a
 * list. Returns null if it is neither a scalar nor a list of scalars.
 */
export function formatConfigValue(node: unknown): string | null {
  if (!loadYaml().isNode(node)) return null;
  const items: unknown[] = [node.toJSON()].flat();
  return items.some((item) => item instanceof Object) ? null : items.join(',');
}
