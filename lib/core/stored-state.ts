/**
 * Gives one feature of the router access to its own keys in the persistent file `state.json`. Each
 * feature declares the schema of its keys in its own `state.ts`.
 */
export interface StoredState<State> {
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
