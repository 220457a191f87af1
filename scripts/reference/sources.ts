/** Finds the product's source files, so that the reference needs no list of features. */
import { readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';

const NOT_PRODUCT = /^(\.|(node_modules|dist|dist-packages|test|bench|scripts)$)/;

export interface SourceFile {
  /** The path from the root of the repository. */
  readonly path: string;
  readonly text: string;
}

/** Returns the source files whose text matches `pattern`, sorted by path. */
export function findSources(root: string, pattern: RegExp): SourceFile[] {
  return readdirSync(root, { withFileTypes: true })
    .filter((entry) => entry.isDirectory() && !NOT_PRODUCT.test(entry.name))
    .flatMap(({ name }) =>
      readdirSync(join(root, name), { recursive: true, encoding: 'utf8' }).map((path) =>
        join(name, path),
      ),
    )
    .filter((path) => path.endsWith('.ts'))
    .sort()
    .map((path) => ({ path, text: readFileSync(join(root, path), 'utf8') }))
    .filter(({ text }) => text.search(pattern) >= 0);
}

/** Imports a source file, and returns the exports whose names match `pattern`. */
export async function importMatching<T>(root: string, path: string, pattern: RegExp): Promise<T[]> {
  const url = pathToFileURL(join(root, path));
  const exports: Record<string, T> = await import(url.href);
  return Object.entries(exports).flatMap(([name, value]) => (pattern.test(name) ? [value] : []));
}

/** Throws unless `descriptionFile` describes exactly the items that the code has. */
export function assertAllDescribed(
  inCode: readonly string[],
  described: readonly string[],
  descriptionFile: string,
): void {
  const errors = [
    ...inCode.filter((item) => !described.includes(item)).map((item) => `add "${item}"`),
    ...described.filter((item) => !inCode.includes(item)).map((item) => `delete "${item}"`),
  ];
  if (errors.length > 0)
    throw new Error(`${descriptionFile} does not match the code: ${errors.join(', ')}`);
}
