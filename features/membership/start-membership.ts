/** Starts the services that track, name and remove the members of the network. */
import type { RouterFeature } from '../../lib/api/router-feature.js';
import { toDnsLabel } from '../../lib/core/domain-name.js';
import type { Env } from '../../lib/core/env.js';
import type { StoredState } from '../../lib/core/stored-state.js';
import type { MeshRunner } from '../../mesh/io/mesh-runner.js';
import type { NetworkMembership } from '../../mesh/members/network-membership.js';
import type { Mesh } from '../../mesh/mesh.js';
import { buildMembersReport } from './build-members-report.js';
import { ExpiryService } from './expiry-service.js';
import type { HostNaming } from './host-naming.js';
import { createMemberApiRoutes } from './http-routes.js';
import type { JoinService } from './join-service.js';
import { readMemberDirectory } from './member-directory.js';
import { MembershipMonitor } from './membership-monitor.js';
import type { MembershipStore } from './membership-store.js';
import {
  RemovalAndRotationService,
  type RemovalAndRotationServiceDeps,
} from './removal-and-rotation-service.js';
import type { StoredMembershipState } from './state.js';
import { findLinkFault, isUnderlayLinkUp } from './underlay-link.js';

const MEMBER_POLL_INTERVAL_MS = 1_000;
/** The number of polls for which a new admin receives names before it confirms its own. */
const NAME_SYNC_POLLS = 2;
const MEMBER_CHECK_INTERVAL_MS = 30_000;

export interface MembershipContext {
  readonly config: { readonly bridge: string; readonly dockerBridges: readonly string[] };
  readonly env: Env;
  readonly store: StoredState<StoredMembershipState & { readonly neighbours: readonly unknown[] }>;
  readonly membershipStore: MembershipStore;
}

/** The router's connections to its peers, and the services that were created together with them. */
export interface MembershipPeers {
  readonly members: NetworkMembership | null;
  readonly hostNaming: HostNaming | null;
  readonly joinService: JoinService;
  readonly connectionService: {
    readonly mesh: Mesh;
    readonly runner: MeshRunner;
    targetCount(): number;
    isInitialSyncDone(): boolean;
  };
}

export interface MembershipFeature extends RouterFeature {
  readonly service: RemovalAndRotationService;
  readonly monitor: MembershipMonitor;
}

/** Starts tracking the members of the network. Returns null if the network has no password. */
export function startMembership(
  { config, env, store, membershipStore: membersStore }: MembershipContext,
  peers: MembershipPeers,
  {
    ipam,
    ...cluster
  }: Pick<
    RemovalAndRotationServiceDeps,
    'ipam' | 'kubernetesNodeOf' | 'storeInSecret' | 'describeEndingNames'
  >,
): MembershipFeature | null {
  const { members, hostNaming, connectionService, joinService } = peers;
  if (members === null || hostNaming === null) return null;
  const deps = { env, store, members, mesh: connectionService.runner, ipam };
  joinService.isLegacyPeer = (name) => readMemberDirectory(deps).legacyPeers.includes(name);
  hostNaming.legacyPeersNamed = (label) => {
    const { legacyPeers, nicknameOf } = readMemberDirectory(deps);
    return legacyPeers.filter((name) => toDnsLabel(nicknameOf(name)) === label);
  };
  const confirmations = () => connectionService.mesh.membershipConfirmations();
  const service = new RemovalAndRotationService({
    ...deps,
    ...cluster,
    membersStore,
    confirmations,
    listTokens: () => joinService.listTokens(),
  });
  const monitor = new MembershipMonitor(deps);
  const isLinkUp = () => isUnderlayLinkUp([config.bridge, ...config.dockerBridges]);
  env.health.watch(() => findLinkFault(members, connectionService.mesh, isLinkUp));
  const expiry = new ExpiryService({
    env,
    members,
    mesh: connectionService.mesh,
    isLinkUp,
    rangeOwners: () => new Set(ipam?.client.status().owners.map(({ peer }) => peer)),
  });
  env.scheduler.every(MEMBER_POLL_INTERVAL_MS, 'ephemeral hosts', () => expiry.poll(), true);
  let pollsWithPeers = 0;
  env.scheduler.every(MEMBER_POLL_INTERVAL_MS, 'name of this host', () => {
    // A host that has peers waits for them, so that it cannot take a name that it has not seen.
    const hasPeers = connectionService.mesh.topology.peers.size > 1;
    const isFounder =
      !hasPeers && connectionService.targetCount() + store.state.neighbours.length === 0;
    pollsWithPeers = hasPeers ? pollsWithPeers + 1 : 0;
    if (connectionService.isInitialSyncDone() && (isFounder || pollsWithPeers > NAME_SYNC_POLLS))
      hostNaming.confirmOwnName();
  });
  env.scheduler.every(MEMBER_POLL_INTERVAL_MS, 'membership changes', () => monitor.poll());
  env.scheduler.every(MEMBER_POLL_INTERVAL_MS, 'members that left', () => {
    const departures = connectionService.mesh.listDepartures();
    if (departures.join() !== store.state.departures.join()) store.update({ departures });
  });
  env.scheduler.every(MEMBER_CHECK_INTERVAL_MS, 'network members', () => {
    membersStore.updatePasswordFile();
    // This saves the nicknames of the hosts that are online.
    readMemberDirectory(deps);
  });
  return {
    service,
    monitor,
    takeEvents: () => monitor.takeEvents(),
    routes: createMemberApiRoutes(service, (request) => {
      service.assertAdmin();
      const reply = hostNaming.rename(request);
      membersStore.saveSync();
      return reply;
    }),
    report: () => ({ members: buildMembersReport(deps) }),
  };
}
