/**
 * The entry point for everything related to peers. It provides three separate features because they
 * start at different times: the mesh, membership, and commands such as `weave connect`.
 */
import type { Feature } from '../../api/feature.js';
import type { Members } from '../../mesh/members/members.js';
import type { MeshStatus } from '../../mesh/status.js';
import { HostFacts } from './host-facts.js';
import { JoinService } from './join-service.js';
import { MemberService, type MemberServiceDeps } from './member-service.js';
import { peerMetrics } from './metrics.js';
import { lostNameText } from './name-taken.js';
import { networkSecrets } from './network-secrets.js';
import { ownHostKey } from './own-host-key.js';
import { PeerCommands, type PeerCommandsDeps } from './peer-commands.js';
import { Peering, type PeeringDeps, type PeersContext } from './peering.js';
import { reportMembers } from './report-members.js';
import { memberRoutes, peerRoutes } from './routes.js';
import { misledText, reviewIpv6, reviewLoops } from './warnings.js';

const MEMBER_CHECK_INTERVAL_MS = 30_000;

export interface Peers extends Feature {
  readonly peering: Peering;
  /** The member list, or null if the network has no password. */
  readonly members: Members | null;
  readonly facts: HostFacts;
  readonly join: JoinService;
  /** Updates the warnings about the mesh, and returns its status including unresolved targets. */
  reviewMesh(): MeshStatus;
}

/** Creates the mesh. Nothing is sent until `peering.start()` is called. */
export function createPeers(context: PeersContext, deps: PeeringDeps): Peers {
  const { config, env, store, version } = context;
  const { name, host, hostModules } = deps;
  const members = context.members.open(name);
  const peering = new Peering(context, deps);
  const { mesh, runner, unresolved } = peering;
  const facts = new HostFacts(name, version, mesh.book, env.clock);

  const { dbPrefix } = config;
  const secrets = networkSecrets(config, context.members.password);
  const identity = { name, hostKey: members?.hostKey ?? ownHostKey(dbPrefix, env) };
  const join = new JoinService({ dbPrefix, identity, secrets }, { env, members });
  runner.acceptGuests(join.protocol);
  runner.addCounters(() => join.counters);

  return {
    peering,
    members,
    facts,
    join,
    metrics: peerMetrics,
    report: () => ({ extras: { Routers: facts.report() } }),
    reviewMesh: () => {
      const { clock, health } = env;
      const status = runner.status();
      health.set('name of this host', lostNameText(store.state, clock.wallMs()));
      health.set('routes to hosts', misledText(status, host));
      health.set('mesh', status.warnings);
      reviewIpv6(health, hostModules.twins.range, status);
      reviewLoops(health, facts.all, status);
      return {
        ...status,
        targets: [...status.targets, ...unresolved.texts],
        connections: [...status.connections, ...unresolved.connections()],
      };
    },
  };
}

export interface Membership extends Feature {
  readonly service: MemberService;
}

/** Starts tracking the members of the network. Returns null if the network has no password. */
export function startMembership(
  { env, store, members: { passwordFile } }: PeersContext,
  { members, peering }: Peers,
  { ipam, nodeOf }: Pick<MemberServiceDeps, 'ipam' | 'nodeOf'>,
): Membership | null {
  if (members === null) return null;
  const mesh = peering.runner;
  const service = new MemberService({ env, store, members, mesh, ipam, passwordFile, nodeOf });
  env.scheduler.every(MEMBER_CHECK_INTERVAL_MS, 'network members', () => service.check());
  return {
    service,
    routes: memberRoutes(service),
    report: () => ({ extras: { Members: reportMembers(service.report()) } }),
  };
}

export interface PeerApi extends Feature {
  readonly commands: PeerCommands;
}

/** Creates the routes of `weave connect`, `forget`, `rmpeer`, `join-token` and `ping`. */
export function createPeerApi(
  { config, store }: PeersContext,
  { peering: { runner: mesh, unresolved }, join }: Peers,
  deps: Pick<PeerCommandsDeps, 'host' | 'overlay' | 'probes' | 'ipam' | 'localMacs'>,
): PeerApi {
  const commands = new PeerCommands(config.port, { ...deps, store, mesh, unresolved, join });
  return { commands, routes: peerRoutes(commands) };
}
