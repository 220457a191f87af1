/**
 * Starts the router's layers and features. This is the only file that imports all of them. Each
 * line uses only what is above it, and `scope` stops everything in the reverse order.
 *
 * During an upgrade, the old router forwards until step 4, which keeps the pause in traffic short.
 */

import { resolve } from 'node:path';
import { Enforcement, startAccess } from '../features/access/index.ts';
import { Dashboard, RttExchange, SurveyService } from '../features/dashboard/index.ts';
import { preloadDockerModules, startDocker } from '../features/docker/index.ts';
import { dockerStateSection } from '../features/docker/state.ts';
import { FeatureFacts } from '../features/facts.ts';
import { createGatewayRoutes, startGateway } from '../features/gateway/index.ts';
import { watchCluster } from '../features/kubernetes/index.ts';
import {
  createNetworkPolicies,
  createPolicyRoutes,
} from '../features/kubernetes/network-policy/index.ts';
import { startMembership, startRejoining } from '../features/membership/index.ts';
import { startMulticast } from '../features/multicast/index.ts';
import { startPublications } from '../features/publications/index.ts';
import type { HostContext, MeshContext } from '../host/context.ts';
import { guardWhileStopped, removeStaleTables, startHostRepairs } from '../host/index.ts';
import type { ResetReply } from '../lib/api/router-client.ts';
import type { RunningSettings } from '../lib/api/settings-endpoint.ts';
import { setEd25519Backend } from '../lib/core/crypto/host-key.ts';
import { formatPeerName } from '../lib/core/peer-name.ts';
import { loadEd25519Backend } from '../lib/sys/crypto/ed25519.ts';
import { CniService, cniStoreSection } from '../workloads/cni/index.ts';
import {
  preloadWorkloadModules,
  resolveAllocationRange,
  startRenumbering,
  startWorkloads,
} from '../workloads/index.ts';
import type { RouterContext } from './context.ts';
import { loadDataPlane } from './data-plane/index.ts';
import { createRouterHttpApi } from './http/index.ts';
import type { IdentityChange } from './peers/change-identity.ts';
import { createMeshContext, startPeerCommands } from './peers/index.ts';
import { createTakeOverChecks, inspectHost, lockAndLoadState } from './prepare-host.ts';
import { createLifecycleRoutes } from './process/http-routes.ts';
import { SystemdNotifier } from './process/systemd-notifier.ts';
import { startReporting } from './report/reporter.ts';
import { RouterTakeOver } from './upgrade/take-over.ts';

/** The link between an instance and the `Router` that starts, stops and replaces it. */
export interface Lifecycle {
  phase: 'starting' | 'ready' | 'resetting' | 'reset';
  /** Restarts the router with another peer name or host key. */
  changeIdentity(change: IdentityChange, previous: HostContext): void;
  /** Aborts startup by throwing a `WeaveError` if the router must stop or change its identity. */
  throwIfAborted(): void;
  /** Ends the process so that a new one can take over. */
  handOver(): void;
  describeSettings(): RunningSettings;
}

export type RouterInstance = Awaited<ReturnType<typeof startInstance>>;

/**
 * Starts all features. The caller must stop `base.scope` afterwards, even if this fails.
 * @throws {WeaveError} With a message for the user.
 */
