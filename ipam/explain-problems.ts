/** Lists every IPAM problem and blocked request, with its cause and a suggested fix. */

import { formatDuration } from '../lib/core/duration.ts';
import { formatMac } from '../lib/core/mac.ts';
import {
  formatIpv4,
  formatIpv4Cidr,
  type Ipv4,
  type NumericIpv4Cidr,
} from '../lib/core/numeric-ipv4.ts';
import { formatPeerName, type PeerName, UNKNOWN_PEER } from '../lib/core/peer-name.ts';
import { chooseAdvice, orDeleteNode, orWipeNode } from '../lib/core/pod-advice.ts';
import { formatProblem, type Problem } from '../lib/core/problem.ts';
import { sh } from '../lib/core/shell.ts';
import { escapeUnprintable, joinLabels } from '../lib/core/untrusted-text.ts';
import { listSpareSubnets } from './allocation/blocks.ts';
import type { IpamStatus } from './allocator-types.ts';
import { countFreeSpace, type IpamStatusInputs } from './build-ipam-status.ts';
import {
  findReasonNotToSuggestRemoval,
  findReasonToRefusePeerRemoval,
  MIN_DOWNTIME_BEFORE_REMOVAL_MS,
} from './peers/rmpeer-check.ts';
import {
  ADDRESS_CONFLICT,
  ALLOCATION_DELAYED,
  CUT_OFF,
  FEW_FREE,
  NO_OWNERS,
  NONE_FREE,
  OWNER_GONE,
  RANGES_DIFFER,
  RING_FULL,
} from './problems.ts';
import { formatRangeAsCidr } from './space/address-range.ts';

/** Maximum number of problems of each kind that `weave ipam check` lists. */
const MAX_PER_CATEGORY = 20;
/** Maximum number of hosts or workloads that one message names. */
const MAX_NAMES = 5;
/**
 * How long an owner must have been absent before the requests that need it fail. This outlasts a
 * restart of its router, and ends, even with a tick's delay, before the Docker plugin's timeout.
 */
const OWNER_GRACE_MS = 10_000;

export function explainIpamProblems(
  inputs: IpamStatusInputs,
  status: IpamStatus,
  nowMs: number,
): Problem[] {
  return [
    explainVote(status),
    explainPause(inputs, status),
    explainOwners(inputs, status, nowMs),
    explainFullRing(inputs),
    explainSubnets(inputs, status, nowMs),
    explainClaims(inputs, status),
    explainRangeConflicts(inputs, status, nowMs),
    explainStranded(inputs, status),
    explainAddressConflicts(inputs, status),
  ].flatMap((problems) => problems ?? []);
}

const nameOf = ({ peers }: IpamStatusInputs, peer: PeerName): string =>
  escapeUnprintable(peers.describe(peer));

function listPeers(inputs: IpamStatusInputs, peers: Iterable<PeerName>): string {
  const names = [...peers].map((peer) => nameOf(inputs, peer));
  return joinLabels(names, MAX_NAMES);
}

function explainVote({ vote }: IpamStatus): Problem | null {
  if (vote === null) return null;
  if (!vote.elector) {
    return NO_OWNERS.create(
      'addresses',
      'this host is an IPAM observer and has not yet received the range assignments from any peer',
      "run 'weave connect HOST', where HOST owns addresses or takes part in the IPAM consensus",
    );
  }
  const cause =
    vote.quorum > vote.knownNodes
      ? `only ${vote.knownNodes} of the ${vote.quorum} peers required for a quorum have been seen`
      : 'not enough peers have voted yet';
  const text = `the allocation range has not been divided among peers yet: ${cause}`;
  return NO_OWNERS.create('addresses', text);
}

function explainPause(inputs: IpamStatusInputs, { pauseReason }: IpamStatus): Problem | null {
  const { allocationState, handshakes, peers, options } = inputs;
  const paused = (why: string): Problem =>
    ALLOCATION_DELAYED.create('addresses/all', `allocation is paused ${why}`);
  switch (pauseReason) {
    case null:
      return null;
    case 'starting':
      return paused(
        'until another range owner confirms the IP ranges of this host, because they may have been taken over while it was stopped or suspended',
      );
    case 'checking':
      return paused(
        `until these peers confirm the IP ranges of this host: ${listPeers(inputs, handshakes.unconfirmedPeers)}. This normally takes milliseconds, or up to a minute if a peer is unresponsive`,
      );
    case 'cloned':
      return paused('because another host may have the same peer name');
    case 'unverified':
      return paused(
        'until this host has reached the API server and every Ready node, because it has lost the record of which of its IP ranges they own',
      );
    case 'isolated': {
      const missing = [...peers.votingOwners(allocationState.ring.owners())].filter(
        (peer) => peer !== options.localPeer && !peers.isReachable(peer),
      );
      return CUT_OFF.create(
        'addresses',
        `allocation is paused because most range owners are unreachable (${listPeers(inputs, missing)}) and may take over the IP ranges of this host`,
      );
    }
  }
}

