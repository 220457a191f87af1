/**
 * Creates and starts the router's features. This is the only file that imports all of them.
 *
 * During an upgrade, the old router forwards for as long as possible, which keeps the pause short:
 *
 *   1. State       Read the stored state and inspect the host. The old router keeps running.
 *   2. Forwarding  Load the data plane threads, take over the state and set up the bridge. Ports
 *                  protected by `weave allow` rules are blocked before any frame is forwarded.
 *   3. Mesh        Create everything that exchanges state with peers, so that no message is missed.
 *                  Then replace the old data plane (the pause begins) and connect (the pause ends).
 *   4. Services    Start network policies before anything can add a pod, then CNI.
 *   5. API         Serve the routes of all features. The router is ready after this step.
 *   6. Background  Start background work, such as DHCP and assigning the host's overlay address.
 *
 * Features stop in the reverse order of their registration, even after a failed start. If a feature
 * starts its components in different steps, the feature itself registers each component with
 * `context.shutdown`.
 */

import { existsSync } from 'node:fs';
import { resolve } from 'node:path';
import { createDashboard, subscribeToPeerRtts } from '../features/dashboard/index.js';
import { createDockerFeature, preloadDockerModules } from '../features/docker/index.js';
import { dockerStateSection } from '../features/docker/state.js';
import { startExitNodeFeature } from '../features/gateway/exit-node/index.js';
import { startLanGateway } from '../features/gateway/lan/index.js';
import { watchCluster } from '../features/kubernetes/index.js';
import { createNetworkPolicyFeature } from '../features/kubernetes/network-policy/index.js';
import { startMembership, startRejoining } from '../features/membership/index.js';
import { createMulticastFeature } from '../features/multicast/index.js';
import {
  type AllowRulesFeature,
  assertNoSavedRules,
  createRuleEnforcement,
  startAllowRulesFeature,
} from '../features/rules/index.js';
import type { HostFeature } from '../host/index.js';
import { removeStaleTables } from '../host/index.js';
import { StateFileName } from '../lib/api/host-resource-names.js';
import type { ResetReply } from '../lib/api/router-client.js';
import type { RouterFeature } from '../lib/api/router-feature.js';
import { setEd25519Backend } from '../lib/core/crypto/host-key.js';
import { type Cidr, FAMILIES } from '../lib/core/ip.js';
import { formatPeerName } from '../lib/core/peer-name.js';
import { loadEd25519Backend } from '../lib/sys/crypto/ed25519.js';
import type { PolicyAuthority } from '../mesh/members/enforced-policies.js';
import { createCniFeature } from '../workloads/cni/index.js';
import { cniStoreSection } from '../workloads/cni/state.js';
import {
  preloadWorkloadModules,
  resolveAllocationRange,
  startWorkloads,
} from '../workloads/index.js';
import { createRouterTakeOver } from './create-take-over.js';
import { loadDataPlane } from './data-plane/index.js';
import { createRouterHttpApi } from './http/index.js';
import { inspectHost } from './inspect-host.js';
import type { RouterInstanceContext, RouterInstanceDeps } from './instance-context.js';
import { lockAndLoadState } from './lock-and-load-state.js';
import {
  createPeerApi,
  createPeerManagementFeature,
  type PeerApi,
  type PeerManagementFeature,
} from './peers/index.js';
import { createLifecycleRoutes } from './process/http-routes.js';
import { SystemdNotifier } from './process/systemd-notifier.js';
import { type StatusReportingFeature, startReporting } from './report/index.js';
import type {
  AllRouterComponents,
  HostAndMeshComponents,
  HostNetworkingComponents,
  RunningComponents,
} from './started-components.js';
import { formatResetCommand } from './state/format-reset-command.js';
import type { RouterTakeOver } from './upgrade/take-over.js';

export class RouterInstance {
  /**
   * The component that manages the bridge and the firewall. It is null until the host has been
   * inspected during startup.
   */
  host: HostFeature | null = null;
  /**
   * The configuration and services that all features share. The object is replaced once during
   * startup, because the stored state can override the configured IP allocation range.
   */
  context: RouterInstanceContext;
  readonly #deps: RouterInstanceDeps;
  /** The features created so far, in start order. */
  readonly #features: RouterFeature[] = [];
  #isReady = false;
  #wasReset = false;

