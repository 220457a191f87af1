/**
 * Implements `weaver --kubernetes`, which runs the router on a Kubernetes node. prepare-node.ts
 * creates the node before the router starts. Once the router is running, `start` begins cluster
 * membership, rolling updates and node setup.
 */

import { setTimeout as sleep } from 'node:timers/promises';
import { waitAtMost } from '../../../lib/core/io/waiting.ts';
import {
  anyCidrContains,
  FAMILIES,
  type Family,
  type Ip,
  ipFamily,
  parseIpOrNull,
} from '../../../lib/core/ip.ts';
import { formatPeerName, parsePeerName } from '../../../lib/core/peer-name.ts';
import type { FeatureContext } from '../../../workloads/context.ts';
import type { FactsContext } from '../../facts.ts';
import type { KubernetesClient } from '../client/client.ts';
import { parseCidrs } from '../client/object-fields.ts';
import type { WatchedResource } from '../client/resource-watcher.ts';
import type { Environment } from '../options.ts';
import type { PodCniOperations } from '../second-network/pod-connector.ts';
import type { SecondNetworkController } from '../second-network/second-network-controller.ts';
import { type NodeContext, type RouterServices, type RunContext, watchCheck } from './context.ts';
import type { ClusterRouter } from './membership-controller.ts';
import { NetworkFounding } from './network-founding.ts';
import { maintainHostsFile, watchNodeAddresses } from './node-addresses.ts';
import { PasswordSecretSync, rotationError } from './password-secret-sync.ts';
import type { PodRange } from './pod-range.ts';
import { PodSourceMonitor } from './pod-source-monitor.ts';
import { ROUTER_STARTING, type WatchdogResponder } from './pod-volume.ts';
import {
  createRolloutCoordinator,
  REPLACEMENT_POD_WAIT_MS,
  type RolloutCoordinator,
} from './rollout-coordinator.ts';
import { NodeSetup } from './set-up-node.ts';

const MEMBERS_INTERVAL_MS = 10_000;
const FOUNDING_INTERVAL_MS = 1_000;
const PASSWORD_INTERVAL_MS = 1_000;
const POD_SOURCES_INTERVAL_MS = 2_000;
/** How long a status report waits for the Secret to be read. */
const REPORT_WAIT_MS = 500;

/** What `prepareNode` creates besides the context. */
interface NodeParts {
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
   * cluster: the network password, the pod range, the peers, the initial IPAM mode and the minimum
   * protocol version. Don't log this object, because it contains the password.
   */
  readonly environmentVariables: Environment;
}

