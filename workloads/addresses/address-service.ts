/**
 * Connects the allocator (ipam/) to the rest of the router. The service starts before the mesh and
 * stops after it.
 *
 *    mesh ── gossip, reachable peers ──> allocator <── attach, control API
 *    workload registry ── exits ─────────────┘
 */

import { isDeepStrictEqual } from 'node:util';
import { Allocator } from '../../ipam/allocator.ts';
import {
  type AddressInPeerRangeStatus,
  EXPOSED_HOST_OWNER_ID,
  type IpamMembershipView,
  type IpamMeshView,
} from '../../ipam/allocator-types.ts';
import { IpamClient } from '../../ipam/io/ipam-client.ts';
import { IpamRunner } from '../../ipam/io/ipam-runner.ts';
import { readClocks } from '../../ipam/io/stall-detection.ts';
import { DEFAULT_IPAM_TUNING } from '../../ipam/tuning.ts';
import { errorCode, RequestError } from '../../lib/core/errors.ts';
import { type Cidr, cidrContains, formatCidr, type Ip } from '../../lib/core/ip.ts';
import { formatIpv4, type Ipv4, toIpv4Cidr } from '../../lib/core/numeric-ipv4.ts';
import { Scope } from '../../lib/core/scope.ts';
import { explainLocalMemberStatus, isRevokedStatus } from '../../lib/health/connection-problems.ts';
import type { NetworkMembership } from '../../mesh/members/network-membership.ts';
import type { Mesh } from '../../mesh/mesh.ts';
import type { RegistryContext } from '../registry/registry-runner.ts';
import {
  findConfiguredAddresses,
  findExistingAllocations,
  getStoredAddressOwners,
} from './addresses-in-use.ts';
import { toStoredAllocationRange } from './allocation-range.ts';
import type { ArpAddressProber } from './arp-address-prober.ts';
import type { IpamReportInput } from './ipam-report.ts';
import { IpamFileStore } from './ipam-store.ts';
import type { IpamConfig } from './options.ts';

/**
 * How often to check whether unmanaged addresses are still in use. An unmanaged address is one that
 * a device uses although no allocator assigned it.
 */
const UNMANAGED_CHECK_INTERVAL_MS = 30_000;
/** How often to check whether a duplicate address has left its workload, which no event reports. */
const DUPLICATE_CHECK_INTERVAL_MS = 5_000;

type ProbingContext = RegistryContext & { readonly arpProber: ArpAddressProber };

/** The context of the services that start after the allocator. */
export interface AddressContext extends ProbingContext {
  /** The address service, or null if IPAM is disabled. */
  readonly ipam: AddressService | null;
}

/** See workload-renumberer.ts, which builds on this service. */
export interface Renumberer {
  readonly recentlyRenumbered: readonly string[];
  replaceAddresses(
    stranded: readonly AddressInPeerRangeStatus[],
    taken: ReadonlySet<Ip>,
  ): Promise<void>;
}

export class AddressService {
  readonly defaultSubnet;
  /** The whole allocation range. */
  readonly universe;
  readonly runner: IpamRunner;
  readonly client: IpamClient;
  readonly #context: ProbingContext;
  readonly #store: IpamFileStore;
  readonly #config: IpamConfig;
  readonly #checks: Scope;
  /**
   * The addresses of local workloads that turned out to be in a range owned by another peer. These
   * workloads are waiting to be given new addresses.
   */
  #strandedAddresses: readonly AddressInPeerRangeStatus[] = [];
  #renumberer: Renumberer | null = null;
  #isRenumbering = false;
  /**
   * Whether this host started without a ring although it knows of other hosts. They may have one,
   * so this host must not be a quorum on its own, even if it dials none of them.
   */
  #mayHaveLostRing = false;
  /**
   * Whether connections from outside the overlay to local workloads keep their original source IP
   * address, instead of being masqueraded.
   */
  readonly keepsSources: boolean;

