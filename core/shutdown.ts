/** Stops the components of a program in the reverse order of their start. */
import { errorCode, errorText } from './errors.js';
import type { Logger } from './log.js';

interface Component {
  readonly name: string;
  readonly stop: () => void | Promise<void>;
}

export class Shutdown {
  readonly #log: Logger;
  /** Last started last. BOUNDED by the components of the program. */
  readonly #components: Component[] = [];
  #stopping: Promise<void> | null = null;

  constructor(log: Logger) {
    this.#log = log;
  }

  /** @param name for the log, e.g. `data plane`. */
  add(name: string, stop: () => void | Promise<void>): void {
    this.#components.push({ name, stop });
  }

  /** Never rejects: what cannot be stopped is logged, and the others are stopped all the same. */
  run(): Promise<void> {
    this.#stopping ??= this.#stopAll();
    return this.#stopping;
  }

  async #stopAll(): Promise<void> {
    for (let next = this.#components.pop(); next !== undefined; next = this.#components.pop()) {
      try {
        await next.stop();
      } catch (error) {
        this.#log.error('component did not stop cleanly', {
          component: next.name,
          code: errorCode(error),
          error: errorText(error),
        });
      }
    }
  }
}
