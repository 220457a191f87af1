/**
 * Defines the router's dependencies, and the context object that all of its features share. The
 * features are created in router-instance.ts.
 */

import type { KubernetesNode } from '../features/kubernetes/index.js';
import type { MembershipStore } from '../features/membership/index.js';
import type { RouterFeature } from '../lib/api/router-feature.js';
import type { RunningSettings } from '../lib/api/settings-endpoint.js';
import type { Env } from '../lib/core/env.js';
import type { HealthTracker } from '../lib/core/health-tracker.js';
import type { Logger } from '../lib/core/log.js';
import type { Random } from '../lib/core/random.js';
import type { ShutdownCoordinator } from '../lib/core/shutdown-coordinator.js';
import type { RouterConfig } from './options/router-config.js';
import type { IdentityChange } from './peers/change-identity.js';
import type { StateStore } from './state/state-store.js';
import type { Linger } from './upgrade/lingering-router.js';

/** The dependencies that main.ts provides to the router. */
export interface RouterDeps {
  readonly log: Logger;
  readonly random: Random;
  readonly version: string;
  readonly processEnv: Readonly<Record<string, string | undefined>>;
  /** The Kubernetes integration, or null if this host is not a cluster node. */
  readonly kubernetes: KubernetesNode | null;
  /** The feature that compares this process with the installation, or null on a cluster node. */
  readonly installation: RouterFeature | null;
  /**
   * Called when the router process should exit. `fault` is null if the user requested the stop, and
   * is an error message if an essential component has failed.
   */
  readonly onExit: (fault: string | null) => void;
  /** Called when a new router process asks this one to exit so that it can take over. */
  readonly onHandOver: () => void;
  /** Describes the options in effect, which a configuration reload can change. */
  readonly describeOptions: () => Pick<RunningSettings, 'options' | 'hasSuccessor'>;
  readonly health: HealthTracker;
}

/** The dependencies that `Router` passes to each `RouterInstance` that it creates. */
export interface RouterInstanceDeps extends RouterDeps {
  /** Called when the router must restart with another peer name or host key. */
  readonly onIdentityChange: (change: IdentityChange) => void;
  /** Aborts startup by throwing a `WeaveError` if `onIdentityChange` has been called. */
  readonly checkIdentity: () => void;
}

export interface RouterInstanceContext {
  readonly config: RouterConfig;
  /** The user's options as command-line arguments, without the password and the peers. */
  readonly args: readonly string[];
  /**
   * Whether the network has a password, and so is encrypted. A worker doesn't know the password.
   */
  readonly hasPassword: boolean;
  /** The router version. */
  readonly version: string;
  readonly env: Env;
  readonly store: StateStore;
  readonly members: MembershipStore;
  /**
   * Collects the cleanup functions to run on shutdown. Each component registers its own function
   * when it starts.
   */
  readonly shutdown: ShutdownCoordinator;
  /** Keeps the data plane running during a take-over, after everything else has stopped. */
  readonly linger: Linger;
}
