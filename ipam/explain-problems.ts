/** Lists every IPAM problem and blocked request, with its cause and a suggested fix. */

import { formatDuration } from '../lib/core/duration.js';
import { formatMac } from '../lib/core/mac.js';
import {
  formatIpv4,
  formatIpv4Cidr,
  type Ipv4,
  type NumericIpv4Cidr,
} from '../lib/core/numeric-ipv4.js';
import { formatPeerName, type PeerName } from '../lib/core/peer-name.js';
import { createFault, createWarning, type Problem } from '../lib/core/problem.js';
import { escapeUnprintable } from '../lib/core/truncate-and-escape.js';
import type { IpamStatus } from './allocator-types.js';
import {
  countFreeSpace,
  describeDuplicateAddressUser,
  type FreeSpaceCounts,
  type IpamStatusInputs,
} from './build-ipam-status.js';
import {
  findReasonNotToSuggestRemoval,
  findReasonToRefusePeerRemoval,
  MIN_DOWNTIME_BEFORE_REMOVAL_MS,
} from './peers/rmpeer-check.js';
import { cidrToHostRange, cidrToRange, rangeSize, rangesOverlap } from './space/address-range.js';

/** Maximum number of problems of each kind that `weave ipam check` lists. */
const MAX_PER_CATEGORY = 20;

/** Creates the problem for a request that waits for something which resolves automatically. */
const delayed = (object: string, text: string): Problem =>
  createFault('allocation-delayed', `addresses/${object}`, text);

const cutOff = (subject: string, text: string): Problem =>
  createFault(
    'cut-off',
    subject,
    text,
    "if those hosts are running, check the link with 'ip -br link', the route with 'ip route', and the firewall with 'weave doctor'",
  );

export function explainIpamProblems(
  inputs: IpamStatusInputs,
  status: IpamStatus,
  nowMs: number,
): Problem[] {
  return [
    ...explainVote(inputs, status),
    ...explainPause(inputs, status),
    ...explainOwners(inputs, status, nowMs),
    ...explainFullRing(inputs),
    ...explainAllocates(inputs, status, nowMs),
    ...explainFreeSpace(inputs, status, nowMs),
    ...explainClaims(inputs, status),
    ...explainConflicts(inputs, status),
    ...explainRefusals(inputs, nowMs),
    ...explainStranded(inputs, status),
    ...explainDuplicates(inputs, status),
    ...explainUnmanaged(status),
  ];
}

function explainVote(_inputs: IpamStatusInputs, { vote }: IpamStatus): Problem[] {
  if (vote === null) return [];
  if (!vote.elector) {
    return [
      createFault(
        'not-told',
        'addresses',
        'this host is an IPAM observer and has not yet received the range assignments from any peer',
        "run 'weave connect HOST', where HOST owns addresses or takes part in the IPAM consensus",
      ),
    ];
  }
  const missing = vote.quorum - vote.knownNodes;
  const text =
    missing > 0
      ? `the allocation range has not been divided among peers yet: only ${vote.knownNodes} of the ${vote.quorum} peers required for a quorum have been seen`
      : 'the allocation range has not been divided among peers yet: not enough peers have voted yet';
  return [
    createFault(
      'no-owners',
      'addresses',
      text,
      'start the missing hosts, or if the network has fewer hosts than expected, launch with --ipalloc-init consensus=NUMBER',
    ),
  ];
}

