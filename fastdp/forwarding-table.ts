/**
 * Maps each destination peer in the forwarding tables directly to its next-hop link, so that the
 * pipeline needs only one lookup per frame.
 * Source: spec/weave-net-2/wire-protocol.md 12.3, 12.4.
 */
import type { PeerName } from '../lib/core/peer-name.ts';
import type { ForwardingTables, SealingPolicy } from '../mesh/transport/overlay-transport.ts';
import type { Link } from './link/link.ts';
import { readU16, readU32, readU48 } from './packet/datagram-layout.ts';

const NO_LINKS: readonly Link[] = [];

export class ForwardingTable {
  readonly #localPeer: PeerName;
  #tables: ForwardingTables = { peers: new Set(), unicast: new Map(), broadcast: new Map() };
  /** The active link to each neighbour. */
  readonly #links = new Map<PeerName, Link>();
  /** The same links, by the alias that starts their pieces. */
  readonly #linksByAlias = new Map<number, Link>();
  /**
   * For each source peer, the links on which this host forwards its broadcasts. This cache is
   * cleared when the links or forwarding tables change.
   */
  readonly #broadcastLinks = new Map<PeerName, readonly Link[]>();
  #version = 0;
  /** Index from short ID to peer, built on first use. */
  #peerByShortId: ReadonlyMap<number, PeerName> | null = null;
  /**
   * The following fields cache the most recent route lookups, because consecutive frames usually go
   * to the same peer. A peer name of -1 means that nothing is cached.
   */
  #lastDestination = -1;
  #lastLink: Link | null = null;
  #lastPlainLink: Link | null = null;
  #lastKnownPeer = -1;
  /**
   * These fields cache the most recent result of `senderLink`. The sender's 48-bit peer name is
   * stored as its high 16 bits and its low 32 bits.
   */
  #lastSenderHigh = -1;
  #lastSenderLow = 0;
  #lastSenderLink: Link | undefined;
  #lastAliasLink: Link | undefined;

  constructor(localPeer: PeerName) {
    this.#localPeer = localPeer;
  }

  setTables(tables: ForwardingTables): void {
    this.#tables = tables;
    this.#peerByShortId = null;
    this.#invalidateCaches();
  }

  /** Adds a link, replacing any older link to the same peer. */
  addLink(link: Link): void {
    this.#links.set(link.remotePeer, link);
    if (link.pieces !== null) this.#linksByAlias.set(link.pieces.receiveAlias, link);
    this.#invalidateCaches();
  }

  removeLink(link: Link): void {
    if (this.#links.get(link.remotePeer) === link) this.#links.delete(link.remotePeer);
    if (link.pieces !== null) this.#linksByAlias.delete(link.pieces.receiveAlias);
    this.#invalidateCaches();
  }

  /** Returns the link to the neighbour whose peer name is stored at `offset`. */
  senderLink(buffer: Uint8Array, offset: number): Link | undefined {
    const high = readU16(buffer, offset);
    const low = readU32(buffer, offset + 2) | 0;
    if (high !== this.#lastSenderHigh || low !== this.#lastSenderLow) {
      const name = readU48(buffer, offset);
      this.#lastSenderLink = this.#links.get(name as PeerName);
      this.#lastAliasLink = this.#lastSenderLink ? undefined : this.#linksByAlias.get(name);
      this.#lastSenderHigh = high;
      this.#lastSenderLow = low;
    }
    return this.#lastSenderLink;
  }

  /** Returns the link whose alias is stored at `offset`. */
  aliasLink(buffer: Uint8Array, offset: number): Link | undefined {
    this.senderLink(buffer, offset);
    return this.#lastAliasLink;
  }

  isKnownPeer(peer: PeerName): boolean {
    if (peer === this.#lastKnownPeer || peer === this.#localPeer) return true;
    if (!this.#tables.peers.has(peer)) return false;
    this.#lastKnownPeer = peer;
    return true;
  }

  /** Returns the peer with the given short ID, or −1 if there is none. */
  peerByShortId(shortId: number): PeerName | -1 {
    this.#peerByShortId ??= new Map(
      [...(this.#tables.shortIds ?? [])].map(([peer, id]) => [id, peer]),
    );
    return this.#peerByShortId.get(shortId) ?? -1;
  }

  get sealingPolicy(): SealingPolicy | undefined {
    return this.#tables.sealingPolicy;
  }

  /**
   * Returns whether a peer is a neighbour that runs Weave Net 2. Its link alone does not prove
   * that, because a member could offer only what Weave Net 2 supports.
   */
  isLegacyNeighbour(peer: PeerName): boolean {
    const isUncertified = this.sealingPolicy?.legacyPeers.has(peer) === true;
    return isUncertified && this.#links.get(peer)?.allowsPartialChecksums === false;
  }

  /** Returns whether a link carries frames although the topology's routes do not use it. */
  isShortcut({ remotePeer }: Link): boolean {
    return this.#tables.direct?.has(remotePeer) === true;
  }

  hasRoute(destination: PeerName): boolean {
    return this.#hopTo(destination) !== undefined;
  }

  /** A counter that increases whenever the links or forwarding tables change. */
  get version(): number {
    return this.#version;
  }

  /**
   * Maps each reachable host to the neighbour through which it receives the broadcasts that
   * originate on this host.
   * Source: spec/weave-net-2/wire-protocol.md 7.3.
   */
  get ownBranches(): ReadonlyMap<PeerName, PeerName> {
    const { unicast, ownBranches = [] } = this.#tables;
    return new Map([...unicast, ...ownBranches]);
  }

  /** Returns the link to the next hop for a destination, or null if there is none. */
  nextHopLink(destination: PeerName): Link | null {
    if (destination !== this.#lastDestination) this.#findLink(destination);
    return this.#lastLink;
  }

  /**
   * Returns the next-hop link for a destination that does not need end-to-end encryption. Returns
   * null if the destination needs such encryption or is unreachable.
   */
  plainLink(destination: PeerName): Link | null {
    if (destination !== this.#lastDestination) this.#findLink(destination);
    return this.#lastPlainLink;
  }

  /** Returns the links on which this host forwards broadcasts from `source`. */
  broadcastLinks(source: PeerName): readonly Link[] {
    const cached = this.#broadcastLinks.get(source);
    if (cached !== undefined) return cached;
    const hops = this.#tables.broadcast.get(source);
    if (hops === undefined) return NO_LINKS;
    const links: Link[] = [];
    for (const hop of hops) {
      const link = this.#links.get(hop);
      if (link !== undefined) links.push(link);
    }
    this.#broadcastLinks.set(source, links);
    return links;
  }

  #hopTo(destination: PeerName): PeerName | undefined {
    const { direct, unicast } = this.#tables;
    return direct?.has(destination) === true ? destination : unicast.get(destination);
  }

  #findLink(destination: PeerName): void {
    const { sealed } = this.#tables;
    const hop = this.#hopTo(destination);
    this.#lastLink = (hop === undefined ? undefined : this.#links.get(hop)) ?? null;
    this.#lastPlainLink = sealed?.has(destination) === true ? null : this.#lastLink;
    this.#lastDestination = destination;
  }

  #invalidateCaches(): void {
    this.#version += 1;
    this.#broadcastLinks.clear();
    this.#lastDestination = -1;
    this.#lastLink = null;
    this.#lastPlainLink = null;
    this.#lastKnownPeer = -1;
    this.#lastSenderHigh = -1;
    this.#lastSenderLink = undefined;
  }
}
