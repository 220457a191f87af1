/** Shows the progress of a run: one redrawn line on a terminal, or periodic lines in a log. */
import type { FileResult } from './test-file.js';

const TERMINAL_INTERVAL_MS = 250;
const LOG_INTERVAL_MS = 15_000;
const CLEAR_LINE = '\r\x1b[K';

export class Progress {
  readonly #totalFiles: number;
  readonly #startedMs = performance.now();
  readonly #running = new Set<string>();
  readonly #isTerminal = process.stdout.isTTY === true;
  readonly #timer: NodeJS.Timeout;
  #files = 0;
  #passed = 0;
  #failed = 0;

  constructor(totalFiles: number) {
    this.#totalFiles = totalFiles;
    const intervalMs = this.#isTerminal ? TERMINAL_INTERVAL_MS : LOG_INTERVAL_MS;
    this.#timer = setInterval(() => this.#draw(), intervalMs);
  }

  started(name: string): void {
    this.#running.add(name);
  }

  finished(name: string, result: FileResult): void {
    this.#running.delete(name);
    this.#files += 1;
    this.#passed += result.passed;
    this.#failed += result.failed.length;
  }

  /** Prints text without mixing it into the progress line. */
  print(text: string): void {
    console.log(this.#isTerminal ? CLEAR_LINE + text : text);
  }

  stop(): void {
    clearInterval(this.#timer);
    if (this.#isTerminal) process.stdout.write(CLEAR_LINE);
  }

  #draw(): void {
    const seconds = ((performance.now() - this.#startedMs) / 1000).toFixed(0).padStart(4);
    const [oldest = ''] = this.#running;
    const counts = `${this.#passed} passed, ${this.#failed} failed`;
    const line = `${seconds} s  ${this.#files}/${this.#totalFiles} files, ${counts}; running ${oldest}`;
    if (!this.#isTerminal) console.log(line);
    else process.stdout.write(CLEAR_LINE + line.slice(0, (process.stdout.columns || 80) - 1));
  }
}
