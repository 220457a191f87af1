/** Declares the components that the features of a Kubernetes node share. */

import type { Env } from '../../../lib/core/env.js';
import type { KubernetesClient } from '../client/client.js';
import type { Environment, KubernetesConfig } from '../options.js';
import type { SecondNetworkController } from '../second-network/second-network-controller.js';
import type { ClusterApi } from './cluster-api.js';
import type { ClusterMembershipController } from './membership-controller.js';
import type { NodeFileManager } from './node-file-manager.js';
import type { PodRange, PodRangeDeps } from './pod-range.js';
import type { ReadinessFile } from './readiness-file.js';
import type { NodeConfig } from './router-services.js';
import type { WatchdogResponder } from './watchdog-responder.js';

export interface NodeDeps {
  readonly processEnv: Environment;
  /**
   * The process-wide services, such as the clock and the logger. The scheduler is not included,
   * because the router creates it later and passes it to `KubernetesNode.start`.
   */
  readonly env: Omit<Env, 'scheduler'>;
  /** Parses the configuration again, with additional environment variables. */
  readonly readConfig: (variables: Environment) => NodeConfig;
  readonly readStoredRange: PodRangeDeps['readStoredRange'];
}

/** The components and values that `prepareNode` creates for a `KubernetesNode`. */
export interface NodeComponents extends Pick<NodeDeps, 'processEnv' | 'env'> {
  readonly config: NodeConfig;
  readonly kubernetes: KubernetesConfig;
  readonly client: KubernetesClient;
  readonly nodeFiles: Promise<NodeFileManager>;
  readonly api: ClusterApi;
  readonly membership: ClusterMembershipController;
  readonly readinessFile: ReadinessFile;
  /** The pod range of the cluster. A second network does not use it. */
  readonly podRange: PodRange;
  readonly watchdog: WatchdogResponder;
  /**
   * The controller that attaches pods when Weave Net runs as a secondary pod network. Null if Weave
   * Net is the cluster's primary network.
   */
  readonly secondNetwork: SecondNetworkController | null;
  /**
   * Additional environment variables for the router, with settings that were obtained from the
   * cluster: the network password, the pod range, the peers and the initial IPAM peer count. Don't
   * log this object, because it contains the password.
   */
  readonly environmentVariables: Environment;
}

/** The components during one run of the router, with that run's health tracker and scheduler. */
export type RunningComponents = NodeComponents & { readonly env: Env };
