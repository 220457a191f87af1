/**
 * Builds the IPAM data for `weave status`, `weave report` and the metrics. Source:
 * spec/weave-net-2/http-api.md 7, 8.
 */

import { formatMac } from '../lib/core/mac.ts';
import { formatIpv4, type Ipv4, type NumericIpv4Cidr } from '../lib/core/numeric-ipv4.ts';
import { type PeerName, UNKNOWN_PEER } from '../lib/core/peer-name.ts';
import type { RangeOwnerStatus } from '../lib/core/protocol-status.ts';
import { escapeUnprintable } from '../lib/core/untrusted-text.ts';
import type { AllocationState } from './allocation/allocation-state.ts';
import type { PendingAddressRequests } from './allocation/pending-requests.ts';
import type { AllocationPauseTracker } from './allocation-pause-tracker.ts';
import {
  type AddressInPeerRangeStatus,
  type DuplicateAddressStatus,
  type IpamOptions,
  type IpamStatus,
  type LocalConflictStatus,
  type UnmanagedAddressStatus,
  VM_OWNER_ID_PREFIX,
} from './allocator-types.ts';
import type { InitialRingConsensus } from './peers/initial-ring-consensus.ts';
import type { IpamPeerTable } from './peers/peer-table.ts';
import type { RangeHandshakeManager } from './peers/range-handshake.ts';
import {
  cidrSize,
  cidrToHostRange,
  cidrToRange,
  intersectRanges,
  rangeSize,
} from './space/address-range.ts';
import type { UnmanagedAddresses } from './space/unmanaged-addresses.ts';

export interface IpamStatusInputs {
  readonly options: IpamOptions;
  readonly peers: IpamPeerTable;
  readonly allocationState: AllocationState;
  readonly requests: PendingAddressRequests;
  readonly ringConsensus: InitialRingConsensus;
  readonly pauseTracker: AllocationPauseTracker;
  readonly handshakes: RangeHandshakeManager;
  readonly unmanagedAddresses: UnmanagedAddresses;
}

export function buildIpamStatus(inputs: IpamStatusInputs, nowMs: number): IpamStatus {
  const { options, peers, allocationState, requests, ringConsensus } = inputs;
  const { ring, space, conflicts } = allocationState;
  const { isAwaitingResult } = ringConsensus;
  const { stranded, duplicates, moved, conflict } = buildLocalConflictStatus(inputs);
  return {
    summary: summarize(inputs),
    universe: options.universe,
    universeAddresses: cidrSize(options.universe),
    defaultSubnet: options.defaultSubnet,
    activeAddresses: space.usedCount,
    vote: isAwaitingResult
      ? {
          elector: ringConsensus.isElector,
          knownNodes: ringConsensus.knownNodeCount,
          quorum: ringConsensus.quorum,
        }
      : null,
    entries: ring.ranges().map((range) => ({
      token: range.start as Ipv4,
      size: rangeSize(range),
      peer: range.peer,
      nickname: peers.nicknameOf(range.peer),
      known: peers.knownPeers.has(range.peer),
      free: range.free,
      version: range.version,
    })),
    owners: listOwners(inputs, nowMs),
    pendingClaims: [...requests.claimRequests.values()].map(({ ident, cidr }) => ({ ident, cidr })),
    pendingAllocates: [...requests.allocateRequests.values()].map(({ ident, subnet }) => ({
      ident,
      subnet,
    })),
    conflicts: conflicts.status(nowMs),
    stranded,
    duplicates,
    moved,
    unmanaged: listUnmanaged(inputs),
    conflict,
    pauseReason: inputs.pauseTracker.reason,
  };
}

export function buildLocalConflictStatus(inputs: IpamStatusInputs): LocalConflictStatus {
  return {
    stranded: listLocalAddressesInPeerRanges(inputs.allocationState),
    duplicates: listDuplicates(inputs),
    moved: listShared(inputs).filter((duplicate) => isMigration(duplicate, inputs)),
    conflict: describeAddressConflict(inputs),
  };
}