/**
 * Reports unreachable peers that own address ranges. A peer that has only been unreachable briefly
 * is not reported, because it is likely to return.
 */
function explainOwners(inputs: IpamStatusInputs, status: IpamStatus, nowMs: number): Problem[] {
  const { peers, allocationState } = inputs;
  const view = { peers, rangeOwners: allocationState.ring.owners() };
  const absent = status.owners.filter(
    ({ reachable, isAbsenceExpected }) => !reachable && !isAbsenceExpected,
  );
  // An isolated host cannot tell which peers are dead, so it advises removing none.
  if (absent.length > 0 && peers.knownPeers.size <= 1) {
    // `explainPause` already reports this.
    if (status.pauseReason === 'isolated') return [];
    const names = absent.map(({ peer }) => peer);
    const text = `this host cannot reach any other range owner (${listPeers(inputs, names)}). Addresses already in use are not affected`;
    return [CUT_OFF.create('addresses', text)];
  }
  return absent.flatMap(({ peer, addresses, free, unreachableMs }) => {
    const doubt = findReasonNotToSuggestRemoval(peer, view, nowMs);
    if (doubt?.kind === 'recent') return [];
    const share = ((100 * addresses) / status.universeAddresses).toFixed(1);
    const name = formatPeerName(peer);
    const text = `${nameOf(inputs, peer)} owns ${addresses} addresses (${share} % of the range, ${free} free when last seen) and has been unreachable for ${formatDuration(unreachableMs)}`;
    if (doubt?.kind !== 'minority')
      return OWNER_GONE.create(`addresses/${name}`, text, OWNER_GONE.advice.replace('HOST', name));
    const here = `this host can reach only ${doubt.reached} of ${doubt.owners} range owners`;
    return CUT_OFF.create(`addresses/${name}`, `${text}; ${here}`);
  });
}

function explainFullRing({ allocationState }: IpamStatusInputs): Problem | null {
  if (!allocationState.isRingFull) return null;
  const text = `the allocation range has been split into ${allocationState.ring.entries.length} parts and cannot be split further, so hosts cannot obtain addresses from each other. A faulty or compromised host may have caused this`;
  return RING_FULL.create('addresses', text);
}

/** Lists the subnets in which requests wait only for absent owners, each with an explanation. */
export function listSubnetsOfAbsentOwners(
  inputs: IpamStatusInputs,
  nowMs: number,
): { subnet: NumericIpv4Cidr; text: string }[] {
  const { peers, requests, pauseTracker } = inputs;
  if (pauseTracker.reason !== null) return [];
  const subnets = new Map(
    [...requests.allocateRequests.values()].map(({ subnet }) => [formatIpv4Cidr(subnet), subnet]),
  );
  return [...subnets.values()].flatMap((subnet) => {
    const { obtainable, unreachable } = countFreeSpace(inputs, subnet);
    const mayReturn = unreachable.some(
      ({ peer }) => peers.absentForMs(peer, nowMs) < OWNER_GRACE_MS,
    );
    if (obtainable > 0 || unreachable.length === 0 || mayReturn) return [];
    const problem = explainSubnet(inputs, subnet, [], nowMs);
    return problem === null ? [] : { subnet, text: formatProblem(problem) };
  });
}

