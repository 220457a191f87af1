/** Declares what the parts of a Kubernetes node share, and how they report their checks. */

import type { Env } from '../../../lib/core/env.ts';
import { errorText } from '../../../lib/core/errors.ts';
import type { HealthTracker } from '../../../lib/core/health-tracker.ts';
import type { Problem } from '../../../lib/core/problem.ts';
import { OPERATION_FAILED } from '../../../lib/core/problems.ts';
import type { FeatureContext } from '../../../workloads/context.ts';
import type { KubernetesClient } from '../client/client.ts';
import type { ResourceWatcher } from '../client/resource-watcher.ts';
import type { Environment, KubernetesConfig, NodeConfig } from '../options.ts';
import type { PodCniOperations } from '../second-network/pod-connector.ts';
import type { ClusterApi } from './cluster-api.ts';
import type { ClusterMembershipController, PeerCommands } from './membership-controller.ts';
import type { NetworkFounding } from './network-founding.ts';
import type { NetworkIdentity } from './network-identity.ts';
import type { NodeFileManager } from './node-file-manager.ts';
import type { PasswordCache, ReadinessFile } from './pod-volume.ts';
/** The services that last for the whole process, which may run several routers in turn. */
export interface NodeContext {
  readonly config: NodeConfig;
  readonly kubernetes: KubernetesConfig;
  readonly processEnv: Environment;
  readonly env: Omit<Env, 'scheduler'>;
  readonly client: KubernetesClient;
  readonly api: ClusterApi;
  readonly membership: ClusterMembershipController;
  readonly identity: NetworkIdentity;
  /** Resolves once the container runtime has named its CNI directories. The runtime may hang. */
  readonly nodeFiles: Promise<NodeFileManager>;
  readonly readinessFile: ReadinessFile;
  readonly passwordCache: PasswordCache;
}

/** The parts of the router that a node uses besides the router's context. */
export interface RouterServices {
  readonly cni: PodCniOperations;
  /** The router's watch on the API server. */
  readonly cluster: ResourceWatcher | null;
  readonly peerCommands: PeerCommands;
  /** Ends the process with an error. The pod then starts it again. */
  readonly exit: (fault: string) => void;
  readonly reporter: {
    /**
     * The router's health checks. `checkReadiness` returns the same result as `/readyz`,
     * unless `awaitsPeers` is false, in which case peers that have not responded are ignored.
     * `checkLocalReadiness` reports only problems on this host, not those that other hosts could
     * cause. `checkLiveness` returns the same result as `/livez`.
     */
    readonly health: {
      checkReadiness(awaitsPeers?: boolean): Promise<ProbeResult>;
      checkLocalReadiness(): ProbeResult;
      checkLiveness(): ProbeResult;
    };
  };
}

interface ProbeResult {
  readonly ok: boolean;
  readonly text: string;
}

/** The context during one run of the router. Its problems and periodic tasks end with that run. */
export interface RunContext
  extends Omit<NodeContext, 'env'>,
    Omit<FeatureContext, 'config'>,
    RouterServices {
  readonly founding: NetworkFounding;
  /** Aborted when the router stops. A task that was scheduled after that would never be stopped. */
  readonly signal: AbortSignal;
}

export type NodeCheck = () => Promise<Problem | null>;

/**
 * Returns a function that runs a check, and never rejects. Each run replaces the previous run's
 * problem, even if the check throws.
 * @param health The tracker of the run of the router that schedules the check.
 * @param name What the check does, for example `check the CNI files`.
 */
export function watchCheck(
  health: HealthTracker,
  name: string,
  check: NodeCheck,
): () => Promise<void> {
  let problem: Problem | null = null;
  health.watch(() => problem);
  return async () => {
    const before = problem;
    problem = await check().catch((error: unknown) =>
      OPERATION_FAILED.create(`pods/${name}`, `failed to ${name}: ${errorText(error)}`),
    );
    // Log the change now, because users of Kubernetes read the pod's log first.
    if (problem?.code !== before?.code) health.list();
  };
}
