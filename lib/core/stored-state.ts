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
  /** Writes pending changes now. */
  flush(): Promise<void>;
  /** The reason why the last write failed, or null if it succeeded. */
  readonly saveError: string | null;
}