/** Checks the free space in the default subnet, and where requests wait or were refused. */
function explainSubnets(inputs: IpamStatusInputs, status: IpamStatus, nowMs: number): Problem[] {
  const { entries, pauseReason, defaultSubnet, pendingAllocates } = status;
  if (entries.length === 0 || pauseReason !== null) return [];
  const subnets = new Map<string, { subnet: NumericIpv4Cidr; waiting: string[] }>();
  for (const subnet of [defaultSubnet, ...inputs.requests.refusedSubnets])
    subnets.set(formatIpv4Cidr(subnet), { subnet, waiting: [] });
  for (const { ident, subnet } of pendingAllocates) {
    const key = formatIpv4Cidr(subnet);
    const entry = subnets.getOrInsertComputed(key, () => ({ subnet, waiting: [] }));
    entry.waiting.push(escapeUnprintable(ident));
  }
  return [...subnets.values()]
    .slice(0, MAX_PER_CATEGORY)
    .flatMap(({ subnet, waiting }) => explainSubnet(inputs, subnet, waiting, nowMs) ?? []);
}

/** @param waiting The workloads that are waiting for an address in the subnet. */
function explainSubnet(
  inputs: IpamStatusInputs,
  subnet: NumericIpv4Cidr,
  waiting: readonly string[],
  nowMs: number,
): Problem | null {
  const { peers, requests } = inputs;
  const key = formatIpv4Cidr(subnet);
  const subject = `addresses/${key}`;
  const { obtainable, donors, unreachable } = countFreeSpace(inputs, subnet);
  const owners = unreachable.map(({ peer }) => peer);
  const [largest] = owners;
  const lost = unreachable.reduce((sum, { free }) => sum + free, 0);
  const whereLost = `${lost} free addresses belong to unreachable hosts (${listPeers(inputs, owners)})`;
  const fix = largest === undefined ? undefined : adviseOnAbsentOwner(inputs, largest, nowMs);
  const effect =
    waiting.length === 0
      ? `no address can be allocated in ${key}`
      : `${waiting.length} request(s) waiting for a free address in ${key} (${joinLabels(waiting, MAX_NAMES)})`;
  if (obtainable === 0) {
    const cause = lost > 0 ? `all ${whereLost}` : 'all are in use';
    const [spare] = lost > 0 ? listSpareSubnets(inputs.allocationState.space.freeRanges) : [];
    const other = spare ? `, but this host has all of ${formatRangeAsCidr(spare)} free` : '';
    return NONE_FREE.create(subject, `${effect}: ${cause}${other}`, fix);
  }
  // The subnet is not exhausted, so there is no reason to detach a workload or to remove a host.
  if (waiting.length > 0) {
    const where = donors.size === 0 ? '' : `: no reply yet from ${listPeers(inputs, donors)}`;
    const text = `${effect}, although about ${obtainable} are free${where}`;
    return ALLOCATION_DELAYED.create(subject, text);
  }
  if (largest === undefined || lost <= obtainable) return null;
  // One host normally holds most of the free space, and the reserves outlast its reboot.
  // `explainOwners` reports a long absence, unless the host was stopped on purpose.
  const isLongStopped =
    peers.isAbsenceExpected(largest) &&
    peers.absentForMs(largest, nowMs) >= MIN_DOWNTIME_BEFORE_REMOVAL_MS;
  if (!isLongStopped && !requests.isRunningLow(subnet)) return null;
  const text = `only ${obtainable} addresses can still be allocated in ${key}: another ${whereLost}`;
  return FEW_FREE.create(subject, text, fix);
}

/** Returns the advice on how to get at the free addresses of an unreachable peer. */
function adviseOnAbsentOwner(inputs: IpamStatusInputs, peer: PeerName, nowMs: number): string {
  const { peers, allocationState } = inputs;
  if (peers.isRevoked(peer))
    return 'start or reconnect the admins, which release the addresses of removed hosts';
  const reconnect = `start or reconnect ${nameOf(inputs, peer)}`;
  const view = { peers, rangeOwners: allocationState.ring.owners() };
  // The command would be refused until the peer has been absent for long enough.
  if (findReasonToRefusePeerRemoval(peer, view, true, nowMs) !== null) return reconnect;
  const name = formatPeerName(peer);
  return orDeleteNode(
    findReasonToRefusePeerRemoval(peer, view, false, nowMs) === null
      ? `${reconnect}; if it is permanently gone, run '${sh`weave rmpeer ${name}`}' on an admin`
      : `${reconnect}; only if you are sure that it is permanently down and not just disconnected, run '${sh`weave rmpeer --force ${name}`}' on an admin`,
  );
}

