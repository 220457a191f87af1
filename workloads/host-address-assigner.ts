/**
 * Automatically assigns an overlay address to this host when the router starts for the first time.
 * Later starts only restore the stored addresses (host/routes/exposed-address-manager.ts), so an
 * address removed with `weave hide` does not come back. The assignment runs in the background,
 * because allocation may have to wait for other hosts.
 */

import { isIPv4 } from 'node:net';
import { parseNameServers } from '../dns/resolv-conf.ts';
import type { ExposedAddressRecord } from '../host/routes/exposed-address-manager.ts';
import type { IpamStatus } from '../ipam/allocator-types.ts';
import { cidrSize } from '../ipam/space/address-range.ts';
import { errorCode, errorText } from '../lib/core/errors.ts';
import { hasPassed, runAgainAfter } from '../lib/core/io/deadlines.ts';
import { readSocketsOrNone, type SocketEntry, SocketState } from '../lib/core/io/socket-table.ts';
import { readTextOrNull } from '../lib/core/io/tolerant-read.ts';
import { type Cidr, cidrContains, formatCidr, type Ip, parseIp } from '../lib/core/ip.ts';
import { formatProblem, type Problem } from '../lib/core/problem.ts';
import type { AddressService } from './addresses/address-service.ts';
import type { FeatureContext } from './context.ts';
import { NO_HOST_ADDRESS } from './problems.ts';
import type { WorkloadsState } from './state.ts';

/** Resolver configuration files. systemd-resolved lists its upstream servers in the second file. */
const RESOLVERS = ['/etc/resolv.conf', '/run/systemd/resolve/resolv.conf'];

/**
 * The maximum fraction of the allocation range that is automatically assigned to hosts. The rest is
 * reserved for workloads.
 */
const MAX_HOST_FRACTION = 1 / 16;
/** How long a host that is alone waits, in case other hosts are about to dial it. */
const ALONE_WAIT_MS = 500;
/**
 * The interval between checks while this host has no address. Dial targets and the allocator's
 * refusals are no facts.
 */
const RECHECK_MS = 5_000;

export interface MeshPeerCounts {
  /** The number of peers that this router is configured to connect to. */
  readonly dialTargetCount: number;
  /** The number of hosts in the mesh, including this one. */
  readonly hostCount: number;
  /**
   * Whether any directly connected peer runs Weave Net 2. If so, this host does not get an address
   * automatically, which matches the behaviour of Weave Net 2.
   */
  readonly hasLegacyPeers: boolean;
}

type HostAddressAssignmentStep =
  /** Assign no address. There is a `reason` if the user may have expected one. */
  | { readonly kind: 'rest'; readonly reason?: string }
  /**
   * Do not allocate an address until another host has connected. That host may already own the
   * whole allocation range.
   */
  | { readonly kind: 'wait' }
  | { readonly kind: 'take' };

export function decideHostAddressAssignment(
  exposures: readonly ExposedAddressRecord[] | null,
  { universe, defaultSubnet }: Pick<IpamStatus, 'universe' | 'defaultSubnet'>,
  { dialTargetCount, hostCount, hasLegacyPeers }: MeshPeerCounts,
): HostAddressAssignmentStep {
  const size = Math.min(cidrSize(universe), cidrSize(defaultSubnet));
  const withhold = (why: string): HostAddressAssignmentStep => ({
    kind: 'rest',
    reason: `this host gets no overlay address automatically, because ${why}; to add one, run 'weave expose --closed'`,
  });
  if (exposures !== null) return { kind: 'rest' };
  if (hasLegacyPeers) return withhold('it has Weave Net 2 peers');
  if (hostCount > size * MAX_HOST_FRACTION) return withhold('the subnet is small');
  return { kind: dialTargetCount > 0 && hostCount === 1 ? 'wait' : 'take' };
}

type HostAddressContext = FeatureContext<unknown, WorkloadsState> & {
  readonly ipam: AddressService;
};

export class HostAddressAssigner {
  readonly #context: HostAddressContext;
  readonly #listRemoteAddresses: () => readonly Ip[];
  readonly #aborter = new AbortController();
  #step: HostAddressAssignmentStep = { kind: 'wait' };
  /** The conflict because of which automatic assignment was disabled, or null. */
  #conflict: string | null = null;

