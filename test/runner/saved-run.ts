/** Saves a gate's results after each file, so that `npm run verify` can continue on the same code. */
import { existsSync, mkdirSync, readFileSync, renameSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { type Attempt, findUnexpectedSkip, hasFailed } from './attempts.ts';
import { renderReport } from './report.ts';

/** The version names the commit and any changes to it; see "Versions of builds" in releasing.md. */
const readBuildVersion = (root: string): string =>
  readFileSync(join(root, 'dist/version'), 'utf8').trim();

function describeCode(version: string): string {
  const [, kind, hash] = /\.([gm])([0-9a-f]+)$/.exec(version) ?? [];
  return kind === 'm' ? `uncommitted changes (${version})` : `commit \`${hash ?? `v${version}`}\``;
}

export class SavedRun {
  readonly #reportPath: string;
  readonly #attemptsPath: string;
  readonly #root: string;
  readonly #version: string;
  readonly #fileCount: number;

  /** @param fileCount The number of files in a complete run. */
  constructor(root: string, fileCount: number) {
    this.#root = root;
    this.#fileCount = fileCount;
    this.#version = readBuildVersion(root);
    const directory = join(root, '.tmp/verify', this.#version);
    this.#reportPath = join(directory, 'report.md');
    this.#attemptsPath = join(directory, 'attempts.json');
  }

  /**
   * Returns the earlier attempts, except for files that only lacked a tool. Failures are kept,
   * because starting again would otherwise be a retry without limits.
   */
  load(): Attempt[] {
    if (!existsSync(this.#attemptsPath)) return [];
    const attempts = JSON.parse(readFileSync(this.#attemptsPath, 'utf8')) as Attempt[];
    return attempts.filter((attempt) => hasFailed(attempt) || !findUnexpectedSkip(attempt));
  }

  /** Returns the report's verdict on the whole release check, and its path. */
  describeReport(): string {
    const [verdict] = readFileSync(this.#reportPath, 'utf8').split('\n');
    return `${verdict}\nThe report is in ${this.#reportPath}.`;
  }

  /** @throws {Error} If other code has been built since the run began. */
  save(attempts: readonly Attempt[]): void {
    if (readBuildVersion(this.#root) !== this.#version) {
      throw new Error('other code was built during the run; give the run a worktree of its own');
    }
    mkdirSync(dirname(this.#reportPath), { recursive: true });
    writeFileSync(`${this.#attemptsPath}.new`, JSON.stringify(attempts));
    renameSync(`${this.#attemptsPath}.new`, this.#attemptsPath);
    const report = renderReport(describeCode(this.#version), this.#fileCount, attempts);
    writeFileSync(this.#reportPath, report);
  }
}
