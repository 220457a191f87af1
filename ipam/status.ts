/**
 * Builds the IPAM data for `weave status`, `weave report` and the metrics. Source:
 * docs/reference/ipam.md 17.
 */
import { type Cidr, formatIpv4, type Ipv4 } from '../core/ipv4.js';
import { formatMac } from '../core/mac.js';
import { type PeerName, UNKNOWN_PEER } from '../core/peer-name.js';
import { printable } from '../core/text.js';
import type { Holdings } from './allocation/holdings.js';
import type { Requests } from './allocation/requests.js';
import {
  type DuplicateStatus,
  type IpamGauges,
  type IpamOptions,
  type IpamStatus,
  MACHINE_PREFIX,
  type OwnerStatus,
  type StrandedStatus,
  type StrangerStatus,
} from './interfaces.js';
import type { Hold } from './may-allocate.js';
import type { Election } from './peers/election.js';
import type { Peers } from './peers/peers.js';
import type { RangeHandshakes } from './peers/range-handshake.js';
import { cidrSize, sizeOf } from './space/range.js';
import type { Strangers } from './space/stranger-addresses.js';

export interface StatusParts {
  readonly options: IpamOptions;
  readonly peers: Peers;
  readonly holdings: Holdings;
  readonly requests: Requests;
  readonly election: Election;
  readonly hold: Hold;
  readonly handshakes: RangeHandshakes;
  readonly strangers: Strangers;
}

export function buildStatus(parts: StatusParts, nowMs: number): IpamStatus {
  const { options, peers, holdings, requests, election } = parts;
  const { ring, space, conflicts } = holdings;
  const { awaiting } = election;
  return {
    summary: summarize(parts),
    universe: options.universe,
    universeAddresses: cidrSize(options.universe),
    defaultSubnet: options.defaultSubnet,
    activeAddresses: space.usedCount,
    vote: awaiting
      ? {
          elector: election.isElector,
          knownNodes: election.knownNodes,
          quorum: election.quorum,
        }
      : null,
    entries: ring.ranges().map((range) => ({
      token: range.start as Ipv4,
      size: sizeOf(range),
      peer: range.peer,
      nickname: peers.nicknameOf(range.peer),
      known: peers.known.has(range.peer),
      version: range.version,
    })),
    owners: listOwners(parts, nowMs),
    pendingClaims: [...requests.claims.values()].map(({ ident, cidr }) => ({ ident, cidr })),
    pendingAllocates: [...requests.allocates.values()].map(({ ident, subnet }) => ({
      ident,
      subnet,
    })),
    conflicts: conflicts.status(nowMs),
    stranded: strandedOf(holdings),
    duplicates: listDuplicates(parts),
    moved: listShared(parts).filter((one) => isMigration(one, parts)),
    strangers: listUnmanaged(parts),
    conflict: conflictOf(parts),
    held: parts.hold.reason,
  };
}

export function buildGauges(parts: StatusParts): IpamGauges {
  const { options, peers, holdings, requests } = parts;
  const { ring, space, owned, conflicts } = holdings;
  const unreachable = new Set<PeerName>();
  let lost = 0;
  for (const range of ring.ranges()) {
    if (peers.known.has(range.peer)) continue;
    unreachable.add(range.peer);
    lost += sizeOf(range);
  }
  const universe = cidrSize(options.universe);
  return {
    localUsed: space.usedCount,
    max: universe,
    unreachableCount: unreachable.size,
    unreachablePercentage: (100 * lost) / universe,
    pendingAllocates: requests.allocates.size,
    pendingClaims: requests.claims.size,
    conflicts: conflicts.size,
    stranded: owned.stranded.size,
    duplicates: listDuplicates(parts).length,
    ringEntries: ring.entries.length,
  };
}

function summarize(parts: StatusParts): string {
  const { peers, holdings, requests, election, hold } = parts;
  const { ring } = holdings;
  const { reason: held } = hold;
  const conflict = conflictOf(parts);
  if (conflict !== null) return `${conflict} - see 'weave ipam check'`;
  if (!ring.isEmpty) {
    if (![...ring.owners()].some((peer) => peers.known.has(peer))) {
      return "all IP ranges owned by unreachable peers - see 'weave ipam check'";
    }
    // Of the pause reasons, only isolation is shown, because it persists and needs an operator's
    // attention.
    if (held === 'isolated') return 'allocation paused: most range owners are unreachable';
    return requests.allocates.size > 0 ? 'waiting for IP(s) to become available' : 'ready';
  }
  if (!election.awaiting) return 'idle';
  if (!election.isElector) return 'priming';
  return `awaiting consensus (quorum: ${election.quorum}, known: ${election.knownNodes})`;
}

