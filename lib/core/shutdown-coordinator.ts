/** Stops a program's components in reverse start order. */
import { errorCode, errorText } from './errors.js';
import type { Logger } from './log.js';

interface StoppableComponent {
  readonly name: string;
  readonly stop: () => void | Promise<void>;
}

export class ShutdownCoordinator {
  readonly #log: Logger;
  /**
   * Components in start order. The size of the list is limited by the number of components in the
   * program.
   */
  readonly #components: StoppableComponent[] = [];
  #stopping: Promise<void> | null = null;

  constructor(log: Logger) {
    this.#log = log;
  }

  /** Registers a component. `name` identifies it in log messages, for example `data plane`. */
  add(name: string, stop: () => void | Promise<void>): void {
    this.#components.push({ name, stop });
  }

  /**
   * Stops all components. If one fails to stop, the error is logged and the rest are still stopped.
   */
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
