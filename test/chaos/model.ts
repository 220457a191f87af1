/**
 * The reference model's state: what the operator has done so far, and which faults are present. It
 * is written from the manual, and knows nothing about how the router works.
 */
import type { Neighbour } from '../support/lab/neighbours.ts';
import {
  type Environment,
  type HostEnvironment,
  isHome,
  type Lan,
  VPN_ADDRESS,
} from './environment.ts';

export const WORKLOAD_NAMES = ['web', 'db', 'api'];

export type Protocol = 'tcp' | 'udp';

/** The ports on which every machine listens, as the commands write them. */
export const SERVICE_PORTS = { tcp: '80', udp: '81/udp' } as const;

/** A rule of `weave allow`. Its source and target are names or LAN subnets. */
export interface Rule {
  /** May also be `any` or `nobody`. */
  readonly from: string;
  readonly to: string;
  /** The protocol of the one service port that the rule allows, or null for all traffic. */
  readonly protocol: Protocol | null;
}

/** A name that `weave grant` lets a worker run. */
interface Grant {
  readonly host: string;
  readonly name: string;
}

/** A port of a server that `weave publish` leads to a service port on another host. */
export interface Publication {
  readonly server: string;
  /** The public port, which no other publication of the scenario has. */
  readonly port: number;
  readonly protocol: Protocol;
  readonly host: string;
  /** The name of a workload on that host, or null if the host itself is the target. */
  readonly name: string | null;
}

/** What the admins have decided. Hosts that can reach each other adopt the highest version. */
export interface RuleSet {
  readonly version: number;
  readonly rules: readonly Rule[];
  readonly grants: readonly Grant[];
  /** The grants that were withdrawn since the last password rotation, which no rule gives back. */
  readonly withdrawnGrants?: readonly Grant[];
  readonly publications: readonly Publication[];
}

/** A join token that many hosts can use. */
export interface Token {
  /** The name under which the lab keeps the token. */
  readonly id: string;
  readonly issuer: string;
  readonly kind: TokenKind;
  isValid: boolean;
}

/**
 * The hosts of the last two kinds are ephemeral. The timeout of `ephemeral` is longer than any
 * scenario, and that of `short-lived` passes within a step.
 */
export type TokenKind = 'permanent' | 'ephemeral' | 'short-lived';

export interface Host extends HostEnvironment {
  name: string;
  formerNames: string[];
  /** The names that each host's workloads had when this host last reached it. */
  heardNames: Record<string, readonly string[]>;
  /** Null if the host has not joined, or has been reset. */
  role: 'admin' | 'worker' | 'removed' | null;
  /** Whether a rotation has made this admin a worker, which leaves it the grant `*`. */
  isDemoted: boolean;
  /** Whether the operator has given this worker the grant `*`. */
  hasFullGrant: boolean;
  /** Whether this worker's token has granted it the names of all workloads and VMs. */
  hasTokenGrants: boolean;
  kind: TokenKind;
  /** The reusable token with which the host joined, and its command, which it can repeat. */
  joinedWith: { readonly token: string; readonly name: string; readonly command: string } | null;
  /** Whether the host was removed only because it was absent, which it can undo. */
  hasExpired: boolean;
  /** Whether the host has returned after a removal, when its addresses may have been reused. */
  hasRejoined: boolean;
  /** Whether the host has been an admin, or may have inherited the address range of one. */
  mayOwnLargeRange: boolean;
  router: 'running' | 'stopped' | 'killed';
  isPowered: boolean;
  /** The other programs that run on the host, and start again when it boots. */
  neighbours: Neighbour[];
  /** Whether the firewall still blocks the router's ports. */
  hasClosedPorts: boolean;
  isUdpBlocked: boolean;
  isDiskFull: boolean;
  /** Whether the operator's firewall drops what the host forwards from the overlay to the Internet. */
  blocksInternet: boolean;
  /** Whether the host has its second public address. */
  hasMoved: boolean;
  /** Whether `weave expose` has opened the overlay to other machines. */
  isOpen: boolean;
  /** The LANs whose switch has stopped forwarding for this host. */
  brokenLans: Lan[];
  declinedLans: Lan[];
  /** The LANs that this host admitted when it was removed, if it may have no proof of that. */
  formerLans: Lan[];
  offersExit: boolean;
  /** The ID of the exit node that this host uses, or `gone` if that host has left the network. */
  exit: string | null;
  ruleSet: RuleSet;
}

