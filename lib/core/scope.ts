/** Stops what a program or a feature has started, in reverse order. */
import { errorFields } from './errors.ts';
import type { Logger } from './log.ts';

export class Scope {
  readonly #log: Logger;
  /** The running components, in start order. */
  readonly #components: { readonly name: string; readonly stop: () => unknown }[] = [];
  #stopping: Promise<void> | null = null;

  constructor(log: Logger) {
    this.#log = log;
  }

  /** Whether `stop` has been called. */
  get isStopping(): boolean {
    return this.#stopping !== null;
  }

  /**
   * Registers a component. `name` identifies it in log messages, for example `data plane`. If the
   * scope has already been stopped, the component is stopped too.
   */
  add(name: string, stop: () => unknown): void {
    this.#components.push({ name, stop });
    this.#stopping &&= this.#stopping.then(() => this.#stopAll());
  }

  /** Returns a scope that stops with this one, but can also be stopped earlier. */
  createChild(name: string): Scope {
    const child = new Scope(this.#log);
    this.add(name, () => child.stop());
    return child;
  }

  /** Stops all components once. If one fails, the error is logged and the rest still stop. */
  stop(): Promise<void> {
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
          ...errorFields(error),
        });
      }
    }
  }
}
