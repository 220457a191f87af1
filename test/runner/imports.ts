/** Finds the modules that a test file loads, from the compiled code, which has no type imports. */
import { existsSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';

const IMPORT =
  /^(?:import|export)\b(?:[^'";]*\bfrom)? ?['"]([^'"]+)['"]|\bimport\(['"]([^'"]+)['"]/gm;

/** Reads each compiled module at most once. */
export class ImportGraph {
  readonly #imports = new Map<string, readonly string[]>();

  /** Returns the project's modules that a module imports, as absolute paths. */
  #importsOf(path: string): readonly string[] {
    const known = this.#imports.get(path);
    if (known !== undefined) return known;
    const code = readFileSync(path, 'utf8');
    const imports = [...code.matchAll(IMPORT)]
      .map(([, fixed, dynamic]) => fixed ?? dynamic ?? '')
      .filter((specifier) => specifier.startsWith('.'))
      .map((specifier) => join(dirname(path), specifier))
      // Scripts inside string literals have imports too.
      .filter((imported) => existsSync(imported));
    this.#imports.set(path, imports);
    return imports;
  }

  /** Returns the given modules and all modules that they import, directly or indirectly. */
  closure(entries: readonly string[]): string[] {
    const found = new Set(entries);
    for (const path of found) {
      for (const next of this.#importsOf(path)) found.add(next);
    }
    return [...found];
  }
}
