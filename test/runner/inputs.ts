/**
 * Decides what the result of a test depends on, and reduces that to a fingerprint. test/README.md
 * states the rules under "The release check".
 */
import { execFileSync } from 'node:child_process';
import { hash } from 'node:crypto';
import { readFileSync, statSync } from 'node:fs';
import { join, matchesGlob, relative } from 'node:path';
import { ImportGraph } from './imports.ts';

const isPage = (path: string): boolean => path.endsWith('.md');
const isModule = (path: string): boolean => /\.(ts|mjs)$/.test(path);

/**
 * Reports whether a program that a test starts could use a file without the test naming it.
 * @param shipped The `files` of package.json, which include the demo's modules in `bench/`.
 */
function isForPrograms(path: string, shipped: readonly string[]): boolean {
  if (isPage(path) || /^test\/.*\.ts$|^bench\/results\//.test(path)) return false;
  return !/^bench\/.*\.ts$/.test(path) || shipped.some((pattern) => matchesGlob(path, pattern));
}

export interface Inputs {
  /** The files whose content counts, relative to the root. Some may not exist. */
  readonly files: readonly string[];
  /** The files of which only the existence counts. */
  readonly names: readonly string[];
}

/** The files of a clone, as they were when this object was created. */
export class Checkout {
  readonly #root: string;
  readonly #graph: ImportGraph;
  readonly #files = new Map<string, { readonly digest: string; readonly mtimeMs: number }>();
  readonly #forPrograms: readonly string[];

  constructor(root: string) {
    this.#root = root;
    this.#graph = new ImportGraph(root);
    const listed = this.#git('ls-files', '-z', '--cached', '--others', '--exclude-standard');
    for (const path of listed.split('\0').sort()) {
      const stats = statSync(join(root, path), { throwIfNoEntry: false });
      if (!stats?.isFile()) continue;
      const isExecutable = (stats.mode & 0o100) !== 0;
      const digest = `${hash('sha256', readFileSync(join(root, path)))} ${isExecutable}`;
      this.#files.set(path, { digest, mtimeMs: stats.mtimeMs });
    }
    const { files = [] } = JSON.parse(readFileSync(join(root, 'package.json'), 'utf8'));
    this.#forPrograms = [...this.#files.keys().filter((path) => isForPrograms(path, files))];
  }

  #git(...args: string[]): string {
    const options = ['--no-optional-locks', '-c', `safe.directory=${this.#root}`];
    return execFileSync('git', [...options, ...args], { cwd: this.#root, encoding: 'utf8' });
  }

  /** Names the clone's present content, such as "commit `1a2b3c4`". */
  describe(): string {
    const commit = `commit \`${this.#git('rev-parse', '--short', 'HEAD').trim()}\``;
    return this.#git('status', '--porcelain') === '' ? commit : `uncommitted changes to ${commit}`;
  }

  /**
   * @param modules The test files, relative to the root.
   * @param reads What their process has read; see `traceReads`.
   */
  findInputs(modules: readonly string[], reads: readonly string[]): Inputs {
    const all = [...this.#files.keys()];
    const files = new Set(['package.json', 'package-lock.json']);
    const names = new Set<string>();
    for (const read of reads) {
      const [, directory, stars] = /^(.*\/)(\*\*?)$/.exec(read) ?? [];
      if (directory === undefined) {
        files.add(read);
        continue;
      }
      const prefix = directory === './' ? '' : directory;
      for (const path of all.filter((it) => it.startsWith(prefix))) {
        const [entry, ...deeper] = path.slice(prefix.length).split('/');
        // A listed module may be imported by a computed name, but a page is always read as a file.
        if (stars === '*' && deeper.length > 0) names.add(prefix + entry);
        else (isPage(path) ? names : files).add(path);
      }
    }
    const entries = [...modules, ...files.values().filter(isModule)];
    const closure = this.#graph.closure(entries.map((path) => join(this.#root, path)));
    for (const path of closure) files.add(relative(this.#root, path));
    if (this.#graph.startsPrograms(closure)) for (const path of this.#forPrograms) files.add(path);
    return { files: [...files].sort(), names: [...names].sort() };
  }

  /** @param tools Describes the programs from outside the clone that the test uses. */
  fingerprint({ files, names }: Inputs, tools: string): string {
    const contents = files.map((path) => `${path} ${this.#files.get(path)?.digest}`);
    return hash('sha256', [tools, ...contents, ...names].join('\n'));
  }

  /** Returns one of the inputs that has been written to or deleted since, if there is one. */
  findChange({ files }: Inputs): string | undefined {
    return files.find((path) => {
      const known = this.#files.get(path);
      const stats = statSync(join(this.#root, path), { throwIfNoEntry: false });
      return known !== undefined && known.mtimeMs !== stats?.mtimeMs;
    });
  }
}
