/** The router's view of its context, with the services that only this directory uses. */
import type { KubernetesNode } from '../features/kubernetes/index.ts';
import type { MembershipStore } from '../features/membership/index.ts';
import type { BaseContext } from '../lib/api/router-context.ts';
import type { RouterFeature } from '../lib/api/router-feature.ts';
import type { RouterConfig } from './options/router-config.ts';
import type { RouterState, StateStore } from './state/state-store.ts';
import type { Linger } from './upgrade/lingering-router.ts';

export interface RouterContext extends BaseContext<RouterConfig, RouterState> {
  readonly config: RouterConfig;
  /** The user's options as command-line arguments, without the password and the peers. */
  readonly args: readonly string[];
  /** Whether the network is encrypted. A worker doesn't know the password itself. */
  readonly hasPassword: boolean;
  readonly store: StateStore;
  readonly membershipStore: MembershipStore;
  /** The Kubernetes integration, or null if this host is not a cluster node. */
  readonly kubernetes: KubernetesNode | null;
  /** The features that have been registered so far. */
  readonly features: readonly RouterFeature[];
  /** Keeps the data plane running during a take-over, after everything else has stopped. */
  readonly linger: Linger;
  /** Ends the process. `fault` is null if the user has requested the stop. */
  readonly exit: (fault: string | null) => void;
}
