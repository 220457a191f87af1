/** A fuzz target: a function that must handle arbitrary bytes without crashing. */
export interface FuzzTarget {
  /** The name used to select the target with `--target`. */
  readonly name: string;
  /** Valid inputs that the runner copies and mutates. */
  readonly seeds: Uint8Array[];
  /** The reason why this machine cannot run the target. */
  readonly skip?: string;
  /** Processes one input. Any exception is reported as a failure. */
  run(input: Uint8Array): void;
}
