/**
 * Decides which addresses to dial, and changes nothing. Targets come from three sources: peers that
 * the user configured (all addresses of a name form one target), the endpoints of the peers in
 * the topology, and former neighbours that have left it. Former neighbours are included because a
 * host that has lost all its connections no longer learns any addresses.
 *
 * An ordinary target is an address that has worked for some host. If a peer has further endpoints,
 * they form one _speculative_ target. They may lead to other machines, so the status omits them.
 */
import {
  formatEndpoint,
  isPrivateAddress,
  parseEndpoint,
  parseEndpointIp,
} from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';
import { toDiallableAddress } from '../topology/link-address.ts';
import { DIAL_BACKOFF_PER_TARGET_MS, type DialTarget } from './dial-target.ts';
import type { DialerMeshState, DialerOptions } from './dial-types.ts';
import type { PeerLocations } from './peer-locations.ts';

/**
 * If more than this many peers are configured, the first connection attempts are spread out over
 * time. Dialling them all at once is unnecessary, because the first few connections usually provide
 * a route to the rest. Only in a list this long can gossip make an attempt unnecessary, because all
 * nodes of a large cluster would otherwise dial each other.
 */
export const MANY_DIRECT_PEERS = 50;
/**
 * In a network of up to this many peers, every newly discovered peer is dialled immediately. In a
 * larger network, dialling is delayed to give the topology time to converge, unless local workloads
 * are exchanging traffic with the peer. The delay is CHOSEN_WAIT_MS for peers that this router
 * needs as neighbours, and REST_WAIT_MS for all other peers.
 */
const FEW_PEERS = 10;
const CHOSEN_WAIT_MS = 2_000;
const REST_WAIT_MS = 3_000;
/**
 * When two peers discover each other, the one with the higher peer name waits this much longer
 * before dialling. This stops them from dialling each other at the same time.
 */
const HIGHER_NAME_DELAY_MS = 2_500;
/** Head start for a peer's ordinary target over its speculative one. */
export const SPECULATIVE_WAIT_MS = 1_000;
/** The key of a speculative target is this prefix, followed by its addresses with commas. */
const SPECULATIVE_PREFIX = 'any of ';
/**
 * Maximum number of dial targets learnt from gossip. It limits how many fake addresses a hostile
 * peer can make this router dial. A mesh needs about one target per host.
 */
export const MAX_DISCOVERED_TARGETS = 4_096;

export const isSpeculative = (key: string): boolean => key.startsWith(SPECULATIVE_PREFIX);

export const listAddressesInKey = (key: string): string[] =>
  key.replace(SPECULATIVE_PREFIX, '').split(',');

/** What the dialer knows, besides the state of the mesh. */
interface DialerKnowledge extends DialerOptions {
  readonly locations: Pick<PeerLocations, 'configured' | 'neighbours' | 'peerAt'>;
  readonly targets: ReadonlyMap<string, Readonly<Pick<DialTarget, 'claimedPeer'>>>;
  /** The peers that are in the mesh. */
  readonly present: ReadonlySet<PeerName>;
}

interface Discovery {
  /** The peers that this router should be connected to but is not, by ordinary target. */
  readonly discovered: ReadonlyMap<string, PeerName>;
  /** The peers that gossip places at configured addresses whose peer was unknown. */
  readonly claims: ReadonlyMap<string, PeerName>;
  /** The number of link addresses that are invalid, or exceed MAX_DISCOVERED_TARGETS. */
  readonly refusedCount: number;
}

export interface ChosenAddresses extends Discovery {
  /** The targets to dial, each with the delay before its first attempt. */
  readonly delaysMs: Map<string, number>;
  /**
   * The discovered addresses that come only from unsigned links, and not from a peer's signed list,
   * an earlier session or the user. One member can invent thousands, so they delay no other target.
   */
  readonly unverified: Set<string>;
  /** The configured targets whose claimed peer needs no connection. */
  readonly probablyRedundant: Set<string>;
  readonly isAtConnectionLimit: boolean;
}

export const chooseNothing = (): ChosenAddresses => ({
  discovered: new Map(),
  claims: new Map(),
  refusedCount: 0,
  delaysMs: new Map(),
  unverified: new Set(),
  probablyRedundant: new Set(),
  isAtConnectionLimit: false,
});