function explainClaims(inputs: IpamStatusInputs, status: IpamStatus): Problem[] {
  return status.pendingClaims.slice(0, MAX_PER_CATEGORY).map(({ ident, cidr }) => {
    const address = formatIpv4Cidr(cidr);
    const text = `the claim of ${address} for ${escapeUnprintable(ident)} is pending: ${describeClaimDelay(inputs, cidr.address)}`;
    return ALLOCATION_DELAYED.create(`addresses/${address}`, text);
  });
}

function describeClaimDelay(inputs: IpamStatusInputs, address: Ipv4): string {
  const { allocationState, peers } = inputs;
  const { ring, space } = allocationState;
  if (!allocationState.isInUniverse(address) || space.owns(address)) {
    return 'other peers have yet to confirm that they are not using the address';
  }
  if (ring.isEmpty) return 'the allocation range has not been divided among peers yet';
  const owner = ring.ownerOf(address);
  const state = peers.isReachable(owner) ? 'has not replied yet' : 'is unreachable';
  return `its owner ${nameOf(inputs, owner)} ${state}`;
}

function explainStranded(inputs: IpamStatusInputs, status: IpamStatus): Problem[] {
  const duplicates = new Set(status.duplicates.map(({ cidr }) => cidr.address));
  const waiting = status.stranded.filter(({ cidr }) => !duplicates.has(cidr.address));
  return waiting.slice(0, MAX_PER_CATEGORY).map(({ ident, cidr }) => {
    const address = formatIpv4(cidr.address);
    const text = `address ${address} of ${escapeUnprintable(ident)} is in use but not confirmed: ${describeClaimDelay(inputs, cidr.address)}`;
    return ALLOCATION_DELAYED.create(`addresses/${address}`, text);
  });
}

function explainRangeConflicts(
  inputs: IpamStatusInputs,
  { conflicts }: IpamStatus,
  nowMs: number,
): Problem[] {
  const disputed = conflicts
    .slice(0, MAX_PER_CATEGORY)
    .map(({ start, reason, theirs, sinceMs }) => {
      const who = nameOf(inputs, theirs);
      return RANGES_DIFFER.create(
        `addresses/${formatIpv4(start)} ${who}`,
        `an IP range has been disputed with ${who} for ${formatDuration(sinceMs)} and is excluded from allocation: ${escapeUnprintable(reason)}`,
      );
    });
  const rejected = inputs.allocationState.conflicts.rejectedRings.map(({ peer, text, sinceMs }) => {
    const who = nameOf(inputs, peer);
    return RANGES_DIFFER.create(
      `addresses/${who}`,
      `unable to synchronise IPAM state with ${who} for ${formatDuration(nowMs - sinceMs)}: ${escapeUnprintable(text)}`,
      orWipeNode(
        `run 'weave join-token' on the host whose addresses you want to keep (this host or ${who}); then run 'weave reset --force' and the printed command on the other host, and reattach its workloads`,
      ),
    );
  });
  return [...disputed, ...rejected];
}

function explainAddressConflicts(inputs: IpamStatusInputs, status: IpamStatus): Problem[] {
  const duplicates = status.duplicates.map(({ cidr, ident, peer, peerIdent }) => {
    const address = formatIpv4(cidr.address);
    const other =
      peer === UNKNOWN_PEER
        ? `by an unmanaged device with ${peerIdent}`
        : `at ${inputs.peers.describe(peer)}${peerIdent === '' ? '' : ` by ${peerIdent}`}`;
    const text = `${address} is in use twice: here by ${ident}, and ${other}`;
    return ADDRESS_CONFLICT.create(`addresses/${address}`, escapeUnprintable(text));
  });
  const unmanaged = status.unmanaged.map(({ address, mac }) => {
    const text = formatIpv4(address);
    return ADDRESS_CONFLICT.create(
      `addresses/${text}`,
      `${text} is excluded from allocation: the device with MAC ${formatMac(mac)} is using it, although Weave Net did not assign it`,
      chooseAdvice(
        `remove ${text} from that workload, or attach the workload with '${sh`weave attach ${text}/PREFIX WORKLOAD`}'`,
        `remove ${text} from that device, or recreate the pod with that address`,
      ),
    );
  });
  const problems = [...duplicates, ...unmanaged];
  const more = problems.splice(MAX_PER_CATEGORY).length;
  if (more === 0) return problems;
  const text = `${more} more addresses are in use twice, or by unmanaged devices`;
  return [...problems, ADDRESS_CONFLICT.create('addresses', text, 'resolve those above first')];
}