function listOwners({ options, peers, holdings }: StatusParts, nowMs: number): OwnerStatus[] {
  const { ring, space } = holdings;
  const addresses = new Map<PeerName, number>();
  for (const range of ring.ranges()) {
    addresses.set(range.peer, (addresses.get(range.peer) ?? 0) + sizeOf(range));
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
      reachable: peers.known.has(peer),
      unreachableMs: peers.goneMs(peer, nowMs),
      isExcused: peers.isExcused(peer),
    }));
}

export function strandedOf({ owned, ring }: Holdings): StrandedStatus[] {
  return [...owned.stranded.keys()].map((address) => ({
    ident: owned.holderOf(address) ?? formatIpv4(address),
    cidr: owned.cidrOf(address) as Cidr,
    owner: ring.ownerOf(address),
  }));
}

/**
 * Returns a summary of current conflicts (`addresses conflict with HOST: …`), or null if there are
 * none.
 */
export function conflictOf(parts: StatusParts): string | null {
  const { peers, holdings } = parts;
  const duplicates = listDuplicates(parts);
  const { conflicts } = holdings;
  const others = [...new Set([...duplicates.map(({ peer }) => peer), ...conflicts.peers])];
  if (others.length === 0) return null;
  const [first] = duplicates;
  const [refusal] = conflicts.refusals;
  const more = duplicates.length > 1 ? ` and ${duplicates.length - 1} more` : '';
  const reason =
    first !== undefined
      ? `${formatIpv4(first.cidr.address)}${more} in use twice`
      : refusal !== undefined
        ? printable(refusal.text)
        : 'both hosts claim the same IP range';
  const names = others
    .slice(0, 3)
    .map((peer) => (peer === UNKNOWN_PEER ? 'an unknown host' : printable(peers.describe(peer))));
  const rest = others.length > 3 ? ` and ${others.length - 3} more` : '';
  return `addresses conflict with ${names.join(', ')}${rest}: ${reason}`;
}

const listDuplicates = (parts: StatusParts): DuplicateStatus[] =>
  listShared(parts).filter((one) => !isMigration(one, parts));

/**
 * Returns whether a duplicate is caused by a VM migration. The previous host may still hold the
 * address, and may not have reported the VM's identifier yet.
 */
const isMigration = (
  { ident, peer, peerIdent }: DuplicateStatus,
  { peers }: StatusParts,
): boolean =>
  ident.startsWith(MACHINE_PREFIX) &&
  (peerIdent === ident || (peerIdent === '' && peers.healers.has(peer)));

/**
 * Lists the local addresses that are also in use elsewhere. A v3 peer reports which workload uses
 * the address, but a legacy peer only reports that it is taken.
 */
function listShared(parts: StatusParts): DuplicateStatus[] {
  const { holdings, handshakes, strangers } = parts;
  const { owned, ring } = holdings;
  const shared = handshakes.shared.list();
  const denied = [...owned.stranded]
    .filter(([, { duplicate }]) => duplicate)
    .map(([address]) => ({ address, peer: ring.ownerOf(address), ident: '' }));
  const known = new Set([...shared, ...denied].map(({ address }) => address));
  const unknown = strangers.list
    .filter(({ address }) => owned.holderOf(address) !== undefined && !known.has(address))
    .map(({ address, mac }) => ({ address, peer: UNKNOWN_PEER, ident: `MAC ${formatMac(mac)}` }));
  return [...shared, ...denied, ...unknown].map(({ address, peer, ident }) => ({
    cidr: owned.cidrOf(address) as Cidr,
    ident: owned.holderOf(address) ?? formatIpv4(address),
    peer,
    peerIdent: ident,
  }));
}

function listUnmanaged({ holdings, strangers }: StatusParts): readonly StrangerStatus[] {
  return strangers.list.filter(({ address }) => holdings.owned.holderOf(address) === undefined);
}

/**
 * Describes the other user of a duplicate address. `peerLabel` is the display name of the other
 * peer.
 */
export function formatOtherUser({ peer, peerIdent }: DuplicateStatus, peerLabel: string): string {
  if (peer === UNKNOWN_PEER) return `by an unmanaged device with ${printable(peerIdent)}`;
  return `at ${printable(peerLabel)}${peerIdent === '' ? '' : ` by ${printable(peerIdent)}`}`;
}
