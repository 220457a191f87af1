/** Defines the interface that each benchmarked overlay or baseline implements. */
import type { BenchEndpoint } from './endpoint.ts';
import type { BenchOptions } from './options.ts';
import type { BenchNetwork } from './setting.ts';

export interface RunningSystemUnderTest {
  readonly from: BenchEndpoint;
  readonly to: BenchEndpoint;
  /** The PIDs of the overlay's processes on both hosts. Empty for an in-kernel overlay. */
  readonly pids: readonly number[];
  /** Whether this is an L3 overlay, which carries no multicast. */
  readonly isRouted?: boolean;
  /**
   * A description of the settings that the overlay negotiated, such as its cipher. It is recorded
   * in the results.
   */
  readonly note?: string;
  /**
   * Returns the control thread's p99 event loop delay since the previous call, in milliseconds. The
   * result is the maximum across both hosts.
   */
  readonly loopDelayP99Ms?: () => Promise<number | null>;
}

export type SystemUnderTestCategory = 'baseline' | 'field' | 'ours';

/** Describes how to build a system's binaries from source. */
export interface SourceBuildSpec {
  readonly tool: 'go' | 'cargo';
  /** The Go module path or Rust crate name. */
  readonly module: string;
  /** The paths of the main packages within the Go module. */
  readonly programs?: readonly string[];
  /** The path of a Go program of our own that imports the module, and is built with it. */
  readonly helper?: string;
  /** Renames a built binary to the name that the distribution uses, as [from, to]. */
  readonly rename?: readonly [string, string];
}

export interface SystemUnderTest {
  /** The short name used with `--only`. */
  readonly id: string;
  readonly label: string;
  readonly group: SystemUnderTestCategory;
  /**
   * Whether this overlay is skipped by default. It is then measured only if `--only` names it, or
   * if it is a variant of Weave Net and `--engines` is given.
   */
  readonly optional?: boolean;
  /** Maps each required binary to the Debian package that provides it. */
  readonly needs: Readonly<Record<string, string>>;
  /** How to build the newest release. If unset, the distribution's package is used. */
  readonly source?: SourceBuildSpec;
  /**
   * Checks whether the overlay can run on this machine. Returns null if it can, or otherwise a
   * message that explains why not. The check runs once, before any measurement.
   */
  readonly refusal?: (options: BenchOptions) => Promise<string | null>;
  /**
   * Starts the overlay on both test hosts, or throws on failure. There is no stop function, because
   * closing the `BenchNetwork` stops the overlay.
   */
  readonly start: (network: BenchNetwork) => Promise<RunningSystemUnderTest>;
}