function summarize(inputs: IpamStatusInputs): string {
  const { peers, allocationState, requests, ringConsensus, pauseTracker } = inputs;
  const { ring } = allocationState;
  const conflict = describeAddressConflict(inputs);
  if (conflict !== null) return `${conflict} - see 'weave ipam check'`;
  if (!ring.isEmpty) {
    if (![...ring.owners()].some((peer) => peers.knownPeers.has(peer))) {
      return "all IP ranges owned by unreachable peers - see 'weave ipam check'";
    }
    // Allocation can be paused for several reasons, but the summary only mentions isolation from
    // other peers. That is the only pause that persists and needs an operator's attention.
    if (pauseTracker.reason === 'isolated')
      return 'allocation paused: most range owners are unreachable';
    if (requests.allocateRequests.size > 0) return 'waiting for IP(s) to become available';
    const { obtainable } = countFreeSpace(inputs, inputs.options.defaultSubnet);
    return obtainable > 0 ? 'ready' : "no free addresses - see 'weave ipam check'";
  }
  if (!ringConsensus.isAwaitingResult) return 'idle';
  if (!ringConsensus.isElector) return 'priming';
  return `awaiting consensus (quorum: ${ringConsensus.quorum}, known: ${ringConsensus.knownNodeCount})`;
}

interface FreeSpaceCounts {
  /** Number of free addresses on this host and on the peers that it can reach. */
  readonly obtainable: number;
  /** The reachable peers that have some of those addresses. */
  readonly donors: ReadonlySet<PeerName>;
  /** The unreachable peers that had free addresses when last seen, those with the most first. */
  readonly unreachable: readonly { readonly peer: PeerName; readonly free: number }[];
}

/** Counts the free addresses in a subnet. The counts of other peers are estimates from the ring. */
export function countFreeSpace(
  { options, peers, allocationState, requests }: IpamStatusInputs,
  subnet: NumericIpv4Cidr,
): FreeSpaceCounts {
  const { ring, space } = allocationState;
  const hosts = cidrToHostRange(subnet);
  let obtainable = space.countFree(hosts);
  const donors = new Set<PeerName>();
  const unreachable = new Map<PeerName, number>();
  for (const range of ring.ranges()) {
    const { peer } = range;
    if (peer === options.localPeer) continue;
    // The published count includes the subnet's network and broadcast addresses.
    const inSubnet = rangeSize(intersectRanges(range, cidrToRange(subnet)));
    const unusable = inSubnet - rangeSize(intersectRanges(range, hosts));
    const free = Math.min(ring.entryAt(range.start)?.free ?? inSubnet, inSubnet) - unusable;
    if (free <= 0) continue;
    const isAbsent = !peers.knownPeers.has(peer) && !peers.isReachable(peer);
    if (isAbsent) unreachable.set(peer, (unreachable.get(peer) ?? 0) + free);
    if (isAbsent || requests.hasDenied(subnet, peer)) continue;
    obtainable += free;
    donors.add(peer);
  }
  const list = [...unreachable].map(([peer, free]) => ({ peer, free }));
  return { obtainable, donors, unreachable: list.sort((a, b) => b.free - a.free) };
}

function listOwners(
  { options, peers, allocationState }: IpamStatusInputs,
  nowMs: number,
): RangeOwnerStatus[] {
  const { ring, space } = allocationState;
  const addresses = new Map<PeerName, number>();
  for (const range of ring.ranges()) {
    addresses.set(range.peer, (addresses.get(range.peer) ?? 0) + rangeSize(range));
  }
  const free = ring.freeByPeer(ring.range);
  const { localPeer } = options;
  const rank = (peer: PeerName): number => (peer === localPeer ? -1 : peer);
  return [...addresses]
    .sort(([a], [b]) => rank(a) - rank(b))
    .map(([peer, count]) => ({
      peer,
      nickname: peers.nicknameOf(peer),
      addresses: count,
      free: peer === localPeer ? space.freeCount : (free.get(peer) ?? 0),
      reachable: peers.knownPeers.has(peer),
      unreachableMs: peers.absentForMs(peer, nowMs),
      isAbsenceExpected: peers.isAbsenceExpected(peer),
    }));
}

