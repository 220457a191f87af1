/**
 * Combines the forwarding tables, which name peers, with the links that lead to them, so that the
 * stages need one look-up per frame. Source: docs/reference/wire-protocol.md 12.3, 12.4.
 */
import type { PeerName } from '../core/peer-name.js';
import type { ForwardingTables } from '../mesh/overlay.js';
import type { Link } from './link/link.js';
import { readU16, readU32, readU48 } from './packet/datagram-layout.js';

const NO_LINKS: readonly Link[] = [];

export class Routes {
  readonly #localPeer: PeerName;
  #tables: ForwardingTables = { peers: new Set(), unicast: new Map(), broadcast: new Map() };
  /** BOUNDED by the connection limit: one link per confirmed connection. */
  readonly #links = new Map<PeerName, Link>();
  /** BOUNDED by the sources in the broadcast table; emptied whenever links or tables change. */
  readonly #broadcastLinks = new Map<PeerName, readonly Link[]>();
  /** Changes with links and tables. */
  #version = 0;
  /** Made when it is asked for. */
  #byShortId: ReadonlyMap<number, PeerName> | null = null;
  /** The last answers, as consecutive frames mostly belong to one flow. -1: none. */
  #lastDestination = -1;
  #lastLink: Link | null = null;
  #lastPlainLink: Link | null = null;
  #lastKnown = -1;
  /** The sender of the last look-up, as it is written in datagrams. */
  #senderHigh = -1;
  #senderLow = 0;
  #senderLink: Link | undefined;

  constructor(localPeer: PeerName) {
    this.#localPeer = localPeer;
  }

  setTables(tables: ForwardingTables): void {
    this.#tables = tables;
    this.#byShortId = null;
    this.#forget();
  }

  /** The newest link to a peer replaces the one before. */
  addLink(link: Link): void {
    this.#links.set(link.remotePeer, link);
    this.#forget();
  }

  removeLink(link: Link): void {
    if (this.#links.get(link.remotePeer) === link) this.#links.delete(link.remotePeer);
    this.#forget();
  }

  /** The link to the neighbour whose name the buffer has at `offset`. */
  senderLink(buffer: Uint8Array, offset: number): Link | undefined {
    const high = readU16(buffer, offset);
    const low = readU32(buffer, offset + 2) | 0;
    if (high !== this.#senderHigh || low !== this.#senderLow) {
      this.#senderLink = this.#links.get(readU48(buffer, offset) as PeerName);
      this.#senderHigh = high;
      this.#senderLow = low;
    }
    return this.#senderLink;
  }

  isKnown(peer: PeerName): boolean {
    if (peer === this.#lastKnown || peer === this.#localPeer) return true;
    if (!this.#tables.peers.has(peer)) return false;
    this.#lastKnown = peer;
    return true;
  }

  /** The peer with a short id, as VXLAN headers name it; −1 if there is none. */
  peerOf(shortId: number): PeerName | -1 {
    this.#byShortId ??= new Map([...(this.#tables.shortIds ?? [])].map(([peer, id]) => [id, peer]));
    return this.#byShortId.get(shortId) ?? -1;
  }

  hasRoute(destination: PeerName): boolean {
    return this.#hopTo(destination) !== undefined;
  }

  /** Increases whenever links or tables change. */
  get version(): number {
    return this.#version;
  }

  /**
   * Each host of the topology that can be reached, and the neighbour that leads there. In the
   * tree of our own broadcasts a host is behind the same neighbour
   * (docs/reference/wire-protocol.md 7.3).
   */
  get nextHops(): ReadonlyMap<PeerName, PeerName> {
    return this.#tables.unicast;
  }

  /** The link to hand frames for the destination to, or null. */
  nextLink(destination: PeerName): Link | null {
    if (destination !== this.#lastDestination) this.#findLink(destination);
    return this.#lastLink;
  }

  /** The same for frames of this host as they are: null also if they have to be sealed. */
  plainLink(destination: PeerName): Link | null {
    if (destination !== this.#lastDestination) this.#findLink(destination);
    return this.#lastPlainLink;
  }

  /** The links that get a broadcast of the source from us. */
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

  #forget(): void {
    this.#version += 1;
    this.#broadcastLinks.clear();
    this.#lastDestination = -1;
    this.#lastLink = null;
    this.#lastPlainLink = null;
    this.#lastKnown = -1;
    this.#senderHigh = -1;
    this.#senderLink = undefined;
  }
}
