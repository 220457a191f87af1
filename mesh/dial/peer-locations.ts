/**
 * Remembers which peer is at which address: the configured peers, and the current and former
 * neighbours. It follows the peers that move, leave, or are removed or replaced.
 */
import {
  type Endpoint,
  formatEndpoint,
  type Ip,
  parseEndpoint,
  parseEndpointIp,
} from '../../lib/core/ip.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { normalizeTargetAddress } from '../../lib/core/peer-target-address.ts';
import { toDiallableAddress } from '../topology/link-address.ts';
import type { PeerLink } from '../topology/peer-entry.ts';
import {
  type ConfiguredPeer,
  ConfiguredPeers,
  LAN_TARGET_PREFIX,
  type ResolvedTarget,
} from './configured-peers.ts';
import type { DialTarget } from './dial-target.ts';
import type { DialerMeshState } from './dial-types.ts';
import { KnownNeighbours, type KnownPeer } from './known-neighbours.ts';
import { TargetOwners } from './target-owners.ts';

type Targets = ReadonlyMap<string, Pick<DialTarget, 'peer'>>;

export class PeerLocations {
  readonly configured: ConfiguredPeers;
  readonly neighbours = new KnownNeighbours();
  /**
   * The configured peers that have left the network, by target key. They are still dialled, because
   * a new router may start there, but their silence is no fault.
   */
  readonly #departedPeers = new Map<string, PeerName>();
  /**
   * The configured peers that have since connected at another address, by target key. An entry says
   * whose silence a failure is, but stops no dialling, because another host may take the address.
   */
  readonly #movedPeers = new Map<string, PeerName>();
  readonly #targetOwners = new TargetOwners();
  /**
   * The configured peers whose replacement is reached only through other hosts, by target key. It
   * may have the same address without knowing it, so such a peer is dropped only if a dial fails.
   */
  readonly #replacedPeers = new Map<string, ConfiguredPeer>();
  readonly #ownPort: number;
  readonly #targets: Targets;

  /** @param targets The dialer's targets, whose `peer` this class corrects. */
  constructor(ownPort: number, targets: Targets) {
    this.configured = new ConfiguredPeers(ownPort);
    this.#ownPort = ownPort;
    this.#targets = targets;
  }

  /** Returns the peer that a handshake has shown to be at this address, or null if unknown. */
  peerAt(address: string): PeerName | null {
    return this.#targets.get(address)?.peer ?? this.#departedPeers.get(address) ?? null;
  }

  /** Returns the peer that has moved away from a configured address, or null if none has. */
  formerPeerAt(address: string): PeerName | null {
    return this.#movedPeers.get(address) ?? null;
  }

  /** Returns whether the configured peer at an address has left the network. */
  hasLeft(address: string): boolean {
    return this.#departedPeers.has(address);
  }

