/**
 * Runs the steps that precede the router's start on a Kubernetes node:
 *
 *   wait if on standby ─▶ wait for the API server ─▶ validate the saved state
 *   ─▶ create the ConfigMap ─▶ get the password and the pod range ─▶ find peers
 */

import { setTimeout as sleep } from 'node:timers/promises';
import { StateLock } from '../../../host/state-lock.ts';
import { DEFAULT_SOCKET_PATH } from '../../../lib/api/host-resource-names.ts';
import { createHttpTransport } from '../../../lib/api/io/http-transport.ts';
import { RouterClient } from '../../../lib/api/router-client.ts';
import { errorText } from '../../../lib/core/errors.ts';
import { listLocalAddresses } from '../../../lib/sys/netlink/rtnetlink.ts';
import { hasStatus, KubernetesClient } from '../client/client.ts';
import { ResourceWatcher } from '../client/resource-watcher.ts';
import type { Environment, KubernetesConfig, NodeConfig } from '../options.ts';
import { SecondNetworkController } from '../second-network/second-network-controller.ts';
import { ClusterApi } from './cluster-api.ts';
import type { NodeContext } from './context.ts';
import { raisePodCpuWeight } from './cpu-weight.ts';
import { waitForNetworkPassword } from './initial-password.ts';
import { KubernetesNode } from './kubernetes-node.ts';
import { ClusterMembershipController } from './membership-controller.ts';
import { createIdentityFile, NetworkIdentity } from './network-identity.ts';
import { createNodeFileManager } from './node-file-manager.ts';
import { PodRange, type ReadStoredRange } from './pod-range.ts';
import { PasswordCache, ReadinessFile, ROUTER_STARTING, WatchdogResponder } from './pod-volume.ts';
import { waitForCondition } from './set-up-node.ts';
import { type ReplacementRouterState, StandbyFailoverMonitor } from './standby-failover-monitor.ts';
import { assertNoClusterOverlap, findStartupProblem } from './startup-checks.ts';

const STANDBY_POLL_MS = 1_000;
const NODE_LIST_POLL_MS = 1_000;