export class KubernetesNode {
  readonly #context: NodeContext;
  readonly #parts: NodeParts;
  readonly #rollout: RolloutCoordinator | null;
  /** The services of the running router, or null while it is starting. */
  #run: {
    readonly setup: NodeSetup;
    readonly founding: NetworkFounding;
    /** The link to the password Secret, or null if there is no password or no Secret. */
    readonly passwordSync: PasswordSecretSync | null;
  } | null = null;
  #isLeaving = false;

  constructor(context: NodeContext, parts: NodeParts) {
    this.#context = context;
    this.#parts = parts;
    this.#rollout = createRolloutCoordinator(context);
  }

  /** Joins the cluster and sets up the node. Call this whenever a router has started. */
  start(router: FeatureContext & FactsContext, services: RouterServices): void {
    const { env, scope, members } = router;
    const { podRange, watchdog, secondNetwork } = this.#parts;
    const aborter = new AbortController();
    const founding = new NetworkFounding(this.#context.identity, {
      allocator: router.ipam?.client ?? null,
      canReach: (peer) => router.mesh.canReach(parsePeerName(peer)),
      isAlone: () => router.mesh.topology.peers.size === 1,
      exit: services.exit,
    });
    // The node's own configuration applies, with the health tracker and scheduler of this run.
    const context: RunContext = {
      ...router,
      ...this.#context,
      ...services,
      env,
      founding,
      signal: aborter.signal,
    };
    const secret = context.kubernetes.passwordSecret;
    const setup = new NodeSetup(context);
    this.#run = {
      setup,
      founding,
      passwordSync: members && secret && new PasswordSecretSync(context, members, secret),
    };
    scope.add(
      'watchdog',
      watchdog.watch(() => services.reporter.health.checkLiveness().ok),
    );
    router.facts.nodeNames.provide(() => context.membership.listNodeNames());
    this.#followCluster(context);
    this.#rollout?.start(context);
    void setup.run(podRange, secondNetwork);
    scope.add('node setup', () => {
      this.#run = null;
      aborter.abort();
    });
    maintainHostsFile(context);
    watchNodeAddresses(context);
    const { client, kubernetes, host } = context;
    const { portSecurity, facts } = host;
    const sources = new PodSourceMonitor({
      portSecurity,
      facts,
      client,
      nodeName: kubernetes.nodeName,
      env,
    });
    env.health.watch(() => sources.problems);
    const hasPods = (): boolean => (portSecurity.ports() ?? []).length > 0;
    env.scheduler.everyWhile(hasPods, POD_SOURCES_INTERVAL_MS, 'pod sources', () =>
      sources.check(),
    );
  }

  /** Lists this node in the ConfigMap, removes deleted nodes, and follows the password Secret. */
  #followCluster(context: RunContext): void {
    const { membership, members, localPeer, peerCommands, founding, env, scope } = context;
    const { health, scheduler } = env;
    const isMember =
      members && ((peer: string) => members.store.holderOf(parsePeerName(peer)) !== null);
    const router: ClusterRouter = {
      connect: (peers, replace) => peerCommands.connect(peers, replace),
      removePeer: async (peer, options) => {
        await founding.assertRingIsComplete();
        return await peerCommands.removePeer(peer, options);
      },
      handleRecord: (stored) => founding.handleRecord(stored),
    };
    membership.join(formatPeerName(localPeer), router, isMember);
    scheduler.everyWhile(
      () => founding.hasQuestion,
      FOUNDING_INTERVAL_MS,
      'network founding',
      () => founding.poll(),
    );
    scope.add('cluster membership', () => membership.leave());
    scheduler.follow("this machine's Node", () => {
      // The check reads the host's addresses itself, because it also runs before the router.
      context.hostDeps.monitor.changeCount('paths');
      membership.checkOwnNode();
    });
    health.watch(() => membership.findReplacementProblem());
    if (isMember === null) return;
    health.watch(() => this.#permittedPasswordSync?.problem ?? null);
    const removeDeletedNodes = watchCheck(health, 'remove deleted nodes', () =>
      membership.removeDeletedNodes(isMember, (deleted) =>
        this.#requirePasswordSync().rotate(deleted),
      ),
    );
    scheduler.every(MEMBERS_INTERVAL_MS, 'remove deleted nodes', removeDeletedNodes);
    scheduler.every(PASSWORD_INTERVAL_MS, 'password Secret sync', async () => {
      await this.#permittedPasswordSync?.poll();
    });
  }

  get client(): KubernetesClient {
    return this.#context.client;
  }

  /** The resource kinds to watch while the router is running. */
  get watchedResources(): readonly WatchedResource[] {
    return [
      ...this.#context.membership.watchedResources,
      ...(this.#parts.secondNetwork?.watchedResources ?? []),
    ];
  }

  get environmentVariables(): Environment {
    return this.#parts.environmentVariables;
  }

  /** Whether the router's peers come from the cluster's node list instead of from a setting. */
  get connectsToNodes(): boolean {
    return this.#context.kubernetes.connectsToNodes;
  }

  /**
   * The IP families (IPv4, IPv6 or both) in which pods get addresses. A family is included if the
   * node or the `kubernetes` Service has an address in it. Both families are included if the node's
   * addresses are not known yet, or if Weave Net is a secondary network.
   */
  get podFamilies(): readonly Family[] {
    const { membership, processEnv } = this.#context;
    if (this.#parts.secondNetwork !== null) return FAMILIES;
    const nodeFamilies = membership.nodeWithOwnName()?.families ?? [];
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
    if (this.#parts.secondNetwork !== null || !(await this.#context.nodeFiles).isAwaitingSetup())
      return this.#run?.founding.explainPause() ?? null;
    const reason = await this.#run?.setup.delayReason();
    return reason ?? 'check the log of the Weave Net pod on this node';
  }

  /** Reports whether an address belongs to a node, or to a pod of another primary network. */
  isClusterAddress(address: Ip): boolean {
    const { nodes, pods } = this.#context.membership.nodes.addressRanges();
    const otherPods = this.#parts.secondNetwork === null ? [] : parseCidrs(pods);
    return nodes.includes(address) || anyCidrContains(otherPods, address);
  }

  /** Adds the pod network to the status report. This may be called before `start`. */
  registerReport({ register }: FeatureContext, pods: PodCniOperations): void {
    register({
      report: async () => {
        // Bring the problems with the Secret up to date.
        const sync = this.#permittedPasswordSync;
        if (sync !== null) await waitAtMost(sync.refresh(), REPORT_WAIT_MS);
        const { secondNetwork } = this.#parts;
        return {
          podNetwork: {
            role: secondNetwork === null ? 'only' : 'second',
            pods: new Set(pods.connectedPods().map(({ containerId }) => containerId)).size,
            waiting: secondNetwork?.waitingPodCount ?? 0,
            runtime: secondNetwork?.runtimeName ?? '',
            nodes: this.#context.membership.reportNodes(),
          },
        };
      },
    });
  }

  /**
   * Prepares to hand this node over to the router of a newer pod. It marks this pod as being on
   * standby, so that a restart of this container does not take the node back.
   */
  handOver(): void {
    this.#parts.secondNetwork?.close();
    this.#context.readinessFile.enterStandby();
  }

  /**
   * Delays shutdown by `REPLACEMENT_POD_WAIT_MS` if this pod is being replaced. The delay keeps the
   * network up until the new pod takes over. It is needed because the DaemonSet controller deletes
   * an unready pod without waiting for its replacement to start. There is no delay if the
   * replacement needs this pod's resources.
   */
  async waitForReplacement(): Promise<void> {
    const { api, kubernetes, env } = this.#context;
    const { log } = env;
    if (this.#isLeaving) return;
    this.#isLeaving = true;
    // If the API server does not respond, assume that there is no replacement pod and shut down
    // immediately.
    const isAdmitted = await this.#rollout?.shutDown().catch(() => false);
    if (!isAdmitted && !(await api.isPodReplaced(kubernetes.nodeName).catch(() => false))) return;
    log.info('this pod is being replaced; routing continues until the new pod is up');
    await sleep(REPLACEMENT_POD_WAIT_MS);
  }

  /**
   * Stores the password of a rotation that a user has requested on this node. The caller must
   * publish the snapshot only if this succeeds.
   * @returns A description of the Secret, for the user.
   * @throws {RequestError} With code `password-secret`.
   */
  async storeNewPassword(password: string, removedPeers: readonly string[]): Promise<string> {
    const sync = this.#requirePasswordSync();
    await sync.storeNewPassword(password, removedPeers, true);
    return `the Secret ${sync.secretName}`;
  }

  #requirePasswordSync(): PasswordSecretSync {
    if (this.#run === null) throw rotationError(ROUTER_STARTING);
    const sync = this.#permittedPasswordSync;
    if (sync !== null) return sync;
    throw rotationError(
      this.#run.passwordSync !== null
        ? 'this machine has no Node in the cluster'
        : 'the other nodes could not learn it; set PASSWORD_SECRET to the Secret that holds it',
    );
  }

  /**
   * The link to the Secret, or null while this machine has no Node. A deleted or replaced machine
   * may still be able to read the Secret, and would then rejoin after its removal.
   */
  get #permittedPasswordSync(): PasswordSecretSync | null {
    return this.#context.membership.ownNode() === undefined
      ? null
      : (this.#run?.passwordSync ?? null);
  }
}
