/**
 * The endpoints at which each host may be reachable. Every host publishes its own list as a signed
 * record, and `selectEndpoints` decides which entries another host may try. An entry is only a
 * hint, like an ICE candidate (RFC 8445): the handshake proves which host is there.
 */

import { isDeepStrictEqual } from 'node:util';
import { ByteReader } from '../../lib/core/bytes.ts';
import { announce, dependOn } from '../../lib/core/facts.ts';
import {
  cidrContains,
  type Endpoint,
  formatEndpoint,
  type Ip,
  isIpv6,
  isPrivateAddress,
  parseEndpoint,
  parseEndpointIp,
} from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import type { SessionTable } from '../peer/session-table.ts';
import { HOST_RECORD_TYPE, type RecordPubSub } from '../records/signed-record.ts';
import {
  findPrivatelyLinkedPeers,
  isValidRemote,
  toDiallableAddress,
} from '../topology/link-address.ts';
import type { PeerEntry } from '../topology/peer-entry.ts';
import {
  encodeNatCandidates,
  MAX_PORTS,
  type NatCandidate,
  readNatCandidates,
} from './nat-candidates.ts';

/** Maximum number of observed addresses in a list, and of local ones. */
const MAX_PER_KIND = 4;
/** Rate limit on changes to a peer's list and on probes, which both cause connection attempts. */
const CHANGE_RATE = { capacity: 10, refillMs: 30_000 };
/** Interval between attempts to learn this host's public address with a handshake probe. */
const PROBE_INTERVAL_MS = 120_000;

/** A subset of `MeshOptions`. */
interface Options {
  readonly name: PeerName;
  readonly port: number;
  readonly isOverlayAddress?: ((ip: Ip) => boolean) | undefined;
  readonly listLocalIps?: (sessionIps: readonly Ip[]) => readonly Ip[];
}

type Endpoints = readonly NatCandidate[];

export const isPublicIpv4 = ({ ip }: Endpoint): boolean => !isIpv6(ip) && !isPrivateAddress(ip);

/**
 * Returns the endpoints of a peer that this host may try, best first. Providers lock servers that
 * probe private networks, so a private address needs a sign that it is nearby: it is in a local /24
 * or /64, both hosts are behind one NAT, or it is in use in a private network that joins them.
 * @param isPrivatelyLinked Whether a chain of connections at private addresses leads to the peer.
 */
export function selectEndpoints(
  theirs: Endpoints,
  ours: Endpoints,
  isPrivatelyLinked: boolean,
  isOverlayAddress: (ip: Ip) => boolean = () => false,
): NatCandidate[] {
  const local = ours.filter(({ isObserved }) => !isObserved);
  const isBehindSameNat =
    !local.some(isPublicIpv4) &&
    ours.some((own) => isPublicIpv4(own) && theirs.some(({ ip }) => ip === own.ip));
  const isPublicOnly = local.length > 0 && !local.some(({ ip }) => isPrivateAddress(ip));
  const isNearby = ({ ip, isObserved }: NatCandidate): boolean =>
    isBehindSameNat ||
    (isObserved && isPrivatelyLinked && !isPublicOnly) ||
    local.some((own) => cidrContains({ address: own.ip, prefixLength: isIpv6(ip) ? 64 : 24 }, ip));
  // A private path comes first, because it is not billed and works without the Internet.
  const rank = ({ ip, isObserved }: NatCandidate): number =>
    (isPrivateAddress(ip) ? 0 : 4) + (isObserved ? 0 : 2) + (isIpv6(ip) ? 0 : 1);
  const selected: NatCandidate[] = [];
  for (const endpoint of theirs.toSorted((a, b) => rank(a) - rank(b))) {
    const sameIp = [...selected, ...local].filter(({ ip }) => ip === endpoint.ip);
    if (sameIp.length >= MAX_PORTS || sameIp.some(({ port }) => port === endpoint.port)) continue;
    if (isPrivateAddress(endpoint.ip) && !isNearby(endpoint)) continue;
    if (isValidRemote(endpoint, isOverlayAddress)) selected.push(endpoint);
  }
  return selected;
}

