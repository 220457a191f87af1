/** Keeps the result of each job of a gate, for as long as none of its inputs changes. */
import {
  globSync,
  mkdirSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { join } from 'node:path';
import { type Attempt, findUnexpectedSkip, hasFailed } from './attempts.ts';
import type { Checkout, Inputs } from './inputs.ts';
import { relativeTestPath } from './test-names.ts';

/** The age at which a result for other content is deleted. */
const KEEP_MS = 14 * 24 * 3_600_000;

/** The first attempt of a job, and its retry if it had one. */
export type JobResult = readonly [Attempt, ...Attempt[]];

/** A directory of results, each in a file that is named after the fingerprint of its inputs. */
export class SavedResults {
  readonly #directory: string;
  readonly #checkout: Checkout;
  readonly #describeTools: (files: readonly string[]) => string;
  /** The file that holds each job's result, by the job's name. */
  readonly #paths = new Map<string, string>();

  constructor(
    directory: string,
    checkout: Checkout,
    describeTools: (files: readonly string[]) => string,
  ) {
    this.#directory = directory;
    this.#checkout = checkout;
    this.#describeTools = describeTools;
    mkdirSync(directory, { recursive: true });
  }

  #findInputs(result: JobResult): Inputs {
    const reads = new Set(result.flatMap((attempt) => attempt.reads));
    return this.#checkout.findInputs(result[0].job.files.map(relativeTestPath), [...reads]);
  }

  #pathOf([{ job }]: JobResult, inputs: Inputs): string {
    const tools = `${job.files} ${this.#describeTools(job.files)}`;
    return join(this.#directory, `${this.#checkout.fingerprint(inputs, tools)}.json`);
  }

  /**
   * Returns the attempts that are valid for the checkout, except for files that only lacked a tool.
   * Failures are kept, because starting again would otherwise be a retry without limits.
   * @param files All files of the gate.
   */
  load(files: readonly string[]): Attempt[] {
    const open = new Set(files);
    const valid = globSync('*.json', { cwd: this.#directory }).flatMap((name) => {
      const path = join(this.#directory, name);
      const result: JobResult = JSON.parse(readFileSync(path, 'utf8'));
      const exists = result[0].job.files.every((file) => open.has(file));
      if (exists && path === this.#pathOf(result, this.#findInputs(result)))
        return { path, result };
      if (statSync(path).mtimeMs < Date.now() - KEEP_MS) rmSync(path);
      return [];
    });
    // Two results can cover the same file if it has shared a process with different ones.
    valid.sort((a, b) => Number(hasFailed(b.result[0])) - Number(hasFailed(a.result[0])));
    return valid.flatMap(({ path, result }) => {
      const [first] = result;
      const lackedTool = !hasFailed(first) && findUnexpectedSkip(first) !== undefined;
      if (lackedTool || !first.job.files.every((file) => open.has(file))) return [];
      for (const file of first.job.files) open.delete(file);
      this.#paths.set(first.job.name, path);
      return result;
    });
  }

  /**
   * Saves the attempts of one job, in place of what was saved for it earlier in this run.
   * @throws {Error} If one of its inputs has changed since the run began.
   */
  save(result: JobResult): void {
    const inputs = this.#findInputs(result);
    const changed = this.#checkout.findChange(inputs);
    if (changed !== undefined)
      throw new Error(`${changed} changed during the run; give the run a worktree of its own`);
    const path = this.#pathOf(result, inputs);
    writeFileSync(`${path}.new`, JSON.stringify(result));
    renameSync(`${path}.new`, path);
    const earlier = this.#paths.get(result[0].job.name);
    if (earlier !== undefined && earlier !== path) rmSync(earlier, { force: true });
    this.#paths.set(result[0].job.name, path);
  }

  /** Returns the file to delete in order to discard a job's result. */
  findPath(jobName: string): string | undefined {
    return this.#paths.get(jobName);
  }
}