export function chooseAddresses(
  view: DialerMeshState,
  known: DialerKnowledge,
  random: Random,
): ChosenAddresses {
  const { locations, targets, present, connLimit, discovery } = known;
  const { configured, neighbours } = locations;
  const { linkSelection, connectedPeers, endpoints } = view;
  const found = discoverAddresses(view, known);
  const isFull = connLimit > 0 && view.connectionCount >= connLimit;
  const wanted = new Map<string, number>();
  const unverified = new Set(found.discovered.keys());
  const probablyRedundant = new Set<string>();
  const chosen = {
    ...found,
    delaysMs: wanted,
    unverified,
    probablyRedundant,
    isAtConnectionLimit: isFull,
  };

  const connected = new Set<string>();
  const inboundIps = new Set<string | null>();
  for (const { remoteAddr, outbound } of view.connections) {
    connected.add(configured.targetOf(remoteAddr));
    if (!outbound) inboundIps.add(parseEndpointIp(remoteAddr));
  }
  // Two homes may use the same addresses, so a peer's endpoint can be a neighbour's too.
  const isTaken = (address: string): boolean => {
    const ip = parseEndpointIp(address);
    return (
      connected.has(configured.targetOf(address)) ||
      (ip !== null && inboundIps.has(ip) && isPrivateAddress(ip))
    );
  };
  const addSpeculativeTarget = (peer: PeerName, waitMs: number): void => {
    const listed = endpoints?.of(peer).length
      ? endpoints.usable(peer).map(formatEndpoint)
      : neighbours.addressesOf(peer);
    for (const address of listed) unverified.delete(address);
    // Ordinary targets stay in the list, so that a worse path cannot win by being retried first.
    const addresses = listed.filter((address) => !isTaken(address));
    const isOrdinary = (address: string) => wanted.has(configured.targetOf(address));
    if (addresses.every(isOrdinary) || wanted.size - unverified.size >= MAX_DISCOVERED_TARGETS)
      return;
    wanted.set(
      SPECULATIVE_PREFIX + addresses.join(),
      waitMs + (addresses.some(isOrdinary) ? SPECULATIVE_WAIT_MS : 0),
    );
  };

  const count = configured.all().length;
  const spreadMs = count > MANY_DIRECT_PEERS ? count * DIAL_BACKOFF_PER_TARGET_MS : 0;
  const claimed = new Set(found.claims.values());
  const isRedundant = (peer: PeerName | null): boolean => {
    if (peer === null) return false;
    const isPresent = present.has(peer) || claimed.has(peer);
    // A second connection would either replace the first or be refused. A peer that is reachable
    // through relays is skipped if this router is at its limit or needs no direct connection.
    return connectedPeers.has(peer) || (isPresent && (isFull || !isSelected(peer, view)));
  };
  for (const { target: address, ips, port, isInLongList } of configured.all()) {
    unverified.delete(address);
    // Check by peer name rather than by address, because the peer may already be connected at a
    // different address.
    const peer = locations.peerAt(address);
    const claim = found.claims.get(address) ?? targets.get(address)?.claimedPeer ?? null;
    if (peer === null && isRedundant(claim)) probablyRedundant.add(address);
    const trustsGossip = isInLongList || !configured.isUserAddress(address);
    if (isRedundant(peer) || (trustsGossip && probablyRedundant.has(address))) continue;
    // If the user did not specify a TCP port, an inbound connection from that host is sufficient.
    if (connected.has(address) || (port === null && ips.some((ip) => inboundIps.has(ip)))) continue;
    wanted.set(address, spreadMs === 0 ? 0 : spreadMs * random.float());
    const owner = peer ?? neighbours.nameAt(address);
    if (!discovery && owner !== null && !connectedPeers.has(owner)) addSpeculativeTarget(owner, 0);
  }
  if (!discovery) return chosen;

  const isTopologyPending = mayBeLargeNetwork(view);
  const mayDial = (peer: PeerName): boolean =>
    !(isTopologyPending && view.peers.get(peer)?.uid === 0n) &&
    (!isFull || linkSelection.hashRingNeighbours.has(peer));
  for (const [address, peer] of found.discovered) {
    if (!connected.has(address) && !wanted.has(address) && mayDial(peer))
      wanted.set(address, firstWaitMs(peer, view));
  }
  for (const peer of listMissingPeers(view).filter(mayDial))
    addSpeculativeTarget(peer, firstWaitMs(peer, view));
  for (const { name, address, isPunched } of isFull ? [] : neighbours.listAbsent()) {
    const key = configured.targetOf(address);
    if (!connected.has(key) && !isPunched) wanted.set(key, 0);
    addSpeculativeTarget(name, 0);
  }
  return chosen;
}