export interface NodeDeps extends Pick<NodeContext, 'processEnv' | 'env'> {
  /** Parses the configuration again, with additional environment variables. */
  readonly readConfig: (variables: Environment) => NodeConfig;
  readonly readStoredRange: ReadStoredRange;
}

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
  const { connectsToNodes, isSecondNetwork } = kubernetes;
  const socket = { kind: 'unix', path: config.socketPath ?? DEFAULT_SOCKET_PATH } as const;
  const runningRouter = new RouterClient(createHttpTransport([socket]));
  const readinessFile = new ReadinessFile();
  const identityFile = createIdentityFile(config.dbPrefix, env);
  // A router whose network has been abandoned starts like that of a new pod.
  const wasReady = readinessFile.wasReady && !identityFile.peek()?.isAbandoned;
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
  if (isSecondNetwork) (await nodeFiles).assertNotPrimaryNetwork();
  // Only a node that is already in service has a reason to start without the API server.
  const isInService = isRestart || (await nodeFiles).hasPods();
  const client = new KubernetesClient(processEnv);
  const api = new ClusterApi(client);
  const passwordCache = new PasswordCache();
  const base = {
    config,
    kubernetes,
    processEnv,
    env,
    client,
    api,
    nodeFiles,
    readinessFile,
    passwordCache,
  };
  const membership = new ClusterMembershipController({
    ...base,
    otherPeers: config.peers,
    isInService,
    localAddresses: listLocalAddresses,
    onListed: (peer, configMapUid) => {
      identity.saveRegistration(peer, configMapUid).catch((error: unknown) => {
        log.warn("failed to store this node's peer name", { error: errorText(error) });
      });
    },
  });
  const identityDeps = { ...base, api: new ClusterApi(client), membership };
  const identity = new NetworkIdentity(identityDeps, identityFile);
  let context: NodeContext = { ...base, membership, identity };
  // Watch the cluster's nodes only during this preparation phase. The router starts a separate
  // watch once it is running.
  const nodeWatcher = new ResourceWatcher(client, membership.watchedResources, env);
  nodeWatcher.start();
  if (!isInService) {
    await waitUntil(context, 'the nodes are listed', async () => {
      if (await membership.waitForNodes(NODE_LIST_POLL_MS)) return null;
      const cause = nodeWatcher.failures[0]?.reason ?? 'it has not responded yet';
      return `waiting for the API server at ${client.server}: ${cause}`;
    });
  }
  // Check the saved state first, because the node may have to start with the password in it.
  if (!isRestart && !(await isServed())) await identity.discardStaleState();
  if (!isInService && (await nodeFiles).storedStateVersion() === null) {
    await waitUntil(context, 'the weave-net ConfigMap exists', () =>
      identity.createRecord().then(() => null),
    );
  }
  const initial = await waitForNetworkPassword(context, wasReady);
  const isEncrypted = initial.kind !== 'unencrypted';
  // Without the variable, the router uses its saved credentials.
  const environmentVariables: Record<string, string | undefined> = {
    WEAVE_PASSWORD: initial.kind === 'password' ? initial.password : isEncrypted ? undefined : '',
  };
  // Protocol version 3 needs a password.
  if (identityFile.peek()?.refusesLegacy && isEncrypted && config.maxProtocolVersion === 3)
    environmentVariables['WEAVE_MIN_PROTOCOL_VERSION'] =
      processEnv['WEAVE_MIN_PROTOCOL_VERSION'] || '3';
  const podRange = new PodRange(context, readStoredRange);
  if (!isSecondNetwork) {
    await waitUntil(context, 'the pod range is known', async () => {
      const [ipv4, ipv6] = (await podRange.find()).split(',');
      environmentVariables['IPALLOC_RANGE'] = processEnv['IPALLOC_RANGE'] || ipv4;
      environmentVariables['IPALLOC_RANGE6'] = processEnv['IPALLOC_RANGE6'] || ipv6;
      return null;
    });
    context = { ...context, config: readConfig(environmentVariables) };
  }
  if (!isRestart) {
    const hasOtherRouter = await isServed();
    await waitUntil(context, 'this node can run a router', () =>
      findStartupProblem(context, hasOtherRouter),
    );
  }
  const needsNodeList = connectsToNodes && !isRestart;
  const peers = needsNodeList && membership.nodes.isComplete ? await membership.peers() : null;
  if (needsNodeList && peers === null) {
    log.warn('the node list is unavailable; connecting to the peers from the previous run');
  }
  await nodeWatcher.stop();
  if (isSecondNetwork && !isRestart && config.ipam !== null) {
    const serviceCidrs = await api.serviceRanges().catch((error: unknown) => {
      if (isInService || hasStatus(error, 403)) return [];
      throw error;
    });
    const services = [...serviceCidrs, processEnv['KUBERNETES_SERVICE_HOST'] ?? ''];
    assertNoClusterOverlap(config.ipam.universe, { ...membership.nodes.addressRanges(), services });
  }
  const secondNetwork = isSecondNetwork ? new SecondNetworkController(context) : null;
  secondNetwork?.listen();
  if (peers !== null) environmentVariables['KUBE_PEERS'] = peers.join(' ');
  // No node votes on the first ring, because the API server picks the founder.
  if (connectsToNodes)
    environmentVariables['IPALLOC_INIT'] = processEnv['IPALLOC_INIT'] || 'observer';
  return new KubernetesNode(context, { podRange, watchdog, secondNetwork, environmentVariables });
}

/** Waits until `probe` returns null. Meanwhile, its message or error is why the pod is unready. */
function waitUntil(
  { env, readinessFile }: NodeContext,
  description: string,
  probe: () => Promise<string | null>,
): Promise<void> {
  return waitForCondition(description, { log: env.log, sleep }, async () => {
    const reason = await probe().catch(errorText);
    if (reason !== null) readinessFile.write(reason);
    return reason;
  });
}

/**
 * Waits on standby while the router of a newer pod serves this node, and resolves if that router
 * fails. This process must not exit in the meantime. The kubelet would restart it, and the
 * restarted process would take the node back from the newer router.
 */
async function standBy(
  running: RouterClient,
  { config, readinessFile, env }: Pick<NodeContext, 'config' | 'readinessFile' | 'env'>,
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