export interface Workload {
  readonly id: string;
  readonly kind: 'namespace' | 'vm';
  host: string;
  names: string[];
  /** False for a VM that is shut down. */
  isRunning: boolean;
  /** Whether the operator has set the workload's bridge port down. */
  isPortDown?: boolean;
  /** The names in rules whose grant was withdrawn, and the hosts that had known them here. */
  withdrawn?: readonly { readonly name: string; readonly judge: string }[];
  /** The MAC address of a VM, and whether its guest applies the MTU from DHCP. */
  readonly guest?: { readonly mac: string; readonly usesDhcpMtu: boolean };
}

interface Route {
  readonly lan: Lan;
  readonly gateway: string;
  readonly masquerades: boolean;
  isApproved: boolean;
}

export interface Model {
  readonly environment: Environment;
  readonly hosts: Host[];
  workloads: Workload[];
  routes: Route[];
  tokens: Token[];
  /** Whether the hand-over token that the first `weave launch` printed is valid. Any join ends it. */
  hasFounderToken: boolean;
  /** Every publication so far, including those that have ended. */
  readonly seenPublications: Publication[];
  /** Pairs of hosts between which the underlay drops everything. */
  cuts: (readonly [string, string])[];
  /** Pairs of hosts in different homes that have had a hole-punched session, and can reopen it. */
  punchedPairs: (readonly [string, string])[];
  /** The names that a workload or a member has had at any time. */
  readonly seenNames: Set<string>;
  /** Counts the names and MAC addresses generated so far, so that each is new. */
  serial: number;
  /** The number of VMs deleted without `weave detach`, whose addresses may still be reserved. */
  abandonedLeases: number;
  /** Whether a fault or a restart has ever interrupted a link, which may then count as poor. */
  mayHaveLostProbes: boolean;
}

/** The part of a host's state that `weave reset` erases. */
export const unjoinedState = () => ({
  formerNames: [],
  heardNames: {},
  role: null,
  isDemoted: false,
  hasFullGrant: false,
  hasTokenGrants: false,
  kind: 'permanent' as const,
  joinedWith: null,
  hasExpired: false,
  hasRejoined: false,
  mayOwnLargeRange: false,
  router: 'stopped' as const,
  isOpen: false,
  declinedLans: [],
  formerLans: [],
  offersExit: false,
  exit: null,
  ruleSet: { version: 0, rules: [], grants: [], publications: [] },
});

export function createModel(environment: Environment): Model {
  const hosts = environment.hosts.map(
    (host): Host => ({
      ...host,
      ...unjoinedState(),
      name: host.id,
      isPowered: true,
      neighbours: [...(host.firstNeighbours ?? [])],
      hasClosedPorts: host.firewall === 'closed',
      isUdpBlocked: false,
      isDiskFull: false,
      blocksInternet: false,
      hasMoved: false,
      brokenLans: [],
    }),
  );
  const empty = { workloads: [], routes: [], cuts: [], serial: 0, abandonedLeases: 0 };
  const mayHaveLostProbes = hosts.some(({ hasClosedPorts }) => hasClosedPorts);
  return {
    environment,
    hosts,
    mayHaveLostProbes,
    tokens: [],
    hasFounderToken: true,
    seenPublications: [],
    seenNames: new Set(),
    punchedPairs: [],
    ...empty,
  };
}

export const hostById = (model: Model, id: string): Host =>
  model.hosts.find((host) => host.id === id) as Host;

export const isMember = ({ role }: Host): boolean => role === 'admin' || role === 'worker';
export const isAdmin = ({ role }: Host): boolean => role === 'admin';
export const isRunning = ({ router }: Host): boolean => router === 'running';
export const members = (model: Model): Host[] => model.hosts.filter(isMember);
export const runningMembers = (model: Model): Host[] => members(model).filter(isRunning);

export const publicAddress = (host: Host): string =>
  `192.0.2.${host.hasMoved ? '10' : ''}${(isHome(host) ? host.site : host.id).slice(-1)}`;

export const hasVpn = ({ neighbours }: Host): boolean => neighbours.includes('wg_quick');

/** Returns the source address that the Internet sees if a host uses its own default route. */
export const egressAddress = (host: Host): string =>
  hasVpn(host) ? VPN_ADDRESS : publicAddress(host);

export const workloadsOn = (model: Model, { id }: Host): Workload[] =>
  model.workloads.filter(({ host }) => host === id);

export const namesIn = (rules: readonly Rule[]): string[] =>
  rules.flatMap(({ from, to }) => [from, to]);

/** Adds `nobody TARGET` for each target that would lose its last rule. */
export function keepClosed(before: readonly Rule[], after: readonly Rule[]): Rule[] {
  const lost = before.map(({ to }) => to).filter((to) => after.every((rule) => rule.to !== to));
  return [...[...new Set(lost)].map((to) => ({ from: 'nobody', to, protocol: null })), ...after];
}

