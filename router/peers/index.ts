/** Creates the mesh and its connections to peers, and serves commands such as `weave connect`. */

import { findForkWarning } from '../../features/membership/index.ts';
import type { HostContext } from '../../host/context.ts';
import { BRIDGE_LOOP_MAX_FRAMES_PER_SECOND } from '../../host/index.ts';
import type { LivenessReply } from '../../lib/api/probe-endpoints.ts';
import { readKernelBootId } from '../../lib/core/io/tolerant-read.ts';
import { type Cidr, formatCidr } from '../../lib/core/ip.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { sh } from '../../lib/core/shell.ts';
import { escapeUnprintable, joinLabels } from '../../lib/core/untrusted-text.ts';
import type { Mesh } from '../../mesh/mesh.ts';
import { RECORD_UNREADABLE } from '../../mesh/problems.ts';
import type { MeshStatus } from '../../mesh/status/mesh-status-types.ts';
import type { RouterContext } from '../context.ts';
import { startDeliveryCheck } from '../delivery/index.ts';
import { createAuthority } from './authority.ts';
import { findPeerNameChangeWarning } from './change-identity.ts';
import { createLivenessRoute, createPeerApiRoutes } from './http-routes.ts';
import { collectNetworkOptions } from './mesh-settings.ts';
import { registerPeerMetrics } from './metrics.ts';
import { PeerCommands, type PeerCommandsContext } from './peer-commands.ts';
import { PeerConnectionService, type PeersContext } from './peer-connection-service.ts';
import { PeerLivenessChecker } from './peer-liveness-checker.ts';
import { FORWARDING_LOOP, IPV6_RANGES_DIFFER } from './problems.ts';
import { type RouterInfo, RouterInfoExchange } from './router-info-exchange.ts';

const BOOT_ID_CHARS = 8;
/** Maximum number of hosts named in one warning. */
const MAX_NAMED = 3;

/**
 * Creates the mesh, and returns the `MeshContext`. No sockets are opened until `peers.start()` is
 * called.
 */
export function createMeshContext<Context extends RouterContext & HostContext>(
  context: Context,
  { dataPlane, changeIdentity }: Pick<PeersContext, 'dataPlane' | 'changeIdentity'>,
) {
  const { config, env, store, version, localPeer, hostDeps, membershipStore, kubernetes } = context;
  const members = membershipStore.open(localPeer);
  const peers = new PeerConnectionService({ ...context, dataPlane, changeIdentity });
  const { mesh, runner } = peers;
  const bootId = readKernelBootId().slice(0, BOOT_ID_CHARS);
  const routerInfo = new RouterInfoExchange(localPeer, version, mesh.records, env.clock, bootId);
  const liveness = new PeerLivenessChecker(mesh, dataPlane.sleeve, env.clock);
  env.scheduler.everyWhile(
    () => liveness.isWatching,
    1000,
    'watched hosts',
    () => liveness.checkWatched(),
  );
  env.scheduler.everyWhile(
    () => mesh.catchUp.isComparing,
    500,
    'digest comparison',
    () => mesh.catchUp.poll(env.clock.nowMs()),
  );
  const delivery = startDeliveryCheck(context, mesh, dataPlane);
  const checkHosts = async (withDelivery: boolean): Promise<LivenessReply> => {
    const [reply, left] = await Promise.all([
      liveness.check(),
      withDelivery ? delivery.check() : [],
    ]);
    const unchecked = left.map((peer) => mesh.findPeer(peer)?.nickname || formatPeerName(peer));
    return { ...reply, unchecked };
  };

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

  context.register({
    routes: [createLivenessRoute(checkHosts)],
    registerMetrics: registerPeerMetrics,
    report: () => ({ routers: routerInfo.report() }),
  });
  return {
    ...context,
    mesh,
    runner,
    peers,
    members,
    authority: members && createAuthority({ ...context, mesh }, members),
    passwordStorage: {
      storeInCluster: kubernetes?.storeNewPassword.bind(kubernetes) ?? null,
      commitRotation: membershipStore.commitRotation.bind(membershipStore),
    },
    isSynced: () => peers.isSynced(),
    hasWaitedForPeers: () => peers.hasWaitedForPeers(),
    watchHost: (peer: PeerName) => liveness.watch(peer),
    routerInfo,
    delivery,
    networkOptions: collectNetworkOptions(config, members?.psk ?? null),
  };
}

/** Serves `weave connect`, `forget`, `rmpeer` and `ping`. */
export function startPeerCommands(
  context: PeerCommandsContext,
  { dataPlane }: Pick<PeersContext, 'dataPlane'>,
): PeerCommands {
  const commands = new PeerCommands(context, dataPlane.sleeve);
  context.register({ routes: createPeerApiRoutes(commands) });
  return commands;
}

/**
 * Warns if a connected peer uses a different IPv6 range. `localRange` is null if IPv6 is disabled
 * on this host.
 */
export function findIpv6RangeWarning(
  localRange: Cidr | null,
  { connections }: Pick<MeshStatus, 'connections'>,
): Problem | null {
  const range = localRange && formatCidr(localRange);
  const others = connections.flatMap(({ peer, ipv6Range }) =>
    peer === null || ipv6Range === null || ipv6Range === range
      ? []
      : `${escapeUnprintable(peer.nickname)} has ${ipv6Range}`,
  );
  if (range === null || others.length === 0) return null;
  const more = others.length > MAX_NAMED ? ` and ${others.length - MAX_NAMED} others differ` : '';
  return IPV6_RANGES_DIFFER.create(
    'addresses',
    `IPv6 range mismatch: this host uses ${range}, but ${others.slice(0, MAX_NAMED).join(', ')}${more}, so their workloads cannot reach each other over IPv6`,
  );
}

/**
 * Warns about a forwarding loop. The warning is shown only on hosts that have a
 * looped bridge port, because the suggested command detaches a local port.
 */
function findForwardingLoopWarning(
  routerInfo: ReadonlyMap<PeerName, RouterInfo>,
  { name: self, peers }: Pick<MeshStatus, 'name' | 'peers'>,
): Problem | null {
  const localPorts = routerInfo.get(self)?.loopedPorts ?? [];
  if (localPorts.length === 0) return null;
  const others = peers.flatMap(({ name, nickname }) => {
    const ports = name === self ? [] : (routerInfo.get(name)?.loopedPorts ?? []);
    return ports.map((port) => `${port} on ${escapeUnprintable(nickname)}`);
  });
  const ports = [
    ...localPorts.map((port) => `${port} on this host`),
    ...others.slice(0, MAX_NAMED),
  ];
  return FORWARDING_LOOP.create(
    'bridge',
    `forwarding loop through ${ports.join(' and ')}: the same network is attached to the overlay twice, and is limited to ${BRIDGE_LOOP_MAX_FRAMES_PER_SECOND} frames per second`,
    sh`unless you are logged in through that port, detach it with 'ip link set ${localPorts[0]} nomaster'`,
  );
}

/** Any member can cause this warning, but its unreadable records affect only what it offers. */
function findUnreadableRecordWarning(mesh: Mesh): Problem | null {
  const hosts = mesh.records
    .listUnreadableOrigins()
    .map((name) => mesh.displayName(name, formatPeerName(name)));
  if (hosts.length === 0) return null;
  return RECORD_UNREADABLE.create(
    'records',
    `this version does not understand some records from ${joinLabels(hosts.sort(), 3)}, and does not use the names or routes in them`,
  );
}