  /**
   * Adds configured peers, or replaces the whole list. Adding a peer again after it has left means
   * that a router is expected at its address, so its silence becomes a fault.
   */
  add(items: readonly ResolvedTarget[], replace: boolean): void {
    if (replace) {
      this.configured.clear();
      this.neighbours.clear();
      this.#departedPeers.clear();
      this.#movedPeers.clear();
      this.#targetOwners.clear();
    }
    const given = new Set(items.map(({ text }) => text));
    const before = this.configured.targets();
    for (const item of items) this.configured.set(item);
    this.#pruneDepartedPeers(before);
    for (const { text, target: key } of this.configured.all()) {
      const target = given.has(text) && before.has(key) ? this.#targets.get(key) : undefined;
      if (target === undefined) continue;
      if (this.#departedPeers.delete(key)) target.peer = null;
      this.#movedPeers.delete(key);
      this.#targetOwners.renew(key);
    }
  }

  /** See `Dialer.forget`. */
  forget(texts: readonly string[], keepsNeighbours: boolean): PeerName[] {
    const absent: PeerName[] = [];
    for (const text of texts.map(normalizeTargetAddress)) {
      // The end of a neighbour's LAN announcements does not mean that it has left the network.
      if (!keepsNeighbours && !text.startsWith(LAN_TARGET_PREFIX))
        absent.push(...this.neighbours.forgetByAddress(this.matchTarget(text).matches));
      for (const peer of this.configured.find(text)) this.#deleteConfiguredPeer(peer.text);
    }
    return absent;
  }

  /**
   * Returns a test for the `ip:port` addresses of a target, and the peers that are known to answer
   * there. A string that matches no configured peer is treated as the address of a discovered
   * neighbour.
   */
  matchTarget(given: string): { matches: (address: string) => boolean; peers: PeerName[] } {
    const text = normalizeTargetAddress(given);
    const configured = this.configured;
    const texts = configured.find(text).map((peer) => peer.text);
    const named = configured.all().filter((peer) => texts.includes(peer.text));
    const ips: readonly string[] =
      named.length > 0 ? named.flatMap((peer) => peer.ips) : [parseEndpointIp(text) ?? text];
    // Ports are ignored, because an inbound connection can come from any port. However, hosts
    // behind one NAT may be configured with the same IP address and different ports.
    const isOtherTarget = (key: string): boolean =>
      named.length > 0 &&
      configured.targets().has(key) &&
      !named.some(({ target }) => target === key);
    return {
      matches: (address) =>
        ips.includes(parseEndpointIp(address) ?? address) &&
        !isOtherTarget(configured.targetOf(address)),
      peers: named.flatMap(({ target }) => this.peerAt(target) ?? []),
    };
  }

  /** Restores the list of neighbours that was saved before the router restarted. */
  restoreNeighbours(peers: readonly KnownPeer[]): void {
    this.neighbours.restore(peers.filter(({ hasLeft, hasMoved }) => !hasLeft && !hasMoved));
    for (const { name, address, hasLeft, hasMoved, keyId = null } of peers) {
      this.#targetOwners.set(address, name, keyId);
      if (hasMoved) this.#movedPeers.set(address, name);
      if (hasLeft) this.#departedPeers.set(address, name);
    }
  }

  /**
   * Returns the current and former neighbours, so that they can be saved and redialled after a
   * restart, and the configured peers that have left the network or moved.
   */
  knownPeers(): KnownPeer[] {
    const departed = [...this.#departedPeers].map(([address, name]) => ({
      name,
      address,
      hasLeft: true,
    }));
    const moved = [...this.#movedPeers].map(([address, name]) => ({
      name,
      address,
      hasMoved: true,
    }));
    return [...departed, ...moved, ...this.neighbours.list()].map((peer) => {
      const keyId = this.#targetOwners.keyIdAt(peer.address, peer.name);
      return keyId === null ? peer : { ...peer, keyId };
    });
  }

  /** Remembers the UDP endpoint of a hole-punched session. */
  handlePunched(
    { name, nickname }: { name: PeerName; nickname: string },
    address: string,
    usableEndpoints: readonly Endpoint[],
  ): void {
    const usable = usableEndpoints.map(formatEndpoint);
    const known = usable.length > 0 ? usable : this.neighbours.addressesOf(name);
    const others = known.filter((other) => other !== address);
    this.neighbours.recordConnected(name, address, others, nickname, true);
  }

  /** Returns the endpoints of the peers whose last session was hole-punched, best first. */
  punchedEndpoints(): Map<PeerName, Endpoint[]> {
    const punched = this.neighbours.list().filter(({ isPunched }) => isPunched);
    const endpointsOf = (name: PeerName): Endpoint[] =>
      this.neighbours.addressesOf(name).flatMap((address) => parseEndpoint(address) ?? []);
    return new Map(punched.map(({ name }) => [name, endpointsOf(name)]));
  }

  /** Follows the topology and the peers' states. Returns the peers that are in the mesh. */
  update(view: DialerMeshState, nowMs: number): ReadonlySet<PeerName> {
    const present = new Set(view.peers.keys());
    this.#noteNeighbours(view.peers.get(view.localPeer)?.connections ?? new Map(), present, view);
    this.#forgetDepartedPeers(present, view, nowMs);
    this.#dropRemoved(present, view);
    this.#dropReplaced(view);
    this.#noteDepartures(view);
    return present;
  }

  /** Drops a configured peer after a failed dial if it has been replaced, and then returns true. */
  dropIfReplaced(key: string): boolean {
    const replaced = this.#replacedPeers.get(key);
    if (replaced !== undefined) this.#dropDeadAddress(replaced);
    return replaced !== undefined;
  }

  #noteNeighbours(
    localLinks: ReadonlyMap<PeerName, PeerLink>,
    present: Set<PeerName>,
    { peers, endpoints, keyIdOf }: DialerMeshState,
  ): void {
    for (const link of localLinks.values()) {
      const { remotePeer } = link;
      const address = toDiallableAddress(link, this.#ownPort);
      if (address === null) continue;
      present.add(remotePeer);
      // A new host has taken over the address of a configured peer that left.
      const key = this.configured.targetOf(address);
      const target = this.#departedPeers.delete(key) ? this.#targets.get(key) : undefined;
      if (target !== undefined) target.peer = remotePeer;
      const [previous = address, ...saved] = this.neighbours.addressesOf(remotePeer);
      const previousKey = this.configured.targetOf(previous);
      if (this.configured.targets().has(previousKey)) this.#movedPeers.set(previousKey, remotePeer);
      this.#movedPeers.delete(key);
      if (this.configured.targets().has(key))
        this.#targetOwners.set(key, remotePeer, keyIdOf(remotePeer));
      const others = endpoints?.of(remotePeer).length
        ? endpoints.usable(remotePeer).map(formatEndpoint)
        : saved;
      this.neighbours.recordConnected(
        remotePeer,
        address,
        others.filter((other) => other !== address),
        peers.get(remotePeer)?.nickname ?? '',
      );
    }
  }

  #forgetDepartedPeers(present: ReadonlySet<PeerName>, view: DialerMeshState, nowMs: number): void {
    // An isolated host cannot tell which peers are really gone, so it does not expire any.
    const mayExpire = (peer: PeerName): boolean =>
      view.connectionCount > 0 && view.keyIdOf(peer) === null;
    for (const { name, address } of this.neighbours.updatePresence(
      present,
      mayExpire,
      view.peerState,
      nowMs,
    )) {
      const key = this.configured.targetOf(address);
      const target = this.#targets.get(key);
      // Hosts behind one NAT share an address, and the others must still be missed.
      const peer = this.neighbours.nameAt(address) ?? name;
      if (target !== undefined) target.peer = peer;
      // At startup, there is no target yet that could tell `#dropRemoved` whose address this is.
      else if (view.peerState(peer) === 'removed' && this.configured.targets().has(key))
        this.#departedPeers.set(key, peer);
    }
  }

  /** Drops configured peers that have been removed from the network with `weave rmpeer`. */
  #dropRemoved(present: ReadonlySet<PeerName>, { peerState }: DialerMeshState): void {
    for (const { text, target } of this.configured.all()) {
      const peer = this.peerAt(target) ?? this.#movedPeers.get(target) ?? null;
      if (peer === null || present.has(peer) || peerState(peer) !== 'removed') continue;
      this.#deleteConfiguredPeer(text);
    }
  }

  /** Drops the configured addresses of hosts whose replacements have connected at other ones. */
  #dropReplaced({ peers, localPeer, connectedPeers, endpoints, keyIdOf }: DialerMeshState): void {
    const ipsOf = (peer: PeerName): Ip[] | null => {
      if (!peers.has(peer)) return null;
      const link = peers.get(localPeer)?.connections.get(peer);
      const linked = link && parseEndpointIp(toDiallableAddress(link, this.#ownPort) ?? '');
      return [...(linked ? [linked] : []), ...(endpoints?.of(peer) ?? []).map(({ ip }) => ip)];
    };
    this.#replacedPeers.clear();
    for (const configured of this.configured.all()) {
      const peer = this.#targetOwners.findReplacedOwner(configured, { keyIdOf, ipsOf });
      if (peer === null) continue;
      if (connectedPeers.has(peer)) this.#dropDeadAddress(configured);
      else this.#replacedPeers.set(configured.target, configured);
    }
  }

  #dropDeadAddress({ text, target }: ConfiguredPeer): void {
    this.neighbours.forgetByAddress((address) => address === target);
    this.#deleteConfiguredPeer(text);
  }

  #deleteConfiguredPeer(text: string): void {
    const before = this.configured.targets();
    this.configured.delete(text);
    this.#pruneDepartedPeers(before);
  }

  /** Forgets the departed and moved peers whose targets from `before` are no longer configured. */
  #pruneDepartedPeers(before: ReadonlyMap<string, unknown>): void {
    for (const key of before.keys()) {
      if (this.configured.targets().has(key)) continue;
      this.#departedPeers.delete(key);
      this.#movedPeers.delete(key);
      this.#targetOwners.delete(key);
    }
  }

  /** Updates which configured peers have left the network. */
  #noteDepartures({ peerState }: DialerMeshState): void {
    for (const key of this.configured.targets().keys()) {
      const peer = this.peerAt(key) ?? this.#movedPeers.get(key) ?? null;
      if (peer === null) continue;
      const state = peerState(peer);
      // No router may remember the peer's announcement any more, so `missing` changes nothing.
      if (state === 'left') this.#departedPeers.set(key, peer);
      else if (state !== 'missing' || this.#departedPeers.get(key) !== peer)
        this.#departedPeers.delete(key);
    }
  }
}
