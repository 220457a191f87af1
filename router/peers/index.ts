/**
 * The entry point for peer management. It provides two features: the connections to peers, and the
 * API for commands such as `weave connect`. They are created separately because they start at
 * different stages of the router's startup.
 */

import {
  findForkWarning,
  HostNaming,
  JoinService,
  loadOrCreateHostKey,
} from '../../features/membership/index.js';
import type { RouterFeature } from '../../lib/api/router-feature.js';
import { toDnsLabel } from '../../lib/core/domain-name.js';
import { readKernelBootId } from '../../lib/core/io/boot-id.js';
import type { NetworkMembership } from '../../mesh/members/network-membership.js';
import type { MeshStatus } from '../../mesh/mesh-status-types.js';
import {
  findForwardingLoopWarning,
  findIpv6RangeWarning,
  findUnreadableRecordWarning,
} from './health-warnings.js';
import { createLivenessRoute, createPeerApiRoutes } from './http-routes.js';
import { registerPeerMetrics } from './metrics.js';
import { collectNetworkOptions } from './network-wide-options.js';
import { PeerCommands, type PeerCommandsDeps } from './peer-commands.js';
import {
  PeerConnectionService,
  type PeerConnectionServiceDeps,
  type PeerManagementContext,
} from './peer-connection-service.js';
import { PeerLivenessChecker } from './peer-liveness-checker.js';
import { findPeerNameChangeWarning } from './peer-name-conflict.js';
import { RouterInfoExchange } from './router-info-exchange.js';

const BOOT_ID_CHARS = 8;

export interface PeerManagementFeature extends RouterFeature {
  readonly connectionService: PeerConnectionService;
  /** The list of hosts that are members of the network, or null if the network has no password. */
  readonly members: NetworkMembership | null;
  readonly routerInfo: RouterInfoExchange;
  readonly liveness: PeerLivenessChecker;
  readonly joinService: JoinService;
  /** Null if the network has no password, and therefore no certified host names. */
  readonly hostNaming: HostNaming | null;
  /**
   * Returns the status of the mesh. It also lists configured peers whose hostnames have not been
   * resolved yet.
   */
  meshStatus(): MeshStatus;
}

/**
 * Creates the components that connect this router to its peers. No sockets are opened until
 * `peering.start()` is called.
 */
export function createPeerManagementFeature(
  context: PeerManagementContext,
  deps: PeerConnectionServiceDeps,
): PeerManagementFeature {
  const { config, env, store, version } = context;
  const { localPeer, hostDeps } = deps;
  const members = context.membershipStore.open(localPeer);
  const connectionService = new PeerConnectionService(context, deps);
  const { mesh, runner, hostnameResolver } = connectionService;
  const bootId = readKernelBootId().slice(0, BOOT_ID_CHARS);
  const routerInfo = new RouterInfoExchange(localPeer, version, mesh.records, env.clock, bootId);
  const liveness = new PeerLivenessChecker({
    mesh,
    sleeve: deps.dataPlane.sleeve,
    clock: env.clock,
  });
  env.scheduler.every(1000, 'watched hosts', () => liveness.checkWatched());

  const { dbPrefix } = config;
  const networkOptions = collectNetworkOptions(config, members?.psk ?? null);
  const identity = {
    name: localPeer,
    hostKey: members?.hostKey ?? loadOrCreateHostKey(dbPrefix, env),
  };
  const certified = members?.hostNames.nameOf(localPeer) ?? null;
  if (certified !== null && certified !== toDnsLabel(config.nickname)) {
    const text =
      "using the certified host name instead of the nickname; change it with 'weave rename'";
    env.log.info(text, { certified, nickname: config.nickname });
  }
  const hostNaming = members && new HostNaming(members);
  const joinService = new JoinService(
    { dbPrefix, identity, networkOptions },
    {
      env,
      members,
      registerChannel: (channel) => mesh.registerChannel(channel),
      isNameWithheld: (...request) => hostNaming?.isNameWithheld(...request) ?? false,
      saveMembers: () => context.membershipStore.saveSync(),
      isReachable: (peer) => mesh.canReach(peer),
      hasAnnouncedDeparture: (peer) => mesh.hasAnnouncedDeparture(peer),
      canGossipWith: (peer) => mesh.canGossipWith(peer),
      isSynced: () => connectionService.isInitialSyncDone(),
    },
  );
  runner.acceptJoinClients(joinService.protocol);
  runner.addCounters(() => joinService.counters);
  env.health.watch(() => {
    const status = runner.status();
    return [
      findPeerNameChangeWarning(store.state, env.clock.wallMs()),
      ...status.warnings,
      findForkWarning(status),
      findUnreadableRecordWarning(mesh),
      findIpv6RangeWarning(hostDeps.ipv6Mapping.range, status),
      findForwardingLoopWarning(routerInfo.all, status),
    ].filter((problem) => problem !== null);
  });

  return {
    connectionService,
    members,
    routerInfo,
    liveness,
    joinService,
    hostNaming,
    routes: [createLivenessRoute(() => liveness.check())],
    registerMetrics: registerPeerMetrics,
    report: () => ({ routers: routerInfo.report() }),
    meshStatus: () => {
      const status = runner.status();
      return {
        ...status,
        targets: [...status.targets, ...hostnameResolver.texts],
        connections: [...status.connections, ...hostnameResolver.unresolvedConnections()],
      };
    },
  };
}

export interface PeerApi extends RouterFeature {
  readonly commands: PeerCommands;
}

/** Creates the HTTP API routes for `weave connect`, `forget`, `rmpeer`, `join-token` and `ping`. */
export function createPeerApi(
  { config, store }: PeerManagementContext,
  { connectionService: { runner: mesh, hostnameResolver }, joinService }: PeerManagementFeature,
  deps: Pick<PeerCommandsDeps, 'sleeve' | 'arpProber' | 'ipam' | 'localMacs' | 'assertAdmin'>,
): PeerApi {
  const commands = new PeerCommands(config.port, {
    ...deps,
    store,
    mesh,
    hostnameResolver,
    joinService,
  });
  return { commands, routes: createPeerApiRoutes(commands) };
}