function explainPause(inputs: IpamStatusInputs, { pauseReason }: IpamStatus): Problem[] {
  switch (pauseReason) {
    case null:
      return [];
    case 'starting':
      return [
        delayed(
          'all',
          'allocation is paused until another range owner confirms the IP ranges of this host, because they may have been taken over while it was stopped or suspended',
        ),
      ];
    case 'checking': {
      const names = [...inputs.handshakes.unconfirmedPeers]
        .slice(0, 8)
        .map((peer) => inputs.peers.describe(peer));
      return [
        delayed(
          'all',
          `allocation is paused until these peers confirm the IP ranges of this host: ${names.join(', ')}. This normally takes milliseconds, or up to a minute if a peer is unresponsive`,
        ),
      ];
    }
    case 'cloned':
      return [
        delayed('all', 'allocation is paused because another host may have the same peer name'),
      ];
    case 'isolated': {
      const { allocationState, peers, options } = inputs;
      const missing = [...peers.votingOwners(allocationState.ring.owners())]
        .filter((peer) => peer !== options.localPeer && !peers.isReachable(peer))
        .map((peer) => peers.describe(peer));
      return [
        cutOff(
          'addresses',
          `allocation is paused because most range owners are unreachable (${missing.slice(0, 8).join(', ')}) and may take over the IP ranges of this host`,
        ),
      ];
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
  if (absent.length > 0 && peers.knownPeers.size <= 1) {
    // If allocation is paused because this host is isolated, `explainPause` already reports the
    // problem.
    return status.pauseReason === 'isolated' ? [] : [explainIsolation(inputs, absent)];
  }
  return absent.flatMap(({ peer, addresses, free, unreachableMs }) => {
    const doubt = findReasonNotToSuggestRemoval(peer, view, nowMs);
    if (doubt?.kind === 'recent') return [];
    const share = ((100 * addresses) / status.universeAddresses).toFixed(1);
    const name = formatPeerName(peer);
    const text = `${escapeUnprintable(peers.describe(peer))} owns ${addresses} addresses (${share} % of the range, ${free} free when last seen) and has been unreachable for ${formatDuration(unreachableMs)}`;
    if (doubt?.kind !== 'minority')
      return createFault(
        'owner-gone',
        `addresses/${name}`,
        text,
        `if the host is permanently gone, run 'weave rmpeer ${name}' on an admin`,
      );
    const here = `this host can reach only ${doubt.reached} of ${doubt.owners} range owners`;
    return cutOff(`addresses/${name}`, `${text}; ${here}`);
  });
}

/**
 * Reports that this host is isolated. It does not advise removing peers, because an isolated host
 * cannot tell which peers are dead.
 */
function explainIsolation({ peers }: IpamStatusInputs, absent: IpamStatus['owners']): Problem {
  const names = absent.slice(0, 8).map(({ peer }) => escapeUnprintable(peers.describe(peer)));
  const all = absent.length > names.length ? `${names.join(', ')}, …` : names.join(', ');
  return cutOff(
    'addresses',
    `this host cannot reach any other range owner (${all}). Addresses already in use are not affected`,
  );
}

function explainFullRing({ allocationState }: IpamStatusInputs): Problem[] {
  if (!allocationState.isRingFull) return [];
  const text = `the allocation range has been split into ${allocationState.ring.entries.length} parts and cannot be split further, so hosts cannot obtain addresses from each other. A faulty or compromised host may have caused this`;
  return [
    createFault(
      'ring-full',
      'addresses',
      text,
      "each host can still allocate from its own ranges; to lift the limit, run 'weave reset --force' on all hosts, create the network again, and reattach the workloads",
    ),
  ];
}

/** Reports that the default subnet has no obtainable address, or is at risk of having none. */
function explainFreeSpace(inputs: IpamStatusInputs, status: IpamStatus, nowMs: number): Problem[] {
  if (status.entries.length === 0 || status.pauseReason !== null) return [];
  const { peers, requests } = inputs;
  const key = formatIpv4Cidr(status.defaultSubnet);
  // `explainAllocates` reports a subnet for which requests are waiting.
  if (status.pendingAllocates.some(({ subnet }) => formatIpv4Cidr(subnet) === key)) return [];
  const counts = countFreeSpace(inputs, status.defaultSubnet);
  const { obtainable, unreachable } = counts;
  const lost = unreachable.reduce((sum, { free }) => sum + free, 0);
  const [largest] = unreachable;
  const names = unreachable.slice(0, 3).map(({ peer }) => escapeUnprintable(peers.describe(peer)));
  const holders = `unreachable hosts (${names.join(', ')}${unreachable.length > 3 ? ', …' : ''})`;
  if (obtainable === 0) {
    const cause = lost > 0 ? `all ${lost} free addresses belong to ${holders}` : 'all are in use';
    const text = `no address can be allocated in ${key}: ${cause}`;
    return [
      createFault('none-free', `addresses/${key}`, text, adviseOnSpace(inputs, counts, nowMs)),
    ];
  }
  if (largest === undefined || lost <= obtainable) return [];
  // One host normally holds most of the free space, and the reserves outlast its reboot.
  // `explainOwners` reports a long absence, unless the host was stopped on purpose.
  const isLongStopped =
    peers.isAbsenceExpected(largest.peer) &&
    peers.absentForMs(largest.peer, nowMs) >= MIN_DOWNTIME_BEFORE_REMOVAL_MS;
  if (!isLongStopped && !requests.isRunningLow(status.defaultSubnet)) return [];
  const text = `only ${obtainable} addresses can still be allocated in ${key}: another ${lost} free addresses belong to ${holders}`;
  return [
    createWarning('few-free', `addresses/${key}`, text, adviseOnSpace(inputs, counts, nowMs)),
  ];
}

/** Returns the advice for a subnet in which this host lacks free addresses. */
function adviseOnSpace(
  { peers, allocationState }: IpamStatusInputs,
  { unreachable: [largest] }: FreeSpaceCounts,
  nowMs: number,
): string {
  if (largest === undefined)
    return 'detach unused workloads, or attach the new ones to another subnet';
  const { peer } = largest;
  if (peers.isRevoked(peer))
    return 'start or reconnect the admins, which release the addresses of removed hosts';
  const reconnect = `start or reconnect ${escapeUnprintable(peers.describe(peer))}`;
  const view = { peers, rangeOwners: allocationState.ring.owners() };
  // The command would be refused until the peer has been absent for long enough.
  if (findReasonToRefusePeerRemoval(peer, view, true, nowMs) !== null) return reconnect;
  const name = formatPeerName(peer);
  return findReasonToRefusePeerRemoval(peer, view, false, nowMs) === null
    ? `${reconnect}; if it is permanently gone, run 'weave rmpeer ${name}' on an admin`
    : `${reconnect}; only if you are sure that it is permanently down and not just disconnected, run 'weave rmpeer --force ${name}' on an admin`;
}

function explainAllocates(inputs: IpamStatusInputs, status: IpamStatus, nowMs: number): Problem[] {
  if (status.entries.length === 0 || status.pauseReason !== null) return [];
  const waiting = new Map<string, { subnet: NumericIpv4Cidr; idents: string[] }>();
  for (const { ident, subnet } of status.pendingAllocates) {
    const key = formatIpv4Cidr(subnet);
    const entry = waiting.get(key) ?? { subnet, idents: [] };
    entry.idents.push(escapeUnprintable(ident));
    waiting.set(key, entry);
  }
  return [...waiting].slice(0, MAX_PER_CATEGORY).map(([key, { subnet, idents }]) => {
    const who = idents.slice(0, 3).join(', ') + (idents.length > 3 ? ', …' : '');
    const text = `${idents.length} request(s) waiting for a free address in ${key} (${who})`;
    return createFault(
      'none-free',
      `addresses/${key}`,
      `${text}: ${describeDistribution(inputs, subnet)}`,
      adviseOnSpace(inputs, countFreeSpace(inputs, subnet), nowMs),
    );
  });
}

/** Describes how the addresses of an exhausted subnet are distributed among peers. */
function describeDistribution(
  { allocationState, peers, options, requests }: IpamStatusInputs,
  subnet: NumericIpv4Cidr,
): string {
  const { ring, space } = allocationState;
  const range = cidrToHostRange(subnet);
  const used = space.countOwned(range) - space.countFree(range);
  const places = [`${used} in use here, ${space.countFree(range)} free here`];
  const sizes = new Map<PeerName, number>();
  const free = ring.freeByPeer(cidrToRange(subnet));
  for (const part of ring.ranges()) {
    if (part.peer === options.localPeer || !rangesOverlap(part, range)) continue;
    const size = rangeSize({
      start: Math.max(part.start, range.start),
      end: Math.min(part.end, range.end),
    });
    sizes.set(part.peer, (sizes.get(part.peer) ?? 0) + size);
  }
  for (const [peer, size] of sizes) {
    // A count in the ring can be stale, and includes addresses that cannot be allocated in this
    // subnet, such as its network and broadcast addresses. A denial is more reliable.
    const left = requests.hasDenied(subnet, peer) ? 0 : Math.min(free.get(peer) ?? 0, size);
    const known = left === 0 ? 'none available' : `about ${left} free`;
    const state = peers.knownPeers.has(peer) ? known : 'unreachable';
    places.push(`${size} at ${escapeUnprintable(peers.describe(peer))} (${state})`);
  }
  return places.slice(0, MAX_PER_CATEGORY).join('; ');
}

function explainClaims(inputs: IpamStatusInputs, status: IpamStatus): Problem[] {
  return status.pendingClaims.slice(0, MAX_PER_CATEGORY).map(({ ident, cidr }) => {
    const address = formatIpv4Cidr(cidr);
    const reason = describeClaimDelay(inputs, cidr.address);
    return delayed(
      address,
      `the claim of ${address} for ${escapeUnprintable(ident)} is pending: ${reason}`,
    );
  });
}

function describeClaimDelay({ allocationState, peers }: IpamStatusInputs, address: Ipv4): string {
  const { ring, space } = allocationState;
  if (!allocationState.isInUniverse(address) || space.owns(address)) {
    return 'other peers have yet to confirm that they are not using the address';
  }
  if (ring.isEmpty) return 'the allocation range has not been divided among peers yet';
  const owner = ring.ownerOf(address);
  const state = peers.isReachable(owner) ? 'has not replied yet' : 'is unreachable';
  return `its owner ${escapeUnprintable(peers.describe(owner))} ${state}`;
}

function explainConflicts({ peers }: IpamStatusInputs, status: IpamStatus): Problem[] {
  return status.conflicts.slice(0, MAX_PER_CATEGORY).map(({ reason, theirs, sinceMs }, index) => {
    const who = escapeUnprintable(peers.describe(theirs));
    const text = `an IP range has been disputed for ${formatDuration(sinceMs)} and is excluded from allocation: ${reason}`;
    return createFault(
      'range-disputed',
      `addresses/${index}`,
      text,
      `choose which host gives up its addresses (this host or ${who}), run 'weave reset' there, and launch it again`,
    );
  });
}

function explainRefusals({ allocationState, peers }: IpamStatusInputs, nowMs: number): Problem[] {
  return allocationState.conflicts.rejectedRings.map(({ peer, text, sinceMs }) => {
    const who = escapeUnprintable(peers.describe(peer));
    const since = formatDuration(nowMs - sinceMs);
    return createFault(
      'ranges-differ',
      `addresses/${who}`,
      `unable to synchronise IPAM state with ${who} for ${since}: ${escapeUnprintable(text)}`,
      `run 'weave join-token' on the host whose addresses you want to keep (this host or ${who}); then run 'weave reset --force' and the printed command on the other host, and reattach its workloads`,
    );
  });
}

function explainStranded({ peers }: IpamStatusInputs, status: IpamStatus): Problem[] {
  const duplicates = new Set(status.duplicates.map(({ cidr }) => cidr.address));
  const waiting = status.stranded.filter(({ cidr }) => !duplicates.has(cidr.address));
  return waiting.slice(0, MAX_PER_CATEGORY).map(({ ident, cidr, owner }) => {
    const address = formatIpv4(cidr.address);
    const who = escapeUnprintable(peers.describe(owner));
    if (owner === 0) {
      return delayed(
        address,
        `address ${address} of ${escapeUnprintable(ident)} cannot be confirmed until the allocation range has been divided among peers`,
      );
    }
    return delayed(
      address,
      peers.isReachable(owner)
        ? `address ${address} of ${escapeUnprintable(ident)} is in a range owned by ${who}; a transfer has been requested`
        : `address ${address} of ${escapeUnprintable(ident)} is in a range owned by ${who}; that peer is unreachable`,
    );
  });
}

function explainDuplicates({ peers }: IpamStatusInputs, { duplicates }: IpamStatus): Problem[] {
  const problems = duplicates.slice(0, MAX_PER_CATEGORY).map((duplicate) => {
    const address = formatIpv4(duplicate.cidr.address);
    const who = peers.describe(duplicate.peer);
    return createFault(
      'used-twice',
      `addresses/${address}`,
      `${address} is in use twice: here by ${escapeUnprintable(duplicate.ident)}, and ${describeDuplicateAddressUser(duplicate, who)}`,
      'detach one of the two workloads and reattach it to give it a new address',
    );
  });
  const more = duplicates.length - problems.length;
  return more > 0
    ? [
        ...problems,
        createFault('used-twice', 'addresses', `${more} more addresses are in use twice`),
      ]
    : problems;
}

function explainUnmanaged({ unmanaged: devices }: IpamStatus): Problem[] {
  const problems = devices.slice(0, MAX_PER_CATEGORY).map(({ address, mac }) => {
    const text = formatIpv4(address);
    return createFault(
      'unmanaged-address',
      `addresses/${text}`,
      `${text} is excluded from allocation: the device with MAC ${formatMac(mac)} is using it, although Weave Net did not assign it`,
      `remove ${text} from that workload, or attach the workload with 'weave attach ${text}/PREFIX WORKLOAD'`,
    );
  });
  const more = devices.length - problems.length;
  return more > 0
    ? [
        ...problems,
        createFault(
          'unmanaged-address',
          'addresses',
          `${more} more addresses are in use by unmanaged devices`,
        ),
      ]
    : problems;
}
