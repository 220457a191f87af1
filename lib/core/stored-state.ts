/** The stored state as the features see it. */
import { announce, dependOn } from './facts.ts';

/**
 * Gives one feature of the router access to its own keys in the persistent file `state.json`. Each
 * feature declares the schema of its keys in its own `state.ts`.
 */
export interface StoredState<State> {
  /** Each key is a fact. */
  readonly state: Readonly<State>;
  /**
   * Updates the given keys. The file is written shortly afterwards, and a failed write is retried.
   */
  update(change: Partial<State>): void;
  /** `medium` and `commit` let the commit barrier wait for the file (io/commit-barrier.ts). */
  readonly medium: 'disk';
  commit(): Promise<void>;
  /** Writes pending changes now. Unlike `commit`, it only raises a warning if that fails. */
  flush(): Promise<void>;
}

/** An immutable record whose keys are facts, so that a reader depends only on the keys it reads. */
export class TrackedState<State extends object> {
  #plain: State;
  #tracked: State;

  constructor(state: State) {
    this.#plain = state;
    this.#tracked = this.#track(state);
  }

  get state(): Readonly<State> {
    return this.#tracked;
  }

  update(change: Partial<State>): void {
    const before = this.#plain;
    this.#plain = { ...before, ...change };
    this.#tracked = this.#track(this.#plain);
    for (const key of Object.keys(change) as (keyof State)[])
      if (before[key] !== change[key]) announce(this, key);
  }

  #track(state: State): State {
    const get = (_state: State, key: PropertyKey): unknown => {
      dependOn(this, key);
      return state[key as keyof State];
    };
    return new Proxy(state, { get });
  }
}