  constructor(context: HostAddressContext, listRemoteAddresses = listActiveRemoteAddresses) {
    this.#listRemoteAddresses = listRemoteAddresses;
    this.#context = context;
    context.env.health.watch(() => this.#problem);
  }

  get #problem(): Problem | null {
    if (this.#conflict === null || this.#context.store.state.exposures?.length) return null;
    const text = `not assigning an overlay address to this host: ${this.#conflict}`;
    return NO_HOST_ADDRESS.create('addresses', text);
  }

  /**
   * A message that explains why this host was not given an overlay address, or null if none was
   * withheld.
   */
  get warning(): string | null {
    if (this.#problem !== null) return formatProblem(this.#problem);
    if (this.#context.store.state.exposures !== null) return null;
    return this.#step.kind === 'rest' ? (this.#step.reason ?? null) : null;
  }

  /** Whether an address is about to be assigned, or will be once other hosts are reachable. */
  get isPending(): boolean {
    return this.#context.store.state.exposures === null && this.#step.kind !== 'rest';
  }

  start(): void {
    const { env, runner, scope } = this.#context;
    const firstAtMs = env.clock.nowMs() + (runner.status().peers.length > 1 ? 0 : ALONE_WAIT_MS);
    env.scheduler.follow(
      "this host's address",
      () => hasPassed(env.clock, firstAtMs) && this.check(),
    );
    scope.add('host address assignment', () => this.stop());
  }

  stop(): void {
    this.#aborter.abort();
  }

  async check(): Promise<void> {
    const { store, ipam, runner, peers, attachments, env } = this.#context;
    if (this.#aborter.signal.aborted || store.state.exposures !== null) return;
    runAgainAfter(env.clock, RECHECK_MS);
    const mesh = runner.status();
    this.#step = decideHostAddressAssignment(store.state.exposures, ipam.client.status(), {
      dialTargetCount: mesh.targets.length + peers.hostnameResolver.texts.length,
      hostCount: mesh.peers.length,
      hasLegacyPeers: mesh.connections.some(({ isLegacy }) => isLegacy),
    });
    if (this.#step.kind !== 'take' || this.#hasConflict(ipam.defaultSubnet)) return;
    const options = { masquerade: false, automatic: true, signal: this.#aborter.signal };
    try {
      await attachments.expose([], options);
    } catch (error) {
      // The `network-taken` error means that the range conflicts with a host route, such as the
      // route to the default gateway.
      const code = errorCode(error);
      if (code === 'network-taken') this.#giveUp(errorText(error));
      // Status already reports a removed host or an absent owner, and a later check tries again.
      else if (code !== 'not-a-member' && code !== 'ipam-owner-absent') throw error;
    }
    this.#step = { kind: 'rest' };
  }

  /**
   * Checks whether this host is talking to an underlay address that lies inside the default overlay
   * subnet. If it is, disables automatic address assignment and returns true. Adding an overlay
   * address would divert that traffic to the bridge, which could disconnect an administrator.
   */
  #hasConflict(defaultSubnet: Cidr): boolean {
    const lost = this.#listRemoteAddresses().find((address) =>
      cidrContains(defaultSubnet, address),
    );
    if (lost === undefined) return false;
    const network = formatCidr(defaultSubnet);
    this.#giveUp(`${lost} is in use on the underlay and is within ${network}`);
    return true;
  }

  #giveUp(conflict: string): void {
    this.#conflict = conflict;
    // An empty list permanently disables the assignment.
    this.#context.store.update({ exposures: [] });
    this.#step = { kind: 'rest' };
  }
}

/**
 * Returns the IPv4 addresses of the host's DNS servers and of the remote ends of its established
 * TCP connections.
 */
export function listActiveRemoteAddresses(
  sockets: readonly SocketEntry[] = readSocketsOrNone('tcp'),
  resolvers: readonly string[] = RESOLVERS.map((path) => readTextOrNull(path) ?? ''),
): readonly Ip[] {
  const servers = resolvers.flatMap(parseNameServers).filter((server) => isIPv4(server));
  const peers = sockets
    .filter(({ state }) => state === SocketState.established)
    .map((socket) => socket.remoteIp())
    .filter((ip) => isIPv4(ip));
  return [...new Set([...servers.map(parseIp), ...peers])];
}