interface HostEndpointsDeps {
  readonly records: RecordPubSub;
  readonly sessions: SessionTable;
  readonly peers: ReadonlyMap<PeerName, PeerEntry>;
  readonly nowMs: () => number;
  readonly onChange: (peer: PeerName) => void;
}

export class HostEndpoints {
  #own: Endpoints = [];
  readonly #options: Options;
  readonly #deps: HostEndpointsDeps;
  /** The peers' lists. An emptied entry stays while its peer is present, to keep its rate limit. */
  readonly #lists = new Map<PeerName, { endpoints: Endpoints; readonly changes: TokenBucket }>();
  /** The lists that wait for CHANGE_RATE, at most one for each entry of `#lists`. */
  readonly #deferredLists = new Map<PeerName, Endpoints>();
  /** Cached results of `usable`, which the dialer requests for every neighbour in each scan. */
  #selections = new WeakMap<Endpoints, { isLinked: boolean; endpoints: Endpoints }>();
  #privatelyLinkedPeers: ReadonlySet<PeerName> | null = null;
  /** The interface addresses, and the sessions' local addresses for which they were listed. */
  #local: { readonly key: string; readonly ips: readonly Ip[] } | null = null;
  /** The last known public IPv4 endpoint, which is kept while no neighbour observes one. */
  #publicEndpoint: Endpoint | undefined;
  /** Whether a session has ever arrived from a public IPv4 address, as on a rented server. */
  #isServer = false;
  readonly #probes = new TokenBucket(CHANGE_RATE, 0);
  #needsProbe = false;
  #nextProbeAtMs = 0;

  constructor(options: Options, deps: HostEndpointsDeps) {
    this.#options = options;
    this.#deps = deps;
    deps.records.subscribe(HOST_RECORD_TYPE.endpoints, {
      decode: (content) => readNatCandidates(new ByteReader(content)),
      onRecords: (peer, lists) => this.#setList(peer, lists.at(-1) ?? []),
    });
  }

  /** This host's list. Without NAT, an address is in it twice: as observed and as local. */
  get own(): Endpoints {
    dependOn(this);
    return this.#own;
  }

  /** Returns a peer's list, which is empty for a legacy peer and until the record has arrived. */
  of(peer: PeerName): Endpoints {
    dependOn(this, peer);
    return this.#lists.get(peer)?.endpoints ?? [];
  }

