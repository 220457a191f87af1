/** Finds the modules that a test file loads, or that it runs as programs. */
import { existsSync, readFileSync } from 'node:fs';
import { dirname, join } from 'node:path';

/** Matches the comments and type imports, which name modules without loading them. */
const NOT_LOADED = /^\s*(\/\/|\/?\*).*|^(import|export) type\b[^;]*;/gm;
/** Matches a module's path in an import or any other string. */
const MODULE_PATH = /[\w./-]+\.(ts|mjs)\b/g;

interface Module {
  readonly named: readonly string[];
  readonly startsPrograms: boolean;
}

/** Reads each module at most once. All paths are absolute. */
export class ImportGraph {
  readonly #root: string;
  readonly #modules = new Map<string, Module>();

  constructor(root: string) {
    this.#root = root;
  }

  #read(path: string): Module {
    return this.#modules.getOrInsertComputed(path, () => {
      const code = existsSync(path) ? readFileSync(path, 'utf8').replace(NOT_LOADED, '') : '';
      const named = (code.match(MODULE_PATH) ?? []).flatMap(
        (name) =>
          [dirname(path), this.#root].map((base) => join(base, name)).find(existsSync) ?? [],
      );
      return { named, startsPrograms: code.includes("'node:child_process'") };
    });
  }

  /** Returns the given modules and all modules that they name, directly or indirectly. */
  closure(entries: readonly string[]): Set<string> {
    const found = new Set(entries);
    for (const path of found) for (const next of this.#read(path).named) found.add(next);
    return found;
  }

  startsPrograms(modules: ReadonlySet<string>): boolean {
    return modules.values().some((path) => this.#read(path).startsPrograms);
  }
}
