/**
 * Implements `weaver --kubernetes`, which runs the router on a Kubernetes node. prepare-node.ts
 * creates the node before the router starts. Once the router is running, `start` runs the node's
 * features: membership, rolling updates and node setup.
 */

import type { RouterFeature } from '../../../lib/api/router-feature.js';
import type { PodNetworkReport } from '../../../lib/api/status-report.js';
import type { Env } from '../../../lib/core/env.js';
import { FAMILIES, type Family, ipFamily, parseIpOrNull } from '../../../lib/core/ip.js';
import type { PeerName } from '../../../lib/core/peer-name.js';
import type { KubernetesClient } from '../client/client.js';
import type { WatchedResource } from '../client/resource-watcher.js';
import type { Environment } from '../options.js';
import type { PodCniOperations } from '../second-network/pod-connector.js';
import { MembershipFeature } from './membership-feature.js';
import type { NodeComponents } from './node-components.js';
import { maintainHostsFile } from './node-hosts-file.js';
import { rotationError } from './password-secret-sync.js';
import { ROUTER_STARTING } from './readiness-file.js';
import { RolloutFeature } from './rollout-feature.js';
import type { NodeRouterServices } from './router-services.js';
import { SetupFeature } from './setup-feature.js';

interface NodeStartDeps {
  readonly cni: PodCniOperations;
  /** The router's peer name. */
  readonly name: PeerName;
  readonly env: Env;
}

export class KubernetesNode {
  readonly #components: NodeComponents;
  readonly #rollout: RolloutFeature;
  /** The features that belong to the running router, or null while it is starting. */
  #runningFeatures: {
    readonly membership: MembershipFeature;
    readonly setup: SetupFeature;
  } | null = null;

  /** Use `prepareNode` to create an instance. */
  constructor(components: NodeComponents) {
    this.#components = components;
    this.#rollout = new RolloutFeature(components);
  }

  get client(): KubernetesClient {
    return this.#components.client;
  }

  /** The resource kinds to watch while the router is running. */
  get watchedResources(): readonly WatchedResource[] {
    const { membership: member, secondNetwork } = this.#components;
    return [...member.watchedResources, ...(secondNetwork?.watchedResources ?? [])];
  }

  get environmentVariables(): Environment {
    return this.#components.environmentVariables;
  }

  /** Whether the router's peers come from the cluster's node list instead of from a setting. */
  get connectsToNodes(): boolean {
    return this.#components.kubernetes.connectsToNodes;
  }

  /**
   * The IP families (IPv4, IPv6 or both) in which pods get addresses. A family is included if the
   * node or the `kubernetes` Service has an address in it. Both families are included if the node's
   * addresses are not known yet, or if Weave Net is a secondary network.
   */
  get podFamilies(): readonly Family[] {
    const { membership: member, processEnv, secondNetwork } = this.#components;
    if (secondNetwork !== null) return FAMILIES;
    const nodeFamilies = member.nodeWithOwnName()?.families ?? [];
    const service = parseIpOrNull(processEnv['KUBERNETES_SERVICE_HOST'] ?? '');
    return FAMILIES.filter(
      (family) =>
        nodeFamilies.length === 0 ||
        nodeFamilies.includes(family) ||
        (service !== null && ipFamily(service) === family),
    );
  }

  /**
   * Returns the reason why new pods must wait, or null if they may be attached. The CNI
   * configuration survives a reboot, so the kubelet starts pods before node setup has completed.
   */
  async podDelayReason(): Promise<string | null> {
    const { nodeFiles, secondNetwork } = this.#components;
    if (secondNetwork !== null || !(await nodeFiles).isAwaitingSetup()) return null;
    const reason = await this.#runningFeatures?.setup.delayReason();
    return reason ?? 'check the log of the Weave Net pod on this node';
  }

  /**
   * Returns the name of the node on which a peer runs, or null if the peer is not a cluster node.
   */
  nodeOf(peer: string): string | null {
    return this.#components.membership.nodeOf(peer);
  }

  /**
   * Returns a router feature that adds the `podNetwork` section to the status report. This method
   * may be called before `start`.
   */
  podNetwork(pods: PodCniOperations): RouterFeature {
    return {
      report: async () => {
        await this.#runningFeatures?.membership.refreshProblems();
        const nodes = this.#components.membership.reportNodes();
        return { podNetwork: { ...this.#reportPods(pods), nodes } };
      },
    };
  }

  #reportPods(pods: PodCniOperations): PodNetworkReport {
    const { secondNetwork } = this.#components;
    const connected = new Set(pods.connectedPods().map(({ containerId }) => containerId)).size;
    if (secondNetwork === null) return { role: 'only', pods: connected, waiting: 0, runtime: '' };
    return {
      role: 'second',
      pods: connected,
      waiting: secondNetwork.waitingPodCount,
      runtime: secondNetwork.runtimeName,
    };
  }

  /**
   * Joins the cluster and sets up the node. Call this after the router has started, and again if
   * the router restarts with a different peer name. Calling `stop` on the returned object cancels
   * the background tasks that this method starts.
   */
  start(router: NodeRouterServices, { cni: pods, name, env }: NodeStartDeps): RouterFeature {
    // The features report their problems to this run's tracker, so that the problems end with it.
    const components = { ...this.#components, env };
    const membership = new MembershipFeature(components, router);
    const setup = new SetupFeature(components, router);
    this.#runningFeatures = { membership, setup };
    components.watchdog.isAlive = () =>
      this.#runningFeatures === null || router.reporter.health.checkLiveness().ok;
    membership.start(name);
    this.#rollout.start(env);
    setup.start(pods);
    maintainHostsFile(components);
    return {
      stop: async () => {
        this.#runningFeatures = null;
        setup.stop();
        this.#rollout.stop();
        membership.stop();
      },
    };
  }

  /**
   * Prepares to hand this node over to the router of a newer pod. It marks this pod as being on
   * standby, so that a restart of this container does not take the node back.
   */
  handOver(): void {
    this.#components.secondNetwork?.close();
    this.#components.readinessFile.enterStandby();
  }

  /** Delays shutdown if this pod is being replaced. See `RolloutFeature.waitForReplacement`. */
  waitForReplacement(): Promise<void> {
    return this.#rollout.waitForReplacement();
  }

  /** Stores a new password in the Secret. See `MembershipFeature.storeNewPassword`. */
  async storeNewPassword(password: string, removedPeers: readonly string[]): Promise<string> {
    if (this.#runningFeatures === null) throw rotationError(ROUTER_STARTING);
    return await this.#runningFeatures.membership.storeNewPassword(password, removedPeers);
  }
}
