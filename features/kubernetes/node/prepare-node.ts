/**
 * Runs the steps that precede the router's start on a Kubernetes node:
 *
 *   wait if on standby ─▶ wait for the API server ─▶ validate the saved state
 *   ─▶ get the password and the pod range ─▶ find peers
 */

import { readlinkSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { StateLock } from '../../../host/state-lock.js';
import { DEFAULT_SOCKET_PATH } from '../../../lib/api/host-resource-names.js';
import { createHttpTransport } from '../../../lib/api/io/http-transport.js';
import { RouterClient } from '../../../lib/api/router-client.js';
import { errorText } from '../../../lib/core/errors.js';
import { listLocalAddresses } from '../../../lib/sys/netlink/rtnetlink.js';
import { KubernetesApiError, KubernetesClient } from '../client/client.js';
import { ResourceWatcher } from '../client/resource-watcher.js';
import type { KubernetesConfig } from '../options.js';
import { assertNoClusterOverlap } from '../second-network/cluster-overlap-check.js';
import { SecondNetworkController } from '../second-network/second-network-controller.js';
import { ClusterApi } from './cluster-api.js';
import { raisePodCpuWeight } from './cpu-weight.js';
import { KubernetesNode } from './kubernetes-node.js';
import { ClusterMembershipController } from './membership-controller.js';
import type { NodeComponents, NodeDeps } from './node-components.js';
import { createNodeFileManager } from './node-file-manager.js';
import { PodRange } from './pod-range.js';
import { ReadinessFile, ROUTER_STARTING } from './readiness-file.js';
import type { NodeConfig } from './router-services.js';
import { findServiceRangeOverlap } from './service-range-overlap.js';
import { waitForCondition } from './set-up-node.js';
import { StaleStateCheck } from './stale-state-check.js';
import { type ReplacementRouterState, StandbyFailoverMonitor } from './standby-failover-monitor.js';
import { waitForNetworkPassword } from './wait-for-password.js';
import { WatchdogResponder } from './watchdog-responder.js';

const STANDBY_POLL_MS = 1_000;
const NODE_LIST_POLL_MS = 1_000;
/** How long a node that has pods waits for the node list before it starts without it. */
const PEERS_TIMEOUT_MS = 10_000;

/**
 * Prepares the node, and resolves when the router may start.
 * @throws {WeaveError} `api-access`
 */
export async function prepareNode(
  config: NodeConfig,
  kubernetes: KubernetesConfig,
  { processEnv, env, readConfig, readStoredRange }: NodeDeps,
): Promise<KubernetesNode> {
  const watchdog = new WatchdogResponder();
  const { log } = env;
  const { nodeName, connectsToNodes, passwordSecret } = kubernetes;
  // During a rolling update, the previous Weave Net pod may still be running on this node. This
  // client connects to that pod's router.
  const socket = { kind: 'unix', path: config.socketPath ?? DEFAULT_SOCKET_PATH } as const;
  const runningRouter = new RouterClient(createHttpTransport([socket]));
  const readinessFile = new ReadinessFile();
  const { wasReady } = readinessFile;
  // Detect whether the router is restarting after a crash, in which case the slow startup checks
  // are skipped. The readiness file survives container restarts, so it shows whether this pod was
  // ready and active before.
  const isRestart = wasReady && !readinessFile.isStandby;
  if (readinessFile.isStandby) await standBy(runningRouter, { config, readinessFile, env });
  readinessFile.write(ROUTER_STARTING);
  await raisePodCpuWeight(config.procPath, log);
  // Don't await this promise yet. It queries the container runtime, and a runtime that hangs must
  // not prevent the router from restarting.
  const nodeFiles = createNodeFileManager(config, processEnv, log);
  // Detect a router in another pod by checking the state lock and the API socket. Both checks are
  // needed, because the lock file and the socket are in different volumes, and the other pod may
  // mount only one of them.
  const lock = new StateLock(config, env);
  const isServed = async (): Promise<boolean> =>
    !lock.isFree() || (await runningRouter.isRunning());
  if (kubernetes.isSecondNetwork) (await nodeFiles).assertNotPrimaryNetwork();
  // Only a node that is already in service has a reason to start without the API server.
  const isInService = isRestart || (await nodeFiles).hasPods();
  const client = new KubernetesClient(processEnv);
  const api = new ClusterApi(client);
  const staleStateCheck = new StaleStateCheck(nodeName, { nodeFiles, api, log });
  const membership = new ClusterMembershipController(
    { nodeName, connectsToNodes, otherPeers: config.peers, isInService },
    {
      api,
      env,
      localAddresses: listLocalAddresses,
      onListed: (peer, configMapUid) => {
        staleStateCheck.saveRegistration(peer, configMapUid).catch((error: unknown) => {
          log.warn("failed to store this node's peer name", { error: errorText(error) });
        });
      },
    },
  );
  // Watch the cluster's nodes only during this preparation phase. The router starts a separate
  // watch once it is running.
  const nodeWatcher = new ResourceWatcher(client, membership.watchedResources, env);
  nodeWatcher.start();
  const nodes = () => membership.peers(PEERS_TIMEOUT_MS);
  if (!isInService) {
    await waitForCondition('the nodes are listed', { log, sleep }, async () => {
      if (await membership.waitForNodes(NODE_LIST_POLL_MS)) return null;
      const cause = nodeWatcher.failures[0]?.reason ?? 'it has not responded yet';
      const reason = `waiting for the API server at ${client.server}: ${cause}`;
      readinessFile.write(reason);
      return reason;
    });
  }
  // Check the saved state first, because the node may have to start with the password in it.
  if (!isRestart && !(await isServed())) await staleStateCheck.check();
  const { dbPrefix } = config;
  const passwords = {
    secret: passwordSecret,
    api,
    nodes,
    runningRouter,
    dbPrefix,
    readinessFile,
    log,
  };
  const password = await waitForNetworkPassword(passwords, processEnv['WEAVE_PASSWORD'], wasReady);
  const environmentVariables: Record<string, string | undefined> = { WEAVE_PASSWORD: password };
  const rangeDeps = { api: new ClusterApi(client), membership, readStoredRange, processEnv, env };
  const podRange = new PodRange(dbPrefix, rangeDeps);
  if (!kubernetes.isSecondNetwork) {
    await waitForCondition('the pod range is known', { log, sleep }, async () => {
      try {
        const [ipv4, ipv6] = (await podRange.find()).split(',');
        environmentVariables['IPALLOC_RANGE'] = processEnv['IPALLOC_RANGE'] || ipv4;
        environmentVariables['IPALLOC_RANGE6'] = processEnv['IPALLOC_RANGE6'] || ipv6;
        return null;
      } catch (error) {
        readinessFile.write(errorText(error));
        return errorText(error);
      }
    });
    config = readConfig(environmentVariables);
  }
  if (!isRestart) {
    const hasOtherRouter = await isServed();
    await waitForCondition('this node can run a router', { log, sleep }, async () => {
      const hasNodeList = await membership.waitForNodes(PEERS_TIMEOUT_MS);
      const problem = findStartupProblem({
        hasOtherRouter,
        hasNodeList,
        config,
        processEnv,
        nodeName,
        membership,
      });
      if (problem !== null) readinessFile.write(problem);
      return problem;
    });
  }
  const needsNodeList = connectsToNodes && !isRestart;
  const peers = needsNodeList && membership.nodeStates() !== null ? await nodes() : null;
  if (needsNodeList && peers === null) {
    log.warn('the node list is unavailable; connecting to the peers from the previous run');
  }
  await nodeWatcher.stop();
  if (kubernetes.isSecondNetwork && !isRestart && config.ipam !== null) {
    const serviceCidrs = await api.serviceRanges().catch((error: unknown) => {
      if (isInService || (error instanceof KubernetesApiError && error.status === 403)) return [];
      throw error;
    });
    const services = [...serviceCidrs, processEnv['KUBERNETES_SERVICE_HOST'] ?? ''];
    assertNoClusterOverlap(config.ipam.universe, { ...membership.addressRanges(), services });
  }
  const secondNetwork = kubernetes.isSecondNetwork
    ? new SecondNetworkController(
        { nodeName, procPath: config.procPath },
        { client, env, nodeUid: () => membership.ownNode()?.uid ?? null },
      )
    : null;
  secondNetwork?.listen();
  if (peers !== null) environmentVariables['KUBE_PEERS'] = peers.join(' ');
  if (connectsToNodes) {
    environmentVariables['IPALLOC_INIT'] = processEnv['IPALLOC_INIT'] || membership.ipamInitMode();
  }
  const created = {
    client,
    nodeFiles,
    api,
    membership,
    readinessFile,
    podRange,
    watchdog,
    secondNetwork,
    environmentVariables,
  };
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
  membership,
}: Pick<NodeComponents, 'config' | 'processEnv' | 'membership'> & {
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
  const node = membership.nodeWithOwnName();
  // Refuse to start without a Node object. Other nodes would treat this node as deleted and reclaim
  // its addresses.
  if (node === undefined) return `the cluster has no node "${nodeName}"`;
  const localAddresses = listLocalAddresses();
  if (
    node.internalIps.length > 0 &&
    !node.internalIps.some((address) => localAddresses.includes(address))
  ) {
    return `this pod is not on the host network of node "${nodeName}" (${node.internalIps.join(' and ')}); set "hostNetwork: true", and set HOSTNAME from spec.nodeName`;
  }
  return config.kubernetes?.isSecondNetwork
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
  { config, readinessFile, env }: Pick<NodeComponents, 'config' | 'readinessFile' | 'env'>,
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
  const standby = new StandbyFailoverMonitor(readinessFile.isReady, clock.nowMs());
  let reason: string | null = null;
  for (; reason === null; reason = standby.handleProbe(await state(), clock.nowMs())) {
    readinessFile.enterStandby();
    await sleep(STANDBY_POLL_MS);
  }
  log.warn('the replacement router failed; restarting the router in this pod', { reason });
}