/** Returns whether to redial the peer of a session that has ended. An unknown peer is redialled. */
export const needsConnection = (peer: PeerName | null, view: DialerMeshState): boolean =>
  peer === null ||
  (!view.connectedPeers.has(peer) && !view.isForgotten?.(peer) && isSelected(peer, view));

/** Scans the topology. Link addresses are used only for peers without a list of endpoints. */
function discoverAddresses(
  view: DialerMeshState,
  { locations, targets, ownPort }: DialerKnowledge,
): Discovery {
  const { configured } = locations;
  const { localPeer, connectedPeers, endpoints } = view;
  const discovered = new Map<string, PeerName>();
  const claims = new Map<string, PeerName>();
  let refusedCount = 0;
  for (const peer of listMissingPeers(view)) {
    if (discovered.size >= MAX_DISCOVERED_TARGETS) break;
    const [best] = endpoints?.usable(peer) ?? [];
    if (best?.isObserved && (endpoints?.isPrivatelyLinked(peer) || !isPrivateAddress(best.ip)))
      discovered.set(configured.targetOf(formatEndpoint(best)), peer);
  }
  const unidentified = new Set(
    configured
      .targets()
      .keys()
      .filter((key) => !(locations.peerAt(key) ?? targets.get(key)?.claimedPeer)),
  );
  for (const { name, connections } of view.peers.values()) {
    if (name === localPeer) continue;
    for (const link of connections.values()) {
      const { remotePeer } = link;
      const isWanted =
        isSelected(remotePeer, view) &&
        !connectedPeers.has(remotePeer) &&
        !endpoints?.of(remotePeer).length;
      if (remotePeer === localPeer || !(isWanted || unidentified.size > 0)) continue;
      const address = toDiallableAddress(link, ownPort);
      const key = address && configured.targetOf(address);
      if (key !== null && unidentified.delete(key)) claims.set(key, remotePeer);
      if (!isWanted || (address !== null && isAtOtherSite(address, name, view))) continue;
      if (key === null || discovered.size >= MAX_DISCOVERED_TARGETS) refusedCount += 1;
      else discovered.set(key, remotePeer);
    }
  }
  return { discovered, claims, refusedCount };
}

const isSelected = (peer: PeerName, { linkSelection }: DialerMeshState): boolean =>
  linkSelection.isFullMesh || linkSelection.selectedPeers.has(peer);

/**
 * Returns whether the topology may be small only because most of it has yet to arrive. A new host
 * first learns its neighbour's links. In a large network, it needs no connection to those peers.
 */
function mayBeLargeNetwork({ peers }: DialerMeshState): boolean {
  if (peers.size > FEW_PEERS) return false;
  return [...peers.values()].filter(({ uid }) => uid === 0n).length > FEW_PEERS / 2;
}

/** Returns the peers to which this router wants a connection but has none. */
function listMissingPeers({
  peers,
  linkSelection,
  localPeer,
  connectedPeers,
}: DialerMeshState): PeerName[] {
  const wanted = linkSelection.isFullMesh ? peers.keys() : linkSelection.selectedPeers;
  return [...wanted].filter((peer) => peer !== localPeer && !connectedPeers.has(peer));
}

/** Returns whether a link of `peer` has a private address that this host must not try. */
function isAtOtherSite(address: string, peer: PeerName, { endpoints }: DialerMeshState): boolean {
  const endpoint = endpoints?.isPrivatelyLinked(peer) ? null : parseEndpoint(address);
  if (endpoint === null || !isPrivateAddress(endpoint.ip)) return false;
  return endpoints?.usable(peer, [{ ...endpoint, isObserved: true }]).length === 0;
}

function firstWaitMs(peer: PeerName, view: DialerMeshState): number {
  if (view.peers.size <= FEW_PEERS) return 0;
  const { selectedPeers, peersWithTraffic } = view.linkSelection;
  const waitMs = peersWithTraffic.has(peer)
    ? 0
    : selectedPeers.has(peer)
      ? CHOSEN_WAIT_MS
      : REST_WAIT_MS;
  return view.localPeer < peer ? waitMs : waitMs + HIGHER_NAME_DELAY_MS;
}