export function listLocalAddressesInPeerRanges({
  allocations,
  ring,
}: AllocationState): AddressInPeerRangeStatus[] {
  return [...allocations.addressesInPeerRanges.keys()].map((address) => ({
    ident: allocations.findOwner(address) ?? formatIpv4(address),
    cidr: allocations.cidrOf(address) as NumericIpv4Cidr,
    owner: ring.ownerOf(address),
  }));
}

/**
 * Returns a summary of current conflicts (`addresses conflict with HOST: …`), or null if there are
 * none.
 */
export function describeAddressConflict(inputs: IpamStatusInputs): string | null {
  const { peers, allocationState } = inputs;
  const duplicates = listDuplicates(inputs);
  const { conflicts } = allocationState;
  const others = [...new Set([...duplicates.map(({ peer }) => peer), ...conflicts.peers])];
  if (others.length === 0) return null;
  const [first] = duplicates;
  const [refusal] = conflicts.rejectedRings;
  const more = duplicates.length > 1 ? ` and ${duplicates.length - 1} more` : '';
  const reason =
    first !== undefined
      ? `${formatIpv4(first.cidr.address)}${more} in use twice`
      : refusal !== undefined
        ? escapeUnprintable(refusal.text)
        : 'both hosts claim the same IP range';
  const names = others
    .slice(0, 3)
    .map((peer) =>
      peer === UNKNOWN_PEER ? 'an unknown host' : escapeUnprintable(peers.describe(peer)),
    );
  const rest = others.length > 3 ? ` and ${others.length - 3} more` : '';
  return `addresses conflict with ${names.join(', ')}${rest}: ${reason}`;
}

const listDuplicates = (inputs: IpamStatusInputs): DuplicateAddressStatus[] =>
  listShared(inputs).filter((duplicate) => !isMigration(duplicate, inputs));

/**
 * Returns whether a duplicate address is only the result of a VM migrating between two hosts. A
 * migration is assumed if the address belongs to a VM on this host, and one of the following is
 * true:
 * - The other host reports that the same VM has the address.
 * - The other host is a v3 peer and has not yet reported which workload has the address.
 */
const isMigration = (
  { ident, peer, peerIdent }: DuplicateAddressStatus,
  { peers }: IpamStatusInputs,
): boolean =>
  ident.startsWith(VM_OWNER_ID_PREFIX) &&
  (peerIdent === ident || (peerIdent === '' && peers.v3Peers.has(peer)));

/**
 * Lists the local addresses that are also in use elsewhere. A v3 peer reports which workload uses
 * the address, whereas a legacy peer only reports that the address is in use.
 */
function listShared(inputs: IpamStatusInputs): DuplicateAddressStatus[] {
  const { allocationState, handshakes, unmanagedAddresses } = inputs;
  const { allocations, ring } = allocationState;
  const shared = handshakes.remoteUsage.listDuplicates();
  const denied = [...allocations.addressesInPeerRanges]
    .filter(([, { duplicate }]) => duplicate)
    .map(([address]) => ({ address, peer: ring.ownerOf(address), ident: '' }));
  const known = new Set([...shared, ...denied].map(({ address }) => address));
  const unknown = unmanagedAddresses.list
    .filter(({ address }) => allocations.findOwner(address) !== undefined && !known.has(address))
    .map(({ address, mac }) => ({ address, peer: UNKNOWN_PEER, ident: `MAC ${formatMac(mac)}` }));
  return [...shared, ...denied, ...unknown].map(({ address, peer, ident }) => ({
    cidr: allocations.cidrOf(address) as NumericIpv4Cidr,
    ident: allocations.findOwner(address) ?? formatIpv4(address),
    peer,
    peerIdent: ident,
  }));
}

function listUnmanaged({
  allocationState,
  unmanagedAddresses,
}: IpamStatusInputs): readonly UnmanagedAddressStatus[] {
  return unmanagedAddresses.list.filter(
    ({ address }) => allocationState.allocations.findOwner(address) === undefined,
  );
}
