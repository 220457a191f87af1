/**
 * Implements `weaver --kubernetes`, which runs the router on a Kubernetes node. Startup has two
 * phases:
 *
 *   prepare  wait if on standby ─▶ get the password ─▶ validate the saved state ─▶ find peers
 *   start    register in the `weave-net` ConfigMap ─▶ set up the node ─▶ periodic maintenance
 *
 * The router itself starts between the two phases.
 */

import { readlinkSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { DEFAULT_SOCKET_PATH } from '../../api/defaults.js';
import type { RouterFeature } from '../../api/feature.js';
import { createHttpTransport } from '../../api/io/http-transport.js';
import { API_WRITE_REQUEST_TIMEOUT_MS } from '../../api/limits.js';
import type { PodNetworkReport } from '../../api/report.js';
import { RouterClient } from '../../api/router-client.js';
import { EXPOSE_PSEUDO_CONTAINER_ID } from '../../api/workloads.js';
import type { Env } from '../../core/env.js';
import { errorText, WeaveError } from '../../core/errors.js';
import type { Scheduler } from '../../core/io/scheduler.js';
import { FAMILIES, type Family, ipFamily, parseIpOrNull } from '../../core/ip.js';
import type { Logger } from '../../core/log.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import { createWarning } from '../../core/problem.js';
import { StateLock } from '../../host/state-lock.js';
import { listLocalAddresses } from '../../sys/netlink/rtnetlink.js';
import { KubernetesClient } from '../client/client.js';
import { ResourceWatcher, type WatchedResource } from '../client/resource-watcher.js';
import type { Environment, KubernetesConfig } from '../options.js';
import { assertNoClusterOverlap } from '../second-network/cluster-ranges.js';
import type { PodCniOperations } from '../second-network/connect-pods.js';
import { SecondaryNetworkController } from '../second-network/second-network.js';
import { ServicePublisher } from '../services/service-publisher.js';
import { ClusterApi } from './cluster-api.js';
import { ClusterMembershipController } from './cluster-member.js';
import { createNodeFileManager, type NodeFileManager } from './host-files.js';
import { NodeMaintenance } from './maintenance.js';
import { PasswordSecretSync, rotationError } from './password-sync.js';
import { cachePassword, waitForNetworkPassword } from './provide-password.js';
import { raisePodCpuWeight } from './raise-cpu-share.js';
import { ReadinessFile } from './ready-file.js';
import { RolloutCoordinator } from './rollout.js';
import { RolloutApi } from './rollout-api.js';
import type {
  NodeConfig,
  NodeRouterServices,
  RouterMembershipOperations,
} from './router-interface.js';
import { findServiceRangeOverlap } from './service-range-overlap.js';
import {
  explainMissingQuorum,
  setUpNode,
  setUpSecondaryNetwork,
  waitForCondition,
} from './set-up.js';
import { StaleStateCheck } from './stale-state-check.js';
import { type ReplacementRouterState, StandbyFailoverMonitor } from './standby.js';

const STARTING = 'the router is starting';
const READY_INTERVAL_MS = 5_000;
const MEMBERS_INTERVAL_MS = 10_000;
const SERVICES_INTERVAL_MS = 1_000;
const PASSWORD_INTERVAL_MS = 1_000;
const ROLLOUT_INTERVAL_MS = 1_000;
const MAINTENANCE_INTERVAL_MS = 30_000;
const STANDBY_POLL_MS = 1_000;
/** How long to wait for the node list before starting the router without it. */
const PEERS_TIMEOUT_MS = 10_000;
/**
 * How long a terminating pod keeps forwarding traffic while it waits for its replacement. This is
 * less than the pod's 30 s termination grace period, to leave time for the router to shut down.
 */
export const REPLACEMENT_POD_WAIT_MS = 20_000;
/** Maximum number of node names in one log line. */
const MAX_NAMED_NODES = 20;

export interface NodeDeps {
  readonly processEnv: Environment;
  /**
   * The process-wide services, such as the clock and the logger. The scheduler is not included,
   * because the router creates it later and passes it to `KubernetesNode.start`.
   */
  readonly env: Omit<Env, 'scheduler'>;
}

/** The components and values that `prepareNode` creates for a `KubernetesNode`. */
interface NodeComponents extends NodeDeps {
  readonly config: NodeConfig;
  readonly kubernetes: KubernetesConfig;
  readonly client: KubernetesClient;
  readonly host: Promise<NodeFileManager>;
  readonly api: ClusterApi;
  readonly member: ClusterMembershipController;
  readonly readyFile: ReadinessFile;
  /**
   * The controller that attaches pods when Weave Net runs as a secondary pod network. Null if Weave
   * Net is the cluster's primary network.
   */
  readonly second: SecondaryNetworkController | null;
  /**
   * Additional environment variables for the router, with settings that were obtained from the
   * cluster: the network password, the peers and the initial IPAM peer count. Don't log this
   * object, because it contains the password.
   */
  readonly variables: Environment;
}

/**
 * Prepares the node, and resolves when the router may start.
 * @throws {WeaveError} `api-access`
 */
export async function prepareNode(
  config: NodeConfig,
  kubernetes: KubernetesConfig,
  { processEnv, env }: NodeDeps,
): Promise<KubernetesNode> {
  const { log } = env;
  const { nodeName, connectsToNodes, passwordSecret } = kubernetes;
  // During a rolling update, the previous Weave Net pod may still be running on this node. This
  // client connects to that pod's router.
  const socket = { kind: 'unix', path: config.socketPath ?? DEFAULT_SOCKET_PATH } as const;
  const running = new RouterClient(createHttpTransport([socket]));
  const readyFile = new ReadinessFile();
  const wasReady = readyFile.isReady;
  // Detect whether the router is restarting after a crash, in which case the slow startup checks
  // are skipped. The readiness file survives container restarts, so it shows whether this pod was
  // ready and active before.
  const isRestart = wasReady && !readyFile.isStandby;
  if (readyFile.isStandby) await standBy(running, { config, readyFile, env });
  readyFile.write(STARTING);
  await raisePodCpuWeight(config.procPath, log);
  // Don't await this promise yet. It queries the container runtime, and a runtime that hangs must
  // not prevent the router from restarting.
  const host = createNodeFileManager(config, processEnv, log);
  // Detect a router in another pod by checking the state lock and the API socket. Both checks are
  // needed, because the lock file and the socket are in different volumes, and the other pod may
  // mount only one of them.
  const lock = new StateLock(config, env);
  const isServed = async (): Promise<boolean> => !lock.isFree() || (await running.isRunning());
  if (kubernetes.isSecond) (await host).assertNotPrimaryNetwork();
  const client = new KubernetesClient(processEnv);
  const api = new ClusterApi(client);
  const staleStateCheck = new StaleStateCheck(nodeName, { host, api, log });
  const member = new ClusterMembershipController(
    { nodeName, connectsToNodes, otherPeers: config.peers },
    {
      api,
      env,
      onListed: (peer, configMapUid) => {
        staleStateCheck.saveRegistration(peer, configMapUid).catch((error: unknown) => {
          log.warn("failed to store this node's peer name", { error: errorText(error) });
        });
      },
    },
  );
  // Watch the cluster's nodes only during this preparation phase. The router starts a separate
  // watch once it is running.
  const nodeWatcher = new ResourceWatcher(client, member.kinds, env);
  nodeWatcher.start();
  const nodes = () => member.peers(PEERS_TIMEOUT_MS);
  const passwords = { secret: passwordSecret, api, nodes, running, log };
  const password = await waitForNetworkPassword(passwords, processEnv['WEAVE_PASSWORD'], wasReady);
  if (!isRestart && !(await isServed())) await staleStateCheck.check();
  if (!isRestart) {
    const hasOtherRouter = await isServed();
    await waitForCondition('this node can run a router', { log, sleep }, async () => {
      const hasNodeList = (await nodes()) !== null;
      const problem = findStartupProblem({
        hasOtherRouter,
        hasNodeList,
        config,
        processEnv,
        nodeName,
        member,
      });
      if (problem !== null) readyFile.write(problem);
      return problem;
    });
  }
  const needsNodeList = connectsToNodes && !isRestart;
  const peers = needsNodeList ? await nodes() : null;
  if (needsNodeList && peers === null) {
    log.warn('the node list is unavailable; connecting to the peers from the previous run');
  }
  logUnreachableNodes(member, log);
  await nodeWatcher.stop();
  if (kubernetes.isSecond && !isRestart && config.ipam !== null) {
    const serviceCidrs = await api.serviceRanges().catch(() => []);
    const services = [...serviceCidrs, processEnv['KUBERNETES_SERVICE_HOST'] ?? ''];
    assertNoClusterOverlap(config.ipam.universe, { ...member.ranges(), services });
  }
  const second = kubernetes.isSecond
    ? new SecondaryNetworkController({ nodeName, procPath: config.procPath }, { client, env })
    : null;
  second?.listen();
  const variables: Record<string, string> = { WEAVE_PASSWORD: password };
  if (peers !== null) {
    variables['KUBE_PEERS'] = peers.join(' ');
    variables['IPALLOC_INIT'] = processEnv['IPALLOC_INIT'] || `consensus=${member.routerCount()}`;
  }
  const created = { client, host, api, member, readyFile, second, variables };
  return new KubernetesNode({ config, kubernetes, processEnv, env, ...created });
}

/**
 * Checks that this container can see the host's processes, which the router needs in order to open
 * the network namespaces of pods. Returns null if it can, or otherwise an error message.
 */
function checkHostProc(procPath: string): string | null {
  try {
    readlinkSync(`${procPath}/1/ns/net`);
    return null;
  } catch (error) {
    return `the node's processes are not visible in ${procPath}: ${errorText(error)}`;
  }
}

/**
 * Checks whether a router can start on this node. Returns null if it can, or otherwise a message
 * that explains why not.
 */
function findStartupProblem({
  hasOtherRouter,
  hasNodeList,
  config,
  processEnv,
  nodeName,
  member,
}: Pick<NodeComponents, 'config' | 'processEnv' | 'member'> & {
  /** Whether another pod's router is currently serving this node. */
  readonly hasOtherRouter: boolean;
  /** Whether the API server has returned the node list. */
  readonly hasNodeList: boolean;
  readonly nodeName: string;
}): string | null {
  const problem = checkHostProc(config.procPath);
  if (problem !== null) return problem;
  // If the node list is unavailable, the API server is probably down. Don't replace a running
  // router during such an outage. If no router is running, start this one from its saved state.
  if (!hasNodeList) return hasOtherRouter ? 'the API server is not responding' : null;
  const node = member.ownNode();
  // Refuse to start without a Node object. Other nodes would treat this node as deleted and reclaim
  // its addresses.
  if (node === undefined) return `the cluster has no node "${nodeName}"`;
  const localAddresses = listLocalAddresses();
  if (
    node.internal.length > 0 &&
    !node.internal.some((address) => localAddresses.includes(address))
  ) {
    return `this pod is not on the host network of node "${nodeName}" (${node.internal.join(' and ')}); set "hostNetwork: true", and set HOSTNAME from spec.nodeName`;
  }
  return config.kubernetes?.isSecond
    ? null
    : findServiceRangeOverlap(processEnv['KUBERNETES_SERVICE_HOST'], config.ipam, localAddresses);
}

/**
 * Waits on standby while the router of a newer pod serves this node, and resolves if that router
 * fails. This process must not exit in the meantime. The kubelet would restart it, and the
 * restarted process would take the node back from the newer router.
 */
async function standBy(
  running: RouterClient,
  { config, readyFile, env }: Pick<NodeComponents, 'config' | 'readyFile' | 'env'>,
): Promise<void> {
  const { clock, log } = env;
  log.info("another pod's router is now serving this node; waiting on standby");
  const lock = new StateLock(config, env);
  const state = async (): Promise<ReplacementRouterState> => {
    // The kernel releases the lock whenever the other router exits, even if it crashes.
    if (lock.isFree()) return 'ended';
    if (!(await running.isRunning())) return 'silent';
    return (await running.notReadyReason().catch(errorText)) === null ? 'ready' : 'not-ready';
  };
  const standby = new StandbyFailoverMonitor(readyFile.isReady, clock.nowMs());
  let reason: string | null = null;
  for (; reason === null; reason = standby.handleProbe(await state(), clock.nowMs())) {
    readyFile.standBy();
    await sleep(STANDBY_POLL_MS);
  }
  log.warn('the replacement router failed; restarting the router in this pod', { reason });
}

function logUnreachableNodes(member: ClusterMembershipController, log: Logger): void {
  const nodes = member.unreachable();
  if (nodes.length === 0) return;
  const message =
    "cannot connect to some nodes because their address is missing, is the same as this node's, or is in a different IP family; set their addresses with the kubelet's --node-ip option";
  log.warn(message, {
    nodes: nodes.slice(0, MAX_NAMED_NODES).join(' '),
    count: nodes.length,
  });
}

interface NodeStartDeps {
  readonly cni: PodCniOperations;
  /** The router's peer name. */
  readonly name: PeerName;
  readonly env: Env;
}

interface SetUpContext {
  readonly router: NodeRouterServices;
  readonly notReadyReason: () => Promise<string | null>;
  readonly pause: (ms: number) => Promise<void>;
  readonly scheduler: Scheduler;
  readonly signal: AbortSignal;
}

export class KubernetesNode {
  readonly #components: NodeComponents;
  /** The coordinator of rolling updates, or null if the manifest does not name this pod. */
  readonly #rollout: RolloutCoordinator | null;
  /** The running router, or null while it is starting. */
  #router: NodeRouterServices | null = null;
  /** The running router's link to the password Secret, or null if there is no Secret. */
  #passwordSync: PasswordSecretSync | null = null;
  #isSetUp = false;
  #isLeaving = false;
  /**
   * Aborted when the router stops, to cancel node setup and the other background tasks that `start`
   * began.
   */
  #abort = new AbortController();

  /** Use `prepareNode` to create an instance. */
  constructor(components: NodeComponents) {
    this.#components = components;
    const { client, kubernetes, processEnv, env } = components;
    const { POD_NAMESPACE: namespace, POD_NAME: podName } = processEnv;
    this.#rollout =
      namespace && podName
        ? new RolloutCoordinator(
            { nodeName: kubernetes.nodeName, namespace, podName },
            new RolloutApi(client, namespace),
            env,
          )
        : null;
  }

  get client(): KubernetesClient {
    return this.#components.client;
  }

  /** The resource kinds to watch while the router is running. */
  get kinds(): readonly WatchedResource[] {
    const { member, second } = this.#components;
    return [...member.kinds, ...(second?.kinds ?? [])];
  }

  get variables(): Environment {
    return this.#components.variables;
  }

  /**
   * The IP families (IPv4, IPv6 or both) in which pods get addresses. A family is included if the
   * node or the `kubernetes` Service has an address in it. Both families are included if the node's
   * addresses are not known yet, or if Weave Net is a secondary network.
   */
  get podFamilies(): readonly Family[] {
    const { member, processEnv, second } = this.#components;
    if (second !== null) return FAMILIES;
    const nodeFamilies = member.ownNode()?.families ?? [];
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
    const { host, second } = this.#components;
    if (second !== null || !(await host).isAwaitingSetup()) return null;
    const state = await this.#router?.reporter.health.ready();
    return state?.ok === false ? state.text : 'check the log of the Weave Net pod on this node';
  }

  /**
   * Returns the name of the node on which a peer runs, or null if the peer is not a cluster node.
   */
  nodeOf(peer: string): string | null {
    return this.#components.member.nodeOf(peer);
  }

  /**
   * Returns a router feature that adds the `PodNetwork` section to the status report. This method
   * may be called before `start`.
   */
  podNetwork(pods: PodCniOperations): RouterFeature {
    return { report: () => ({ extras: { PodNetwork: this.#reportPods(pods) } }) };
  }

  #reportPods(pods: PodCniOperations): PodNetworkReport {
    const { second } = this.#components;
    const connected = new Set(pods.connectedPods().map(({ containerId }) => containerId)).size;
    if (second === null) return { Role: 'only', Pods: connected, Waiting: 0, Runtime: '' };
    return { Role: 'second', Pods: connected, Waiting: second.waiting, Runtime: second.runtime };
  }

  /**
   * Joins the cluster and sets up the node. Call this after the router has started, and again if
   * the router restarts with a different peer name. Calling `stop` on the returned object cancels
   * the background tasks that this method starts.
   */
  start(
    router: NodeRouterServices,
    { cni: pods, name, env: { scheduler } }: NodeStartDeps,
  ): RouterFeature {
    this.#router = router;
    this.#abort = new AbortController();
    const { signal } = this.#abort;
    this.#components.member.join(formatPeerName(name), router.peers, router.members);
    scheduler.every(READY_INTERVAL_MS, 'readiness', () => this.#updateReadiness());
    this.#watchForSuccessor(scheduler, signal);
    if (router.members !== null) this.#startMembershipTasks(router.members, scheduler);
    this.#setUp(router, pods, scheduler, signal).catch((error: unknown) => {
      if (!signal.aborted) throw error;
    });
    const services = this.#startPublishingServices(router, scheduler);
    return {
      stop: async () => {
        this.#stop();
        await services?.stop();
      },
    };
  }

  /**
   * Starts publishing the Services for hosts outside the cluster. Returns null on a secondary
   * network, where the Services' endpoints are not on the overlay.
   */
  #startPublishingServices(
    { mesh }: NodeRouterServices,
    scheduler: Scheduler,
  ): ServicePublisher | null {
    const { client, second, env } = this.#components;
    if (second !== null) return null;
    const isNode = (peer: string): boolean => this.nodeOf(peer) !== null;
    const publisher = new ServicePublisher({ mesh, client, isNode, env });
    scheduler.every(SERVICES_INTERVAL_MS, 'published Services', () => publisher.poll());
    return publisher;
  }

  /**
   * Watches for the pod that will replace this one. The watch has its own `ResourceWatcher`, so
   * that policy enforcement does not wait for it to sync.
   */
  #watchForSuccessor(scheduler: Scheduler, signal: AbortSignal): void {
    const rollout = this.#rollout;
    if (rollout === null) return;
    const { client, env } = this.#components;
    const watcher = new ResourceWatcher(client, [rollout.kind], env);
    watcher.start();
    signal.addEventListener('abort', () => void watcher.stop());
    scheduler.every(ROLLOUT_INTERVAL_MS, 'rolling update', () => rollout.poll());
  }

  #stop(): void {
    this.#abort.abort();
    this.#components.second?.end();
    this.#components.member.leave();
    this.#router = null;
    this.#passwordSync = null;
    this.#isSetUp = false;
  }

  /**
   * Prepares to hand this node over to the router of a newer pod. It marks this pod as being on
   * standby, so that a restart of this container does not take the node back.
   */
  handOver(): void {
    this.#components.second?.close();
    this.#components.readyFile.standBy();
  }

  /**
   * Delays shutdown by `REPLACEMENT_POD_WAIT_MS` if this pod is being replaced. The delay keeps the
   * network up until the new pod takes over. It is needed because the DaemonSet controller deletes
   * an unready pod without waiting for its replacement to start. There is no delay if the
   * replacement needs this pod's resources.
   */
  async waitForReplacement(): Promise<void> {
    const { api, kubernetes, env } = this.#components;
    const { log } = env;
    if (this.#isLeaving) return;
    this.#isLeaving = true;
    // If the API server does not respond, assume that there is no replacement pod and shut down
    // immediately.
    const isAdmitted = await this.#rollout?.shutDown().catch(() => false);
    if (!isAdmitted && !(await api.isReplaced(kubernetes.nodeName).catch(() => false))) return;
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
    if (this.#passwordSync !== null) return this.#passwordSync;
    throw rotationError(
      this.#router === null
        ? STARTING
        : 'the other nodes could not learn it; set PASSWORD_SECRET to the Secret that holds it',
    );
  }

  /** Starts following the password Secret and removing deleted nodes from the network. */
  #startMembershipTasks(members: RouterMembershipOperations, scheduler: Scheduler): void {
    const { api, kubernetes, member, env } = this.#components;
    scheduler.every(MEMBERS_INTERVAL_MS, 'remove deleted nodes', () =>
      member.removeDeletedNodes(members, (peers) => this.#requirePasswordSync().rotate(peers)),
    );
    const secret = kubernetes.passwordSecret;
    if (secret === null) return;
    const sync = new PasswordSecretSync({
      members,
      secretName: `${secret.namespace}/${secret.name}`,
      read: () => api.readPassword(secret),
      write: (password, rotation) => api.writePassword(secret, password, rotation),
      cache: cachePassword,
      nodeCount: () => member.nodeCount(),
      env,
    });
    this.#passwordSync = sync;
    scheduler.every(PASSWORD_INTERVAL_MS, 'password Secret sync', async () => {
      // A deleted node may still be able to read the Secret, and would rejoin after its removal.
      if (!member.isDeleted()) await sync.poll();
    });
  }

  async #updateReadiness(): Promise<void> {
    const { readyFile } = this.#components;
    const health = this.#router?.reporter.health;
    // Once setup is complete, ignore problems on other nodes when reporting readiness. Otherwise
    // one broken node could make every Weave Net pod unready, and the DaemonSet controller would
    // replace them all at the same time.
    const state = this.#isSetUp ? health?.checkLocal() : await health?.ready();
    const { ok, text } = state ?? { ok: false, text: STARTING };
    if (readyFile.isStandby) return;
    if (ok) readyFile.write(this.#isSetUp ? null : 'the node is being set up');
    else readyFile.write(text);
  }

  async #setUp(
    router: NodeRouterServices,
    pods: PodCniOperations,
    scheduler: Scheduler,
    signal: AbortSignal,
  ): Promise<void> {
    const { second, member, env } = this.#components;
    const { health, log } = env;
    const pause = (ms: number): Promise<void> => sleep(ms, undefined, { signal });
    const notReadyReason = async (): Promise<string | null> => {
      const { ok, text } = await router.reporter.health.ready();
      return ok ? null : text;
    };
    if (second === null)
      await this.#setUpPrimary({ router, notReadyReason, pause, scheduler, signal });
    else {
      await setUpSecondaryNetwork({
        router: { notReadyReason },
        cluster: member,
        log,
        sleep: pause,
      });
      const host = await this.#components.host;
      const install = async (): Promise<void> => {
        const text = await host.installForMultus();
        health.set('Multus', text === null ? null : createWarning('multus-disabled', 'pods', text));
      };
      scheduler.every(MAINTENANCE_INTERVAL_MS, 'CNI plugin for Multus', install, true);
      second.begin(pods, router.names, scheduler);
    }
    this.#isSetUp = true;
    await this.#updateReadiness();
  }

  /** Sets up the node with Weave Net as the cluster's primary network. */
  async #setUpPrimary({
    router,
    notReadyReason,
    pause,
    scheduler,
    signal,
  }: SetUpContext): Promise<void> {
    const { kubernetes, api, member, env } = this.#components;
    const { log } = env;
    const { nodeName } = kubernetes;
    const host = await this.#components.host;
    const networkAvailable = (address: string) => api.networkAvailable(nodeName, address);
    const exposed = await setUpNode(kubernetes, {
      router: {
        notReadyReason,
        expose: async (cidr) => {
          const limit = AbortSignal.any([
            signal,
            AbortSignal.timeout(API_WRITE_REQUEST_TIMEOUT_MS),
          ]);
          const options = { masquerade: true, signal: limit };
          return await router.attachments
            .expose(cidr === null ? [] : [cidr], options)
            .catch(async (error) => {
              const reason = explainMissingQuorum((await router.reporter.report()).IPAM ?? null);
              throw reason === null ? error : new WeaveError('too-few-nodes', reason);
            });
        },
      },
      host,
      cluster: {
        notListed: () => member.notListed(),
        clash: () => member.clash(),
        networkAvailable,
      },
      log,
      sleep: pause,
    });
    const maintenance = new NodeMaintenance({
      host,
      router: {
        notReadyReason,
        workloadAddresses: async () => {
          const attachments = await router.attachments.list();
          return attachments.flatMap(({ target, cidrs }) =>
            target === EXPOSE_PSEUDO_CONTAINER_ID ? [] : cidrs,
          );
        },
        hide: async (cidr) => void (await router.attachments.hide([cidr])),
      },
      cluster: { node: () => member.ownNode(), networkAvailable },
      exposed,
      env,
    });
    for (const [name, check] of Object.entries(maintenance.checks)) {
      scheduler.every(MAINTENANCE_INTERVAL_MS, name, check);
      // Also run each check immediately, so that the bridge's addresses are saved to disk even if
      // the router restarts before the first scheduled check.
      await check().catch(() => {});
    }
  }
}
