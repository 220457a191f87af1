/** Finds the modules that a test file loads, from the compiled code, which has no type imports. */
import { existsSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';

const IMPORT =
  /^(?:import|export)\b(?:[^'";]*\bfrom)? ?['"]([^'"]+)['"]|\bimport\(['"]([^'"]+)['"]/gm;

export interface CompiledModule {
  readonly code: string;
  /** The project's modules that it imports, as absolute paths. */
  readonly imports: readonly string[];
}

/** Reads each compiled module at most once. */
export class ImportGraph {
  readonly #modules = new Map<string, CompiledModule>();

  module(path: string): CompiledModule {
    const known = this.#modules.get(path);
    if (known !== undefined) return known;
    const code = readFileSync(path, 'utf8');
    const imports = [...code.matchAll(IMPORT)]
      .map(([, fixed, dynamic]) => fixed ?? dynamic ?? '')
      .filter((specifier) => specifier.startsWith('.'))
      .map((specifier) => join(dirname(path), specifier))
      // Scripts inside string literals have imports too.
      .filter((imported) => existsSync(imported));
    this.#modules.set(path, { code, imports });
    return { code, imports };
  }

  /**
   * Returns the given modules and all modules that they import, directly or indirectly.
   * @param alsoLoads Returns further modules that a module loads.
   */
  closure(
    entries: readonly string[],
    alsoLoads: (path: string) => readonly string[] = () => [],
  ): string[] {
    const found = new Set(entries);
    for (const path of found) {
      for (const next of [...this.module(path).imports, ...alsoLoads(path)]) found.add(next);
    }
    return [...found];
  }
}