export async function startInstance(base: RouterContext, lifecycle: Lifecycle) {
  const { env, store, kubernetes } = base;

  // 1. Load the stored state, and inspect the host without changing it.
  const takeOver = new RouterTakeOver(base.config, env);
  await lockAndLoadState(base, takeOver, () => lifecycle.phase === 'reset');
  const { ipam, previousRange } = resolveAllocationRange(base);
  const config = { ...base.config, ipam };
  const hostContext = await inspectHost({ ...base, config });
  const { localPeer, host } = hostContext;
  const changeIdentity = (change: IdentityChange) => lifecycle.changeIdentity(change, hostContext);

  // 2. Take over the state and the bridge. Saved rules apply before any frame is forwarded.
  // This runs after the data plane has stopped. In a take-over, the data plane keeps running.
  base.scope.add('DNS redirect', async () => {
    if (!base.linger.isHandingOver) await host.removeDnsRedirect();
  });
  const [dataPlane] = await Promise.all([
    loadDataPlane(hostContext),
    preloadWorkloadModules(config),
    preloadDockerModules(config),
  ]);
  lifecycle.throwIfAborted();
  // With kernel forwarding, the data plane must be opened before the mesh is created, so the old
  // router cannot linger. The kernel keeps forwarding without a router.
  const linger = !dataPlane.mayUseKernelForwarding;
  const oldRouter = await takeOver.finish(createTakeOverChecks(hostContext), { linger });
  const isTapHandedOver = linger && oldRouter !== null;
  if (!linger) await oldRouter?.stop();
  // The old router has saved its final state by now.
  store.load();
  await removeStaleTables(hostContext);
  const hadFirewall = await host.setUpBridge({ isTapHandedOver });
  const enforcement = await Enforcement.start(hostContext);
  // If no previous router has set up this host, a slow startup does not interrupt any traffic.
  if (!hadFirewall) await host.setUpFirewall();
  if (!isTapHandedOver) await dataPlane.open();

  // 3. Start everything that exchanges state with peers, so that it misses no message.
  setEd25519Backend(await loadEd25519Backend());
  lifecycle.throwIfAborted();
  const meshContext = createMeshContext(hostContext, { dataPlane, changeIdentity });
  const { peers } = meshContext;
  const facts = new FeatureFacts();
  const gateway = await startGateway({ ...meshContext, facts });
  const sections = [cniStoreSection, dockerStateSection];
  const workloads = await startWorkloads(meshContext, { sections, rules: enforcement });
  const context = { ...meshContext, ...workloads, facts };
  startMulticast(context, { dataPlane });
  const rttExchange = new RttExchange(context.mesh.records, env.clock.nowMs());
  const survey = new SurveyService(context);
  const docker = await startDocker(context, context.linger);
  const { sleeve } = dataPlane;
  const publications = startPublications({ ...context, sleeve });
  startAccess({ ...context, sleeve }, enforcement);
  context.register({ routes: createGatewayRoutes(gateway) });
  startMembership(context);

  // 4. Replace the old data plane (the pause begins), and connect to the peers (the pause ends).
  if (isTapHandedOver) {
    await oldRouter.stop();
    await dataPlane.open();
  }
  await peers.start();
  await peers.connect();
  lifecycle.throwIfAborted();
  await workloads.dnsListening;
  if (hadFirewall) await host.setUpFirewall();
  await workloads.names?.server.redirector.settle();
  peers.watchNetworkChanges();

  // 5. Start the local services. Network policies come before anything that can add a pod.
  const policies = await createNetworkPolicies(context);
  const cluster = await watchCluster(context, policies?.watchedResources ?? []);
  if (cluster !== null) await policies?.start(cluster);
  const cni = new CniService({ ...context, policies });
  kubernetes?.registerReport(context, cni);
  dataPlane.startFlowSampling();
  const api = createRouterHttpApi(context);
  const { reporter, findEndpoint } = await startReporting(context, { dataPlane, policies, api });
  if (policies !== null) context.register({ routes: createPolicyRoutes(policies, findEndpoint) });
  const dashboard = new Dashboard(context, { reporter, rttExchange, survey });
  const peerCommands = startPeerCommands(context, { dataPlane });
  startRejoining(context, { peerCommands, changeIdentity });
  await cni.start();

  // 6. Serve the routes that have been registered.
  const parts = { dataPlane, enforcement, gateway, publications, docker, policies };
  const prepareHandOver = (mayLinger: boolean): void => beginHandOver(context, parts, mayLinger);
  context.register({ routes: createStopRoutes(context, parts, lifecycle) });
  await api.start(context.features.flatMap(({ routes = [] }) => routes));
  peers.saveNameAndTargets();
  peers.startHostChecks();
  startHostRepairs(hostContext);
  lifecycle.phase = 'ready';

  // 7. Start the background work, such as DHCP and assigning the host's overlay address.
  dashboard.start();
  await workloads.serve(previousRange, context.routerInfo);
  await docker?.servePlugin();
  // Every feature has started its tables by now.
  await oldRouter?.release(() => host.reconciler.flushGuard.isInEffect);
  guardWhileStopped(context, () => !context.linger.isHandingOver && lifecycle.phase === 'ready');
  startRenumbering({ ...context, cni });
  const systemd = new SystemdNotifier(context, dataPlane.sleeve);
  systemd.notifyReady(`peer ${formatPeerName(localPeer)}`);
  await peers.initialDialsStarted;
  lifecycle.throwIfAborted();
  const { exit } = base;
  kubernetes?.start(context, { cni, cluster, reporter, peerCommands, exit });
  return { context, dataPlane, systemd, prepareHandOver };
}

type Started<Start extends (...args: never[]) => unknown> = Awaited<ReturnType<Start>>;

interface StoppedParts {
  readonly dataPlane: Started<typeof loadDataPlane>;
  readonly enforcement: Enforcement;
  readonly gateway: Started<typeof startGateway>;
  readonly publications: Started<typeof startPublications>;
  readonly docker: Started<typeof startDocker>;
  readonly policies: Started<typeof createNetworkPolicies>;
}

/** Makes the next stop leave the host to a successor, and forward until that is ready if it may. */
function beginHandOver(
  { config, linger, host }: RouterContext & HostContext,
  { dataPlane, docker }: Pick<StoppedParts, 'dataPlane' | 'docker'>,
  mayLinger: boolean,
): void {
  if (config.socketPath !== null) {
    linger.beginHandOver({
      controlSocketPath: config.socketPath,
      keepsForwarding: mayLinger && dataPlane.kernelForwarding.transport === null,
      removeFlushGuard: host.reconciler.flushGuard.freeze(),
    });
  }
  docker?.resolvers.prepareHandOver();
}

/** Serves the requests that end an instance, each of which has steps before `scope` stops. */
function createStopRoutes(
  context: RouterContext & MeshContext & Started<typeof startWorkloads>,
  { dataPlane, enforcement, gateway, publications, docker, policies }: StoppedParts,
  lifecycle: Lifecycle,
) {
  const { config, host } = context;
  /** Implements `weave reset`. The state files are deleted later, when the router stops. */
  const reset = async (): Promise<ResetReply> => {
    context.stopExposing();
    if (lifecycle.phase !== 'reset') lifecycle.phase = 'resetting';
    context.runner.leave();
    // Remove the Docker integration first, while its containers can still be disconnected cleanly.
    const problems = (await docker?.discard()) ?? [];
    await context.discard();
    // A running data plane would recreate the TAP device as soon as it was deleted.
    await dataPlane.sleeve.close();
    await policies?.stop();
    await enforcement.stop();
    await publications.stop();
    await gateway.scope.stop();
    await host.tearDown();
    await context.ipam?.stop();
    lifecycle.phase = 'reset';
    return { dbPrefix: resolve(config.dbPrefix), problems };
  };
  return createLifecycleRoutes({
    reset,
    stop: () => {
      context.names?.hostResolver.withdraw();
      context.exit(null);
    },
    handOver: (mayLinger) => {
      beginHandOver(context, { dataPlane, docker }, mayLinger);
      lifecycle.handOver();
    },
    describeSettings: lifecycle.describeSettings,
  });
}