  constructor(context: RouterInstanceContext, deps: RouterInstanceDeps) {
    this.context = context;
    this.#deps = deps;
  }

  /**
   * Starts all features. The caller must call `stop` afterwards, even if this fails.
   * @throws {WeaveError} With a message for the user.
   */
  async start(): Promise<RunningComponents> {
    const takeOver = createRouterTakeOver(this, this.#deps);
    await lockAndLoadState(this.context, takeOver, () => this.#wasReset);
    const { config, members, store } = this.context;
    if (!members.isEncrypted) assertNoSavedRules(store.state, formatResetCommand(config.dbPrefix));
    const { ipam, previousRange } = resolveAllocationRange(this.context.config, this.context);
    this.context = { ...this.context, config: { ...this.context.config, ipam } };
    this.host = this.#addFeature('firewall', await inspectHost(this.context));

    const forwarding = await this.#startForwarding(this.host, takeOver);
    const mesh = await this.#createMesh(forwarding);
    await this.#connectToPeers(mesh);
    const parts = await this.#startServices(mesh);
    await this.#startApi(parts);
    await this.#startBackgroundWork(parts, previousRange);

    const systemdNotifier = this.#notifyServiceManager(parts);
    const { connectionService } = parts.peers;
    await connectionService.initialDialsStarted;
    this.#deps.checkIdentity();
    this.#startKubernetesNode(parts);
    return { systemdNotifier, connectionService, flowSampler: parts.dataPlane.flowSampler };
  }

  /** Stops all features. The bridge, the workloads and their addresses are left in place. */
  stop(): Promise<void> {
    this.context.env.scheduler.stop();
    return this.context.shutdown.run();
  }

  /**
   * Registers a feature as running, so that it is stopped on shutdown, and returns it. If `feature`
   * is null, which means that it is disabled, nothing is registered.
   */
  #addFeature<F extends RouterFeature | null>(name: string, feature: F): F {
    if (feature === null) return feature;
    this.#features.push(feature);
    this.context.shutdown.add(name, () => feature.stop?.());
    return feature;
  }

  async #startForwarding(
    hostFeature: HostFeature,
    takeOver: RouterTakeOver,
  ): Promise<HostNetworkingComponents> {
    const { config, env, store } = this.context;
    const { peerName: localPeer, host, hostDeps } = hostFeature;
    const rules = createRuleEnforcement(config, { env, store, host, hostDeps });
    this.#addFeature('rule enforcement', rules);
    const preload = async (): Promise<void> => {
      await preloadWorkloadModules(config);
      await preloadDockerModules(config);
    };
    const dataPlane = await loadDataPlane(this.context, {
      localPeer,
      host,
      onFatalError: this.#deps.onExit,
    });
    this.#addFeature('forwarding', dataPlane);
    if (takeOver.isPending) await preload();
    // With kernel forwarding, the data plane must be opened before the mesh is created, so the old
    // router cannot linger. The kernel keeps forwarding without a router.
    const oldRouter = await takeOver.finish({ linger: !dataPlane.mayUseKernelForwarding });
    store.load();
    const usesExitNode = existsSync(`${config.dbPrefix}${StateFileName.exitNodeMarker}`);
    await removeStaleTables(config.bridge, usesExitNode, hostDeps);
    const hasOldRules = await host.setUpBridge({ isTapHandedOver: oldRouter !== null });
    await rules.start();
    // If no previous router has set up this host, a slow startup does not interrupt any traffic.
    if (!hasOldRules) await Promise.all([host.setUpRules(), preload()]);
    if (oldRouter === null) await dataPlane.open();
    return { hostFeature, rules, dataPlane, hasOldRules, oldRouter };
  }

  /**
   * Creates the mesh and the features that exchange state with peers. No connections are opened
   * yet.
   */
  async #createMesh(parts: HostNetworkingComponents): Promise<HostAndMeshComponents> {
    const { config, env, store, shutdown } = this.context;
    const { onIdentityChange, kubernetes } = this.#deps;
    const { hostFeature, rules, dataPlane } = parts;
    const { peerName: name, host, hostDeps } = hostFeature;
    const shared = { env, store, shutdown, name, host, hostDeps };