  constructor(context: ProbingContext, config: IpamConfig) {
    const { localPeer, mesh, members, workloads } = context;
    const { clock, random, log } = context.env;
    this.#context = context;
    this.#config = config;
    this.#checks = new Scope(log);
    this.keepsSources = context.config.noMasqLocal;
    this.defaultSubnet = config.defaultSubnet;
    this.universe = config.universe;
    this.#store = new IpamFileStore(context.config, context.env);
    const view: IpamMeshView = {
      peers: () => mesh.topology.peers.values(),
      displayName: (peer, announced) => mesh.displayName(peer, announced),
      uidOf: (peer) => mesh.topology.peers.get(peer)?.uid ?? 0n,
      isReachable: (peer) => mesh.canReach(peer),
      targetCount: () => Math.max(context.peers.targetCount(), this.#mayHaveLostRing ? 1 : 0),
      isCloned: () => mesh.mayHaveNameConflict(clock.nowMs()),
      isAbsenceExpected: (peer) => mesh.isExpectedAbsent(peer),
      isEphemeral: (peer) => members?.store.certificates.get(peer)?.[0]?.ephemeral !== undefined,
      admitsLegacyPeers: () => mesh.admitsLegacyPeers(),
    };
    const { universe, defaultSubnet, init, reclaimAfterMs } = config;
    const uid = random.uint64() || 1n;
    // Protocol 2 exchanges no certificates, so neither side could verify the other's signatures.
    const isLegacyOnly = members !== null && !mesh.speaksProtocol3;
    const allocator = new Allocator(
      {
        localPeer,
        nickname: context.config.nickname,
        uid,
        init,
        reclaimAfterMs,
        hasAuthority: context.config.kubernetes !== null,
        universe: toIpv4Cidr(universe),
        defaultSubnet: toIpv4Cidr(defaultSubnet),
      },
      {
        random,
        mesh: view,
        keys: isLegacyOnly ? null : members,
        membership: members && createIpamMembershipView(members, mesh),
        hasWorkloadExited: (ident) => workloads.registry.isResting(ident),
      },
      { ...DEFAULT_IPAM_TUNING, isLegacyOnly },
    );
    this.runner = new IpamRunner({ allocator, store: this.#store, clock, log, readClocks });
    this.client = new IpamClient({
      allocator,
      runner: this.runner,
      clock,
      prober: context.arpProber,
      ipv6Mapping: context.hostDeps.ipv6Mapping,
      explainRevocation: () =>
        members && isRevokedStatus(members.status) ? explainLocalMemberStatus(members) : null,
    });
    this.runner.onConflictCheckDone = (stranded) => {
      this.#strandedAddresses = stranded;
      if (stranded.length === 0) mesh.onPending();
      else void this.#renumber();
    };
    mesh.dataHoldReason = () => this.#trafficHoldReason();
    context.arpProber.onLateReply((reply) => this.client.recordUnmanaged(reply));
  }

  /**
   * Loads the stored state and starts the allocator. Call this after the bridge is set up and
   * before the mesh starts.
   * @throws {WeaveError} If the state cannot be loaded, for example `state-newer`.
   */
  async start(): Promise<void> {
    const { mesh, host, hostDeps, workloads } = this.#context;
    const { health } = this.#context.env;
    const snapshot = this.#store.load();
    this.#mayHaveLostRing = this.#context.peers.hasStoredPeers && !snapshot?.ring?.entries.length;
    const storedOwners = getStoredAddressOwners(
      snapshot,
      this.#context.workloadStore.leasedAddresses(),
    );
    const { claims, ports } = await findExistingAllocations(
      host,
      storedOwners,
      hostDeps.ipv6Mapping,
      workloads.registry.ports(),
    );
    this.runner.start(snapshot, claims, mesh.registerChannel(this.runner.channel));
    workloads.setActionHandlers({ addresses: this.client });
    const watched = this.client.list().filter((holder) => holder.watched);
    workloads.begin(new Map(watched.map(({ ident }) => [ident, ports.get(ident) ?? null])));
    // Defer the call, because the mesh invokes this callback while it is still updating its state.
    // One call covers a burst of changes, because the allocator rereads the whole topology.
    let isScheduled = false;
    const scheduleRefresh = (): void => {
      if (isScheduled) return;
      isScheduled = true;
      setImmediate(() => {
        isScheduled = false;
        this.runner.handlePeersChanged();
      });
    };
    mesh.onPeersChanged(scheduleRefresh);
    this.#context.members?.subscribe(scheduleRefresh);
    health.watch(() => this.client.listProblems());
    this.#startChecks();
    this.#context.scope.add('allocator', () => this.stop());
  }

  #startChecks(): void {
    const { env, host, arpProber } = this.#context;
    const { client } = this;
    const follower = env.scheduler.follow('the allocation range', () => {
      this.#saveRange();
      if (this.keepsSources) host.facts.unmasqueradedRanges.value = this.#listLocalRanges();
    });
    this.#checks.add('allocation range', () => follower.stop());
    const probeWhile = (isNeeded: () => boolean, ms: number, name: string, run: () => unknown) =>
      this.#checks.add(name, env.scheduler.everyWhile(isNeeded, ms, name, run));
    probeWhile(
      () => client.localConflicts().duplicates.length > 0,
      DUPLICATE_CHECK_INTERVAL_MS,
      'duplicate addresses',
      () => this.#releaseMovedAddresses(),
    );
    probeWhile(
      () => client.hasUnmanagedAddresses,
      UNMANAGED_CHECK_INTERVAL_MS,
      'unmanaged addresses',
      () => client.reprobeUnmanaged((address) => arpProber.findAllOwners(address)),
    );
  }

  /**
   * Verifies that the workload is running, and starts tracking it. If the registry lists the
   * workload as exited, this queries the container engine, because the engine's start event may not
   * have arrived yet.
   * @throws {RequestError} `ipam-cancelled` if the workload is not running.
   */
  async expectRunning(ident: string): Promise<void> {
    const { workloads, hostDeps } = this.#context;
    const isRunning = (): Promise<boolean> =>
      hostDeps.engines.findRunning(ident).then(
        (found) => found !== null,
        (error) => errorCode(error) !== 'container-not-running',
      );
    if (!workloads.registry.mayRun(ident) && !(await isRunning())) {
      throw new RequestError('ipam-cancelled', `${ident} is not running`);
    }
    workloads.expectWorkload(ident);
  }

  /**
   * Starts giving new addresses to the workloads whose addresses belong to another peer. Traffic is
   * held for any such workload until then. Call this once the router can reconfigure workloads.
   */
  async startRenumbering(renumberer: Renumberer): Promise<void> {
    this.#renumberer = renumberer;
    await this.#renumber();
  }

  report(): IpamReportInput {
    const { range } = this.#context.hostDeps.ipv6Mapping;
    return {
      ipv6Range: range && formatCidr(range),
      renumbered: this.#renumberer?.recentlyRenumbered ?? [],
      status: this.client.status(),
      store: this.runner.storeStatus(),
      counters: this.client.counters(),
    };
  }

  async stop(): Promise<void> {
    await this.#checks.stop();
    this.#saveRange();
    await this.runner.stop();
    await this.#store.close();
  }

  #trafficHoldReason(): string | null {
    // Pause overlay traffic while any workload needs a new address. `#strandedAddresses` alone is
    // not enough, because a new conflict check can empty it while renumbering is still in progress.
    const isBusy = this.#isRenumbering || this.#strandedAddresses.length > 0;
    if (isBusy) return 'local workloads are being renumbered';
    return this.runner.isCheckingConflicts ? 'the address conflict check is in progress' : null;
  }

  async #renumber(): Promise<void> {
    if (this.#renumberer === null || this.#isRenumbering) return;
    this.#isRenumbering = true;
    // Repeat until no conflicting addresses remain. New conflicts can appear during renumbering if
    // this host connects to another Weave network.
    while (this.#strandedAddresses.length > 0) {
      const stranded = this.#strandedAddresses;
      const { duplicates } = this.client.localConflicts();
      const taken = new Set(duplicates.map(({ cidr }) => formatIpv4(cidr.address)));
      await this.#renumberer.replaceAddresses(stranded, taken);
      if (this.#strandedAddresses === stranded) this.#strandedAddresses = [];
    }
    this.#isRenumbering = false;
    this.#context.mesh.onPending();
  }

  /**
   * Releases duplicate addresses that are no longer configured on this host. This handles floating
   * addresses, such as VRRP addresses. The router may have claimed such an address at startup,
   * before the address moved to another host.
   */
  async #releaseMovedAddresses(): Promise<void> {
    const { duplicates } = this.client.localConflicts();
    const { host, hostDeps } = this.#context;
    const { log } = this.#context.env;
    const used = await findConfiguredAddresses(host, hostDeps.ipv6Mapping);
    for (const { ident, cidr } of duplicates) {
      const address = formatIpv4(cidr.address);
      // An owner without an interface may be about to start, or may use the address elsewhere.
      if (used.get(ident)?.includes(address) !== false) continue;
      if (this.client.findOwner(address) !== ident) continue;
      log.info('released an address that moved to another host', {
        address,
        holder: ident,
      });
      await this.client.free(ident, address);
    }
  }

  #saveRange(): void {
    const { store } = this.#context;
    const isInRange = ({ address }: Cidr): boolean => cidrContains(this.#config.universe, address);
    const isUsed = this.client
      .list()
      .some(({ ident, cidrs }) => ident !== EXPOSED_HOST_OWNER_ID && cidrs.some(isInRange));
    const range = toStoredAllocationRange(this.#config, isUsed);
    if (!isDeepStrictEqual(range, store.state.range)) store.update({ range });
  }

  #listLocalRanges(): string[] {
    const localRanges = this.client
      .status()
      .entries.filter(({ peer }) => peer === this.#context.localPeer);
    // Convert each locally owned IPAM range to its first and last address. The last address cannot
    // wrap around, because the status report splits a wrapping range in two.
    const { hostDeps } = this.#context;
    return localRanges.flatMap(({ token, size }) => {
      const ends = [token, token + size - 1].map((end) => {
        return { address: formatIpv4(end as Ipv4), prefixLength: 32 };
      });
      const ipv6Mapping = ends.flatMap((end) => hostDeps.ipv6Mapping.toIpv6(end) ?? []);
      return [ends, ipv6Mapping].filter(({ length }) => length > 0).map(rangeText);
    });
  }
}

const rangeText = (ends: readonly Cidr[]): string => ends.map(({ address }) => address).join('-');

/** Gives the allocator its view of the trust store. */
export function createIpamMembershipView(
  members: Pick<NetworkMembership, 'isRevoked' | 'list' | 'store'>,
  mesh: Pick<Mesh, 'hasLeftPermanently' | 'peerState'>,
): IpamMembershipView {
  return {
    isRevoked: (peer) => members.isRevoked(peer),
    admins: () =>
      members
        .list()
        .filter(({ isAdmin, status }) => isAdmin && status === 'active')
        .map(({ name }) => name)
        .filter((name) => !mesh.hasLeftPermanently(name) && mesh.peerState(name) !== 'removed'),
    admitterOf: (peer) => members.store.certificates.get(peer)?.[0]?.author ?? null,
  };
}
