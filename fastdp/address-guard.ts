/**
 * Keeps guarded addresses to the hosts that may use them: a host can neither send from such an
 * address nor receive packets for it.
 * Source: spec/protocol.md 10.2.
 */
import { type Cidr, getCidrBounds, type Ip, ipFromBytes, isIpv6 } from '../lib/core/ip.ts';
import type { PeerName } from '../lib/core/peer-name.ts';
import { DropReason } from './drop-reason.ts';
import type { ForwardingTable } from './forwarding-table.ts';
import { readU16, readU32 } from './packet/datagram-layout.ts';
import {
  ETHERTYPE_ARP,
  ETHERTYPE_IPV4,
  ETHERTYPE_IPV6,
  ETHERTYPE_QINQ,
  ETHERTYPE_VLAN,
  type Frame,
  type FrameBytes,
  FrameKind,
} from './packet/frame.ts';
import { PublishedPortGuard, type PublishedPortTable } from './published-port-guard.ts';
import { NO_VERDICT, VerdictCache } from './verdict-cache.ts';

/** A worker may use an address only if every group that contains the address lists that worker. */
export interface AddressGuardTable {
  /** The hosts that may use every address. So may a neighbour that runs Weave Net 2. */
  readonly admins: ReadonlySet<PeerName>;
  readonly groups: readonly {
    readonly cidrs: readonly Cidr[];
    readonly workers: readonly PeerName[];
    /** Whether the addresses are on this host, so that no relayed frame comes from them. */
    readonly isLocal?: boolean;
  }[];
}

export type AddressRefusalSink = (peer: PeerName, address: Ip) => void;

/** A guarded CIDR. Addresses have 128 bits, and IPv4 is mapped into ::ffff:0:0/96. */
interface GuardedRange {
  readonly first: bigint;
  readonly last: bigint;
  readonly workers: ReadonlySet<PeerName>;
  /** The smallest range that contains this one. */
  parent?: GuardedRange | undefined;
}

/** A peer name that no table lists. */
const UNGRANTED_PEER = -1 as PeerName;
/** A peer name that stands for all other hosts together. Only local groups lack it. */
const ANY_REMOTE_PEER = -2 as PeerName;
const IPV4_MAPPED = 0xffff_0000_0000n;
/** The first two bytes of an LLC header that introduces an EtherType. Source: RFC 1042. */
const LLC_SNAP = 0xaaaa;
const MAX_802_3_LENGTH = 1500;
const Verdict = { allowed: 1, refused: 2 } as const;

export class AddressGuard {
  readonly #routes: ForwardingTable;
  readonly #onRefused: AddressRefusalSink | undefined;
  readonly #reportLimiter = new RefusalRateLimiter();
  #table: AddressGuardTable | null = null;
  #publishedPorts: PublishedPortGuard | null = null;
  /** The ranges by first address, wider ones first. They are compiled when a worker needs them. */
  #ranges: GuardedRange[] | null = null;
  /** Its key has the address (16 bytes) and the peer name (8 bytes) that were checked last. */
  readonly #cache = new VerdictCache(6);
  readonly #keyView = new DataView(this.#cache.key.buffer);

  constructor(routes: ForwardingTable, onRefused?: AddressRefusalSink) {
    this.#routes = routes;
    this.#onRefused = onRefused;
  }

  setTable(table: AddressGuardTable | null): void {
    this.#table = table;
    this.#ranges = null;
    this.#cache.clear();
  }

  setPublishedPorts(table: PublishedPortTable | null): void {
    this.#publishedPorts = table && new PublishedPortGuard(table);
  }

  /** Returns whether a peer may use the frame's IP source address or ARP sender address. */
  allowsSource(peer: PeerName, frame: FrameBytes): boolean {
    if (this.#publishedPorts?.allows(peer, frame, findNetworkHeader(frame)) === false) {
      // `refuse` reports the address that was read last.
      this.#readAddress(frame, true);
      return false;
    }
    return this.#table === null || this.#allows(this.#table, peer, frame, true);
  }

  /** Returns whether a peer may use the frame's IP destination address. */
  allowsDestination(peer: PeerName, frame: FrameBytes): boolean {
    return this.#table === null || this.#allows(this.#table, peer, frame, false);
  }

  /** Returns whether a flood of this frame would stop at a worker without grants. */
  restrictsFlood(frame: Frame): boolean {
    return !(
      this.allowsDestination(UNGRANTED_PEER, frame) &&
      (this.allowsSource(UNGRANTED_PEER, frame) || mayCrossAnyRelay(frame))
    );
  }

  /**
   * Returns whether a relayed frame counts only if its origin is proven. That includes ARP for a
   * local address, which could otherwise replace the gateway of this host's workloads.
   */
  needsProof(frame: Frame): boolean {
    if (this.allowsSource(UNGRANTED_PEER, frame)) return false;
    return !mayCrossAnyRelay(frame) || this.hasLocalSource(frame);
  }

  hasLocalSource(frame: Frame): boolean {
    return !this.allowsSource(ANY_REMOTE_PEER, frame);
  }