    setEd25519Backend(await loadEd25519Backend());
    const peers = createPeerManagementFeature(this.context, {
      ...shared,
      localPeer: name,
      dataPlane,
      onIdentityChange,
    });
    this.#addFeature('peers', peers);
    const { connectionService, members } = peers;
    const { mesh } = connectionService;
    const isSynced = (): boolean => connectionService.isInitialSyncDone();

    const multicast = createMulticastFeature(name, {
      env,
      mesh,
      dataPlane: dataPlane.sleeve,
      dataPlaneStatus: dataPlane.status,
      listWorkloads: () => workloads.attachments.listWorkloads(),
      portSecurityReport: () => host.portSecurity.report(),
    });
    this.#addFeature('multicast groups', multicast);
    const rttExchange = subscribeToPeerRtts(mesh, env);
    const authority: PolicyAuthority | null = members && {
      members,
      assertAdmin: () => membership?.service.assertAdmin(),
      flush: () => this.context.members.flush(),
      isSynced: () => mesh.isMembershipSynced(),
      nicknameOf: (peer) =>
        members.hostNames.nameOf(peer) ||
        mesh.topology.peers.get(peer)?.nickname ||
        store.state.memberNicknames[formatPeerName(peer)] ||
        formatPeerName(peer),
    };
    // The access rules depend on the LAN gateway, so they start later.
    let blocksPing: AllowRulesFeature['blocksPing'] = () => false;
    const lanGateway = startLanGateway(config, {
      ...shared,
      mesh,
      authority,
      isSynced,
      blocksPing: (address) => blocksPing(address),
    });
    this.#addFeature('LAN gateway', lanGateway);
    const exitNode = await startExitNodeFeature(config, {
      ...shared,
      mesh,
      authority,
      enableForwarding: () => lanGateway.check(),
      setPeerLookup: (lookUp) => connectionService.hostnameResolver.setPreferredLookup(lookUp),
    });
    this.#addFeature('exit node', exitNode);

    const sections = [cniStoreSection, dockerStateSection];
    const workloads = await startWorkloads(config, {
      ...shared,
      peering: connectionService,
      watchHost: (peer) => peers.liveness.watch(peer),
      members,
      sections,
    });
    this.#addFeature('workloads', workloads);
    const { ipam, names, vms } = workloads;
    if (peers.hostNaming !== null) peers.hostNaming.dns = names;

    const docker = await createDockerFeature(config, {
      ...shared,
      ...workloads,
      mesh,
      hasRemoteNames: isSynced,
      linger: this.context.linger,
    });

    const kubernetesNodeOf = (peer: string): string | null => kubernetes?.nodeOf(peer) ?? null;
    const membership = startMembership(this.context, peers, {
      ipam,
      kubernetesNodeOf,
      describeEndingNames: (hosts) => allow.describeRemoval(hosts),
      ...(kubernetes && { storeInSecret: kubernetes.storeNewPassword.bind(kubernetes) }),
    });
    this.#addFeature('membership', membership);

    const nickname = (): string => mesh.topology.self.nickname;
    const identities = names && {
      names,
      workloads: workloads.workloads.registry,
      containers: workloads.containers,
      containerEvents: workloads.workloads,
      vms,
      nickname,
      hasLostNames: (id: string, port: string) =>
        workloads.hasUnknownNames(id) || (docker?.hasLostLease(port, id) ?? false),
    };
    const { isGatewayFor, listOffers, listRoutedNetworks } = lanGateway;
    const networks = {
      isGatewayFor,
      listOffers,
      listRoutedNetworks,
      allocationRange: config.ipam?.universe ?? null,
    };
    const allow = startAllowRulesFeature({
      ...shared,
      ...networks,
      mesh,
      authority,
      identities,
      enforcement: rules,
      hasRemoteNames: isSynced,
    });
    blocksPing = allow.blocksPing;
    this.#addFeature('allow rules', allow);