export const listPublicationsOf = ({ publications }: RuleSet, { id }: Host): Publication[] =>
  publications.filter(({ server, host }) => server === id || host === id);

export const withoutPublications = (ruleSet: RuleSet, ended: readonly Publication[]): RuleSet => ({
  ...ruleSet,
  publications: ruleSet.publications.filter(({ port }) => ended.every((it) => it.port !== port)),
});

const hasPair = (pairs: Model['cuts'], a: Host, b: Host): boolean =>
  pairs.some((pair) => pair.includes(a.id) && pair.includes(b.id));

export const isCut = (model: Model, a: Host, b: Host): boolean => hasPair(model.cuts, a, b);

/** Returns whether the underlay lets one host open a connection to another. */
export const canDial = (model: Model, from: Host, to: Host): boolean =>
  from !== to && !isCut(model, from, to) && (!isHome(to) || from.site === to.site);

export const canConnect = (model: Model, a: Host, b: Host): boolean =>
  canDial(model, a, b) || canDial(model, b, a);

/**
 * Returns whether datagrams pass once both hosts send them. Each must know the other's port, which
 * CGNAT makes unpredictable for IPv4.
 */
const canPunch = (model: Model, a: Host, b: Host): boolean =>
  !isCut(model, a, b) &&
  ([a, b].every((host) => host.hasGlobalIpv6) || [a, b].every((host) => host.siteKind !== 'cgnat'));

/** Returns whether two running members must be able to open a session without a relay. */
export const canLink = (model: Model, a: Host, b: Host): boolean =>
  canConnect(model, a, b) || (hasPair(model.punchedPairs, a, b) && canPunch(model, a, b));

const listPairs = (hosts: readonly Host[]): (readonly [Host, Host])[] =>
  hosts.flatMap((a, index) => hosts.slice(index + 1).map((b) => [a, b] as const));

/**
 * Returns the running members that a host can reach directly or through relays, including itself.
 * @param acrossNats Whether to count all links between two homes, although each exists only if
 *   a third host once helped to set it up.
 */
export function reachableFrom(model: Model, start: Host, acrossNats = false): Host[] {
  if (!isMember(start) || !isRunning(start)) return [start];
  const found = new Set([start]);
  for (const a of found) {
    for (const b of runningMembers(model)) {
      if (canLink(model, a, b) || (acrossNats && canPunch(model, a, b))) found.add(b);
    }
  }
  return [...found];
}

/** Returns whether a host's reach depends on a hole-punched session that may never have opened. */
export const hasUncertainReach = (model: Model, host: Host): boolean =>
  reachableFrom(model, host).length < reachableFrom(model, host, true).length;

/** Returns whether an admin may have expired a host, because it cannot reach it. */
export const mayHaveExpired = (model: Model, host: Host): boolean =>
  host.kind === 'short-lived' &&
  isMember(host) &&
  runningMembers(model).some(
    (admin) => admin.role === 'admin' && !reachableFrom(model, admin).includes(host),
  );

/** Returns whether every member is running and can reach every other. */
export function isWhole(model: Model): boolean {
  const all = members(model);
  return all.every((host) => isRunning(host) && reachableFrom(model, host).length === all.length);
}

export const hasOutage = (model: Model): boolean => !isWhole(model) || model.cuts.length > 0;

/** While the network is whole, a public host can introduce any two homes to each other. */
function punchHoles(model: Model): void {
  if (!model.environment.hasOutages || hasOutage(model)) return;
  model.punchedPairs = listPairs(members(model))
    .filter(([a, b]) => !canConnect(model, a, b) && canPunch(model, a, b))
    .map(([a, b]) => [a.id, b.id]);
}

/** Returns the names of a host's running workloads. */
export const listRunningNames = (model: Model, host: Host): string[] => [
  ...new Set(workloadsOn(model, host).flatMap(({ isRunning, names }) => (isRunning ? names : []))),
];

/** Records what follows from a step, and spreads the newest rules among connected hosts. */
export function gossip(model: Model): void {
  punchHoles(model);
  model.hasFounderToken &&= members(model).length === 1;
  for (const host of model.hosts) host.hasRejoined ||= mayHaveExpired(model, host);
  for (const { name } of members(model)) model.seenNames.add(name);
  for (const name of model.workloads.flatMap(({ names }) => names)) model.seenNames.add(name);
  for (const host of model.hosts) {
    for (const other of reachableFrom(model, host)) {
      if (other.ruleSet.version > host.ruleSet.version) host.ruleSet = other.ruleSet;
      host.heardNames[other.id] = listRunningNames(model, other);
    }
  }
}
