/** Lists the user documentation, which the packages install. */
import { readdirSync } from 'node:fs';
import { join } from 'node:path';

export function listDocumentPaths(root: string): string[] {
  const names = readdirSync(join(root, 'docs'), { encoding: 'utf8' });
  return names.filter((name) => name.endsWith('.md')).map((name) => join(root, 'docs', name));
}