    this.#addFeature('Docker', docker)?.startResolvers();
    const features = { multicast, lanGateway, exitNode, workloads, membership, docker };
    return { ...parts, ...features, peers, rttExchange };
  }

  async #connectToPeers(parts: HostAndMeshComponents): Promise<void> {
    const { hostFeature, hasOldRules, oldRouter, dataPlane, workloads } = parts;
    const { connectionService } = parts.peers;
    if (oldRouter !== null) {
      await oldRouter.stop();
      await dataPlane.open();
    }
    await connectionService.start();
    await connectionService.connect();
    this.#deps.checkIdentity();
    await workloads.dnsListening;
    if (hasOldRules) await hostFeature.host.setUpRules();
    connectionService.watchNetworkChanges();
  }

  async #startServices(parts: HostAndMeshComponents): Promise<AllRouterComponents> {
    const { config, env, store, version } = this.context;
    const { processEnv, kubernetes } = this.#deps;
    const { hostFeature, dataPlane, peers, rttExchange, workloads } = parts;
    const { attachments, ipam, arpProber } = workloads;
    const { host, hostDeps } = hostFeature;
    const shared = { env, store, version, processEnv, host, hostDeps };

    const findEndpoint: StatusReportingFeature['findEndpoint'] = (name) =>
      reporting.findEndpoint(name);
    const policies = await createNetworkPolicyFeature(config, {
      ...shared,
      findEndpoint,
      mesh: peers.connectionService.mesh,
      ranges: ipam && { universe: ipam.universe, list: () => ipam.client.status().entries },
    });
    const cluster = await watchCluster(policies?.watchedResources ?? [], { ...shared, kubernetes });
    this.#addFeature('cluster watch', cluster);
    if (cluster !== null) await this.#addFeature('network policies', policies)?.start(cluster);

    const podIpFamilies = () => kubernetes?.podFamilies ?? FAMILIES;
    const cni = createCniFeature(config, {
      ...shared,
      ...workloads,
      podIpFamilies,
      kubernetes,
      policies,
    });
    this.#addFeature('CNI service', cni);
    this.#addFeature('pod network report', kubernetes?.podNetwork(cni) ?? null);
    this.#addFeature('installation', this.#deps.installation);
    dataPlane.startFlowSampling();
    workloads.startWatching(peers.routerInfo);

    const api = createRouterHttpApi(this.context);
    const features = this.#features;
    const isReady = (): boolean => this.#isReady;
    const sources = { features, dataPlane, peers, workloads, policies, api, isReady };
    const reporting = await startReporting(this.context, sources);
    this.#addFeature('reporting', reporting);

    const { reporter } = reporting;
    const dashboard = createDashboard({
      ...shared,
      mesh: peers.connectionService.mesh,
      rttExchange,
      report: reporter.report,
      probeReadiness: () => reporter.health.checkReadiness(),
      attachments: () => attachments.list(),
      takeEvents: () => [
        ...(parts.membership?.monitor.takeEvents() ?? []),
        ...features.flatMap((feature) => feature.takeEvents?.() ?? []),
      ],
    });
    this.#addFeature('dashboard', dashboard);

    const { sleeve } = dataPlane;
    const localMacs = async () => (await attachments.list()).map(({ mac }) => mac);
    const assertAdmin = (): void => parts.membership?.service.assertAdmin();
    const peerDeps = { sleeve, arpProber, ipam, localMacs, assertAdmin };
    const peerApi = createPeerApi(this.context, peers, peerDeps);
    this.#addFeature('peer commands', peerApi);
    this.#addFeature('rejoining', this.#startRejoining(peers, peerApi));
    return { ...parts, policies, cni, api, reporting, dashboard, peerApi };
  }

  #startRejoining({ connectionService }: PeerManagementFeature, { commands }: PeerApi) {
    const { config, env, members: store } = this.context;
    const { dbPrefix, port, name, kubernetes } = config;
    return startRejoining(
      { dbPrefix, port, isNameConfigured: name !== null, isKubernetesNode: kubernetes !== null },
      {
        env,
        store,
        connect: async (peer) => {
          await commands.connect([peer], false);
          connectionService.runner.handleNetworkChange(new Set());
        },
        restart: ({ isRenamed }) => this.#deps.onIdentityChange({ type: 'joined', isRenamed }),
      },
    );
  }

  async #startApi(parts: AllRouterComponents): Promise<void> {
    const { hostFeature, dataPlane, peers, multicast, workloads, cni, api } = parts;
    await cni.start({
      expose: (addresses, options) => workloads.attachments.expose(addresses, options),
      isReady: () => this.#isReady,
    });
    const lifecycle = createLifecycleRoutes({
      reset: () => this.#reset(parts),
      stop: () => this.#requestStop(parts),
      handOver: (mayLinger) => {
        const { linger, config } = this.context;
        if (mayLinger && dataPlane.kernelForwarding.transport === null)
          linger.enable(config.socketPath);
        parts.docker?.prepareHandOver();
        this.#deps.onHandOver();
      },
      describeSettings: () => ({
        ...this.#deps.describeOptions(),
        ...this.context.members.describe(),
      }),
    });
    await api.start([...lifecycle, ...this.#features.flatMap(({ routes = [] }) => routes)]);

    peers.connectionService.saveNameAndTargets();
    hostFeature.startPeriodicChecks((hasLegacyContainers) =>
      multicast.setReceiveAllGroups('workloads', hasLegacyContainers ? 'legacy-containers' : null),
    );
    peers.connectionService.startHostChecks();
    this.#isReady = true;
  }

  async #startBackgroundWork(
    parts: AllRouterComponents,
    previousRange: Cidr | null,
  ): Promise<void> {
    const { dashboard, workloads, docker, cni, rules } = parts;
    dashboard.start();
    await workloads.serve(previousRange);
    await docker?.start();
    workloads.finishStart({ docker, cni, rules });
  }

  #notifyServiceManager({ hostFeature, dataPlane }: AllRouterComponents): SystemdNotifier {
    const { env, shutdown } = this.context;
    const { processEnv } = this.#deps;
    const service = new SystemdNotifier(
      { socketPath: processEnv['NOTIFY_SOCKET'], watchdogMicros: processEnv['WATCHDOG_USEC'] },
      { log: env.log, dataPlaneLoopAgeMs: () => dataPlane.sleeve.loopAgeMs() },
    );
    service.notifyReady(`peer ${formatPeerName(hostFeature.peerName)}`);
    shutdown.add('service manager', () => service.notifyStopping());
    return service;
  }

  #startKubernetesNode(parts: AllRouterComponents): void {
    const { kubernetes } = this.#deps;
    if (kubernetes === null) return;
    const { hostFeature, peers, workloads, membership, cni, reporting, peerApi } = parts;
    const router = {
      peers: peerApi.commands,
      members: peers.members &&
        membership && {
          members: peers.members,
          connections: () => peers.connectionService.runner.status().connections,
          rotateTo: membership.service.rotateTo.bind(membership.service),
        },
      attachments: workloads.attachments,
      names: workloads.names,
      reporter: reporting.reporter,
    };
    const { env } = this.context;
    this.#addFeature(
      'node setup',
      kubernetes.start(router, { env, cni, name: hostFeature.peerName }),
    );
  }

  /** Implements `weave stop`: asks the process to shut down. */
  #requestStop({ workloads }: AllRouterComponents): void {
    workloads.names?.hostResolver.withdraw();
    this.#deps.onExit(null);
  }

  /**
   * Implements `weave reset`: stops forwarding and removes the bridge, the firewall rules and the
   * workloads' interfaces. The state files are deleted later, when the router stops.
   */
  async #reset(parts: AllRouterComponents): Promise<ResetReply> {
    const { hostFeature, rules, dataPlane, peers, lanGateway, workloads, policies, docker } = parts;
    workloads.stopExposing();
    this.#isReady = false;
    peers.connectionService.runner.leave();
    // Remove the Docker integration first, while its containers can still be disconnected
    // cleanly.
    const problems = (await docker?.discard()) ?? [];
    await workloads.discard();
    // Stop the data plane before tearing down the host's interfaces. A running data plane would
    // recreate the TAP device as soon as it was deleted.
    await dataPlane.sleeve.close();
    await policies?.stop();
    await rules.stop();
    await lanGateway.stopChecks();
    await parts.exitNode.stop();
    await hostFeature.host.tearDown();
    await workloads.ipam?.stop();
    this.#wasReset = true;
    return { dbPrefix: resolve(this.context.config.dbPrefix), problems };
  }
}
