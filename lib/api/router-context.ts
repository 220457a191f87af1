/**
 * The context that the router passes to everything that it starts. Each layer adds its services for
 * the layers above it: see host/context.ts and workloads/context.ts.
 */
import type { Env } from '../core/env.ts';
import type { Cidr } from '../core/ip.ts';
import type { Scope } from '../core/scope.ts';
import type { StoredState } from '../core/stored-state.ts';
import type { EventQueue } from './event-queue.ts';
import type { RouterFeature } from './router-feature.ts';

/** The options that several directories read. router/options/router-config.ts describes them. */
export interface SharedConfig {
  readonly bridge: string;
  readonly dockerBridges: readonly string[];
  readonly engineSockets: readonly string[];
  readonly port: number;
  readonly nickname: string;
  readonly dbPrefix: string;
  readonly hostRoot: string;
  readonly procPath: string;
  readonly socketPath: string | null;
  readonly trustedSubnets: readonly Cidr[];
  readonly expectNpc: boolean;
  readonly ipam: { readonly universe: Cidr; readonly ipv6Range: Cidr | null } | null;
  readonly dns: { readonly listen: { readonly port: number; readonly clientPort: number } } | null;
  readonly kubernetes: { readonly isSecondNetwork: boolean } | null;
}

/** `Config` adds a feature's own options, and `State` its own keys in `state.json`. */
export interface BaseContext<Config = unknown, State = unknown> {
  readonly config: SharedConfig & Config;
  readonly store: StoredState<State>;
  readonly env: Env;
  readonly version: string;
  readonly processEnv: Readonly<NodeJS.ProcessEnv>;
  /** Stops what has been added to it when the router stops, even after a failed start. */
  readonly scope: Scope;
  /** Adds a feature's routes, status and metrics to those that the router serves. */
  readonly register: (feature: RouterFeature) => void;
  readonly events: EventQueue;
  /** Returns false while the router is starting or being reset. */
  readonly isReady: () => boolean;
}