  /**
   * Reports the address that `allowsSource` has just refused. The frame must be provably the
   * peer's.
   */
  refuse(peer: PeerName, nowMs: number): DropReason {
    if (this.#reportLimiter.allows(peer, nowMs))
      this.#onRefused?.(peer, ipFromBytes(new Uint8Array(this.#keyView.buffer, 0, 16)));
    return DropReason.notGranted;
  }

  #allows(table: AddressGuardTable, peer: PeerName, frame: FrameBytes, isSource: boolean): boolean {
    if (!this.#readAddress(frame, isSource)) return true;
    this.#keyView.setFloat64(16, peer);
    let verdict = this.#cache.lookUp();
    if (verdict === NO_VERDICT) {
      const isAllowed = table.admins.has(peer) || this.#isGranted(table, peer);
      verdict = this.#cache.store(isAllowed ? Verdict.allowed : Verdict.refused);
    }
    return verdict === Verdict.allowed || this.#routes.isLegacyNeighbour(peer);
  }

  #isGranted(table: AddressGuardTable, peer: PeerName): boolean {
    const address = (this.#keyView.getBigUint64(0) << 64n) | this.#keyView.getBigUint64(8);
    this.#ranges ??= compileRanges(table);
    // Find the last range that starts at or before the address. CIDRs never overlap partly, so any
    // other range that contains the address is one of its parents.
    let low = 0;
    for (let high = this.#ranges.length; low < high;) {
      const middle = (low + high) >> 1;
      if (address < (this.#ranges[middle] as GuardedRange).first) high = middle;
      else low = middle + 1;
    }
    for (let range = this.#ranges[low - 1]; range; range = range.parent)
      if (address <= range.last && !range.workers.has(peer)) return false;
    return true;
  }

  /** Puts the address into the cache's key, or returns false if the frame has none. */
  #readAddress(frame: FrameBytes, isSource: boolean): boolean {
    const { buffer, offset, bytes } = frame;
    const end = offset + bytes;
    let at = findNetworkHeader(frame);
    const type = readU16(buffer, at - 2);
    const isV6 = type === ETHERTYPE_IPV6;
    if (isV6) at += isSource ? 8 : 24;
    else if (type === ETHERTYPE_IPV4) at += isSource ? 12 : 16;
    else if (type === ETHERTYPE_ARP && isSource) at += 14;
    else return false;
    const last = isV6 ? at + 12 : at;
    if (last + 4 > end) return false;
    const address = this.#keyView;
    address.setUint32(0, isV6 ? readU32(buffer, at) : 0);
    address.setUint32(4, isV6 ? readU32(buffer, at + 4) : 0);
    address.setUint32(8, isV6 ? readU32(buffer, at + 8) : 0xffff);
    address.setUint32(12, readU32(buffer, last));
    return true;
  }
}

/**
 * Returns the offset that follows a frame's innermost EtherType. Unlike `parseFrame`, it validates
 * nothing and skips any number of VLAN tags, as Linux does with priority tags.
 */
export function findNetworkHeader({ buffer, offset, bytes }: FrameBytes): number {
  let at = offset + 14;
  while (at < offset + bytes) {
    const type = readU16(buffer, at - 2);
    if (type === ETHERTYPE_VLAN || type === ETHERTYPE_QINQ) at += 4;
    else if (type <= MAX_802_3_LENGTH && readU16(buffer, at) === LLC_SNAP) at += 8;
    else break;
  }
  return at;
}

function compileRanges({ groups }: AddressGuardTable): GuardedRange[] {
  const ranges: GuardedRange[] = groups.flatMap((group) => {
    const workers = new Set(group.isLocal ? group.workers : [...group.workers, ANY_REMOTE_PEER]);
    return group.cidrs.map((cidr) => {
      const base = isIpv6(cidr.address) ? 0n : IPV4_MAPPED;
      const [first, last] = getCidrBounds(cidr);
      return { first: base + first, last: base + last, workers };
    });
  });
  let parent: GuardedRange | undefined;
  for (const range of ranges.sort((a, b) => Number(a.first - b.first || b.last - a.last))) {
    while (parent && parent.last < range.first) parent = parent.parent;
    range.parent = parent;
    parent = range;
  }
  return ranges;
}

/** Allows one report per second and peer. Its size is limited by the number of members. */
export class RefusalRateLimiter {
  readonly #nextMs = new Map<PeerName, number>();

  allows(peer: PeerName, nowMs: number): boolean {
    if (nowMs < (this.#nextMs.get(peer) ?? 0)) return false;
    this.#nextMs.set(peer, nowMs + 1000);
    return true;
  }
}

/**
 * Returns whether a frame's source address carries no privilege, because the rules accept the frame
 * from any source: ARP, multicast NDP, IGMP, and multicast to a group that is not joined
 * automatically. MLD needs no exception, because its source address is link-local.
 */
function mayCrossAnyRelay({ kind, buffer, offset, ipOffset }: Frame): boolean {
  const ip = offset + ipOffset;
  if (kind === FrameKind.ipv4) {
    const isIgmp = buffer[ip + 9] === 2 && (buffer[ip + 16] as number) >>> 4 === 0xe;
    return isIgmp || isToVoluntaryGroup(buffer, ip, false);
  }
  if (kind !== FrameKind.ipv6) return readU16(buffer, ip - 2) === ETHERTYPE_ARP;
  const icmpType = buffer[ip + 6] === 58 ? buffer[ip + 40] : 0;
  const isNdp = buffer[ip + 24] === 0xff && (icmpType === 135 || icmpType === 136);
  return isNdp || isToVoluntaryGroup(buffer, ip, true);
}

/**
 * Returns whether the IP packet at `ip` is for a multicast group that hosts do not join
 * automatically. Those are the groups of all nodes, all routers and solicited nodes, and that of
 * all snoopers (RFC 4286), which a Linux bridge joins.
 */
export function isToVoluntaryGroup(buffer: Uint8Array, ip: number, isIpv6: boolean): boolean {
  if (!isIpv6) {
    const group = readU32(buffer, ip + 16);
    return group >>> 28 === 0xe && group > 0xe000_0002 && group !== 0xe000_006a;
  }
  const id = readU32(buffer, ip + 36);
  const isAutomatic =
    (buffer[ip + 25] as number) <= 5 &&
    (id <= 2 || id === 0x6a || readU16(buffer, ip + 35) === 0x01ff);
  return buffer[ip + 24] === 0xff && !isAutomatic;
}