  /** Applies `selectEndpoints` to a peer's list, or to other candidates for that peer. */
  usable(peer: PeerName, candidates = this.of(peer)): Endpoints {
    const isLinked = this.isPrivatelyLinked(peer);
    const cached = this.#selections.get(candidates);
    if (cached?.isLinked === isLinked) return cached.endpoints;
    const { isOverlayAddress } = this.#options;
    // Any member can claim to share a server's NAT. One that really does will dial the server.
    const ours = this.own.filter(({ isObserved }) => !(isObserved && this.#isServer));
    const endpoints = selectEndpoints(candidates, ours, isLinked, isOverlayAddress);
    this.#selections.set(candidates, { isLinked, endpoints });
    return endpoints;
  }

  isPrivatelyLinked(peer: PeerName): boolean {
    dependOn(this, 'links');
    this.#privatelyLinkedPeers ??= findPrivatelyLinkedPeers(
      this.#options.name,
      this.#deps.peers,
      !this.own.some(isPublicIpv4),
    );
    return this.#privatelyLinkedPeers.has(peer);
  }

  handleLinksChanged(): void {
    announce(this, 'links');
    this.#privatelyLinkedPeers = null;
  }

  /** Reads the interfaces again, and applies the lists that the rate limit has deferred. */
  refresh(): void {
    for (const [peer, endpoints] of [...this.#deferredLists]) this.#setList(peer, endpoints);
    for (const [peer, { endpoints }] of this.#lists)
      if (endpoints.length === 0 && !this.#deps.peers.has(peer)) this.#lists.delete(peer);
    this.#local = null;
    this.updateOwnList();
  }

  /**
   * Publishes this host's list if it has changed. The observed addresses come from the neighbours'
   * topology entries, so they include forwarded ports and the addresses of configured names.
   */
  updateOwnList(): void {
    const { name, port, listLocalIps, isOverlayAddress = () => false } = this.#options;
    const { sessions, peers, records, onChange } = this.#deps;
    const admitted = sessions.overTcp();
    const ips = [...new Set(admitted.flatMap(({ localAddr }) => parseEndpointIp(localAddr) ?? []))];
    if (this.#local?.key !== ips.join())
      this.#local = { key: ips.join(), ips: listLocalIps?.(ips) ?? ips };
    const addresses = new Set<string>();
    for (const { introduction, remoteAddr, outbound } of admitted) {
      const link = peers.get(introduction.name)?.connections.get(name);
      const remote = parseEndpoint(remoteAddr);
      if (remote !== null && !outbound && isPublicIpv4(remote) && !this.#isServer) {
        this.#isServer = true;
        this.#selections = new WeakMap();
      }
      if (link === undefined || remote === null) continue;
      const address = toDiallableAddress(link, port) ?? '';
      const ip = parseEndpointIp(address);
      // This host's own site would dial a private address that a distant neighbour has made up.
      const isForeign = ip !== null && isPrivateAddress(ip) && !this.#local.ips.includes(ip);
      addresses.add(isForeign && !isPrivateAddress(remote.ip) ? '' : address);
    }
    if (addresses.size === 0) return;
    const local = this.#local.ips.map((ip) => ({ ip, port }));
    const observed = [...addresses].flatMap((address) => parseEndpoint(address) ?? []);
    this.#publicEndpoint = observed.find(isPublicIpv4) ?? this.#publicEndpoint;
    this.#needsProbe = ![...observed, ...local].some(isPublicIpv4);
    // The last observer may disappear because the address has changed, so a probe is due then.
    if (!this.#needsProbe) this.#nextProbeAtMs = 0;
    else if (this.#publicEndpoint) observed.unshift(this.#publicEndpoint);
    const own = [observed, local].flatMap((endpoints) =>
      endpoints
        .filter((endpoint) => isValidRemote(endpoint, isOverlayAddress))
        .slice(0, MAX_PER_KIND)
        .map((endpoint) => ({ ...endpoint, isObserved: endpoints === observed }))
        .sort((a, b) => (formatEndpoint(a) < formatEndpoint(b) ? -1 : 1)),
    );
    if (isDeepStrictEqual(own, this.own)) return;
    this.#own = own;
    announce(this);
    this.#privatelyLinkedPeers = null;
    this.#selections = new WeakMap();
    records.publish(HOST_RECORD_TYPE.endpoints, 0, encodeNatCandidates(own));
    onChange(name);
  }

  /**
   * Returns public addresses of neighbours if a handshake probe is due. A cloud host whose sessions
   * all stay within its VPC has no other way to learn the address of its 1:1 NAT.
   */
  takeProbeAddresses(nowMs: number): string[] {
    if (!this.#needsProbe || nowMs < this.#nextProbeAtMs) return [];
    const addresses = this.#deps.sessions.overTcp().flatMap(({ introduction, remoteAddr }) =>
      this.usable(introduction.name)
        .filter((endpoint) => isPublicIpv4(endpoint) && endpoint.ip !== parseEndpointIp(remoteAddr))
        .map(formatEndpoint),
    );
    if (addresses.length === 0 || !this.#probes.tryTake(nowMs)) return [];
    this.#nextProbeAtMs = nowMs + PROBE_INTERVAL_MS;
    return addresses.slice(0, MAX_PER_KIND);
  }

  /** Handles the source address that a neighbour has seen in a handshake probe. */
  handleProbed(ip: Ip): void {
    const endpoint = { ip, port: this.#options.port };
    if (isPublicIpv4(endpoint)) this.#publicEndpoint = endpoint;
    this.updateOwnList();
  }

  #setList(peer: PeerName, endpoints: Endpoints): void {
    const nowMs = this.#deps.nowMs();
    const changes = this.#lists.get(peer)?.changes ?? new TokenBucket(CHANGE_RATE, nowMs);
    this.#deferredLists.delete(peer);
    if (isDeepStrictEqual(endpoints, this.of(peer))) return;
    if (changes.tryTake(nowMs)) {
      this.#lists.set(peer, { endpoints, changes });
      announce(this, peer);
    } else this.#deferredLists.set(peer, endpoints);
    this.#deps.onChange(peer);
  }
}
