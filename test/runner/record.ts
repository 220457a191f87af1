/**
 * Keeps the record of `npm run verify`: the last result of each test file, with a hash of the files
 * that it depends on. A result counts only while that hash is unchanged.
 */

import { execFileSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import { existsSync, readFileSync, renameSync, statSync, writeFileSync } from 'node:fs';
import { machine, release } from 'node:os';
import { join, relative } from 'node:path';
import { ImportGraph } from './imports.js';
import { UsageError } from './run-options.js';
import type { FileResult } from './test-file.js';

/** The path of the record in the project. It has one `RecordEntry` per line. */
export const RECORD_PATH = 'test/verification.jsonl';
/** The path of the page that is generated from the record. */
export const PAGE_PATH = 'docs/verification.md';

export interface RecordEntry {
  readonly name: string;
  readonly hash: string;
  /** The version of the build that ran the file, which names its commit. */
  readonly version: string;
  /** The kernel, CPU architecture and Node version on which the file ran. */
  readonly machine: string;
  readonly passed: number;
  readonly failed: readonly string[];
  readonly skipped: readonly string[];
  /** The flaky tests that failed on the first attempt. */
  readonly retried: readonly string[];
  /** The facts that the test passed to `reportEvidence`. */
  readonly evidence: readonly string[];
  /** The files and directories that the test read, beyond its static dependencies. */
  readonly reads: readonly string[];
}

/** Matches code that can reach files other than through its imports. */
const USES_FILES = /['"]node:(fs|fs\/promises|child_process|worker_threads|module)['"]|\bimport\(/;
/** Matches a string that ends with the file name of a module, such as an agent that is started. */
const MODULE_NAME = /(?<!from )['"`][^'"`\n]*?([\w.-]+)\.js['"`]/g;
const BUILD_SETTINGS = ['package.json', 'package-lock.json', 'tsconfig.json'];
/** Files that are added after the tests have run, and must not void their results. */
const UNTESTED = [PAGE_PATH, 'deploy/release-key.asc'];
const IMAGE_DIGEST = /(?<=^FROM \S+)@sha256:\w+/gm;

const isTestCode = (file: string): boolean => /^(test|bench)\/.*\.ts$/.test(file);
const isIn = (file: string, path: string): boolean =>
  path === '.' || file === path || file.startsWith(`${path}/`);
/** Converts a path in the build output to the path of its source. */
const toSource = (path: string): string =>
  /^dist\//.test(path) ? path.slice('dist/'.length).replace(/\.js$/, '.ts') : path;

export class VerificationRecord {
  readonly #root: string;
  readonly #graph = new ImportGraph();
  /** The content hash and modification time of every project file when the run began. */
  readonly #files = new Map<string, { readonly hash: string; readonly changedMs: number }>();
  readonly #entries = new Map<string, RecordEntry>();
  readonly #modulesByName = new Map<string, string[]>();

  /** @param root A built git checkout. */
  constructor(root: string) {
    this.#root = root;
    const list = (...args: string[]): string[] =>
      execFileSync('git', ['ls-files', '-z', ...args], { cwd: root, encoding: 'utf8' }).split('\0');
    // Other untracked files, such as logs, are not part of the build.
    const listed = [...list(), ...list('--others', '--exclude-standard', '*.ts', '*.tsx', '*.mjs')];
    for (const file of listed.sort()) {
      const stat = statSync(join(root, file), { throwIfNoEntry: false });
      if (!stat?.isFile() || file.startsWith(RECORD_PATH) || UNTESTED.includes(file)) continue;
      // No test pulls a base image, so pinning one changes no result.
      const content = readFileSync(join(root, file), 'latin1').replace(IMAGE_DIGEST, '');
      const hash = createHash('sha256')
        .update(`${stat.mode & 0o100} `)
        .update(content, 'latin1');
      this.#files.set(file, { hash: hash.digest('hex'), changedMs: stat.mtimeMs });
      const compiled = join(root, 'dist', file.replace(/\.ts$/, '.js'));
      if (!isTestCode(file) || !existsSync(compiled)) continue;
      const name = file.slice(file.lastIndexOf('/') + 1, -'.ts'.length);
      this.#modulesByName.set(name, [...(this.#modulesByName.get(name) ?? []), compiled]);
    }
    const path = join(root, RECORD_PATH);
    const lines = existsSync(path) ? readFileSync(path, 'utf8').split('\n') : [];
    for (const line of lines.filter((line) => line !== '')) {
      if (!line.startsWith('{'))
        throw new UsageError(`${RECORD_PATH} has the invalid line "${line}"`);
      const entry = JSON.parse(line) as RecordEntry;
      this.#entries.set(entry.name, entry);
    }
  }

  /** Returns the result of a test file, such as `unit/core/text`, unless it is out of date. */
  find(name: string): RecordEntry | null {
    const entry = this.#entries.get(name);
    if (entry === undefined) return null;
    return entry.hash === this.#hash(this.#dependencies(name, entry.reads)) ? entry : null;
  }

  /** Returns the latest result of a test file, even if it is out of date. */
  findLatest(name: string): RecordEntry | null {
    return this.#entries.get(name) ?? null;
  }

  /** Saves a result and returns null, or returns a dependency that has changed during the run. */
  save(
    name: string,
    { passed, failed, skipped, retried, evidence, reads: allReads }: FileResult,
  ): string | null {
    const known = new Set(this.#dependencies(name, []));
    const unknown = [...this.#files.keys()].filter((file) => !known.has(file));
    const paths = [...new Set(allReads.map(toSource))].sort();
    const reads = paths
      .filter((path) => !paths.some((other) => other !== path && isIn(path, other)))
      .filter((path) => unknown.some((file) => isIn(file, path)));
    const dependencies = this.#dependencies(name, reads);
    const hasChanged = (file: string): boolean =>
      statSync(join(this.#root, file), { throwIfNoEntry: false })?.mtimeMs !==
      this.#files.get(file)?.changedMs;
    const changed = dependencies.find(hasChanged);
    if (changed !== undefined) return changed;
    const hash = this.#hash(dependencies);
    const version = readFileSync(join(this.#root, 'dist/version'), 'utf8').trim();
    this.#entries.set(name, {
      name,
      hash,
      version,
      machine: `Linux ${/^[\d.]+/.exec(release())}, ${machine()}, Node.js ${process.versions.node}`,
      passed,
      failed,
      skipped,
      retried,
      evidence,
      reads,
    });
    const lines = [...this.#entries.keys()]
      .filter((other) => this.#files.has(`test/${other}.test.ts`))
      .sort()
      .map((other) => `${JSON.stringify(this.#entries.get(other))}\n`);
    const path = join(this.#root, RECORD_PATH);
    writeFileSync(`${path}.new`, lines.join(''));
    renameSync(`${path}.new`, path);
    return null;
  }

  /**
   * Lists the files that can affect a test's result: the modules that it imports, the test programs
   * that those name, and the paths that it read. If any of those modules can open files or start
   * programs, the list also has everything else except documents and the code of other tests.
   */
  #dependencies(name: string, reads: readonly string[]): string[] {
    const entry = join(this.#root, 'dist/test', `${name}.test.js`);
    // A test that lists a directory of test code may go on to import what it finds.
    const listed = reads.flatMap((path) =>
      [...this.#modulesByName.values()]
        .flat()
        .filter((module) => isIn(toSource(relative(this.#root, module)), path)),
    );
    const modules = this.#graph.closure([entry, ...listed], (path) => this.#namedModules(path));
    const sources = new Set(modules.map((path) => toSource(relative(this.#root, path))));
    const usesFiles = modules.some((path) => USES_FILES.test(this.#graph.module(path).code));
    const mayBeUsed = (file: string): boolean =>
      usesFiles && !isTestCode(file) && !/\.md$|^bench\/results\/|^\.(ci|github)\//.test(file);
    return [...this.#files.keys()].filter(
      (file) =>
        sources.has(file) ||
        BUILD_SETTINGS.includes(file) ||
        mayBeUsed(file) ||
        reads.some((path) => isIn(file, path)),
    );
  }

  /** Returns the test and benchmark modules whose file name occurs in a string of a test module. */
  #namedModules(path: string): string[] {
    if (!isTestCode(toSource(relative(this.#root, path)))) return [];
    const names = [...this.#graph.module(path).code.matchAll(MODULE_NAME)];
    return names.flatMap(([, name = '']) => this.#modulesByName.get(name) ?? []);
  }

  #hash(files: readonly string[]): string {
    const lines = files.map((file) => `${file} ${this.#files.get(file)?.hash}\n`);
    return createHash('sha256').update(lines.join('')).digest('hex').slice(0, 32);
  }
}
