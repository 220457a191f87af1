/** Test harness for a few allocators. Messages are queued until the test delivers them. */

import { Allocator } from '../../../ipam/allocator.ts';
import type {
  ExistingAllocation,
  IpamInitMode,
  IpamOptions,
  IpamResult,
  IpamSnapshot,
} from '../../../ipam/allocator-types.ts';
import { DEFAULT_IPAM_TUNING, type IpamTuning } from '../../../ipam/tuning.ts';
import {
  formatIpv4,
  type Ipv4,
  type NumericIpv4Cidr,
  parseIpv4,
  parseIpv4Cidr,
} from '../../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { LEGACY_IPAM_TUNING } from '../../support/legacy-ipam-tuning.ts';
import type { HostKeys } from './host-keys.ts';
import { toLegacyIpamMessage } from './ipam-legacy.ts';
import { SeededRandom } from './seeded-random.ts';

export interface SentIpamMessage {
  readonly from: PeerName;
  /** The destination peer, or null for a broadcast. */
  readonly to: PeerName | null;
  readonly payload: Uint8Array;
}

export interface RigPeer {
  readonly name: PeerName;
  allocator: Allocator;
  readonly results: Map<number, IpamResult>;
  /** The addresses that the conflict checks have told the host to replace. */
  readonly strays: string[];
  disk: IpamSnapshot | null;
}

export interface IpamRigOptions {
  readonly universe?: string;
  readonly init?: IpamInitMode;
  readonly tuning?: IpamTuning;
  readonly reclaimAfterMs?: number;
  /** Peers that behave like Weave Net 2 and send no v3 fields. */
  readonly legacyPeers?: readonly number[];
  readonly ephemeralPeers?: readonly number[];
  /** Host keys. Omit to simulate a network without a password. */
  readonly keys?: HostKeys;
  /** Whether the mesh has routes to the fake peers in `invented`. They still never answer. */
  readonly reachesInventedPeers?: boolean;
}

const namesOf = (peers: readonly number[]): PeerName[] => peers as PeerName[];

export class IpamRig {
  readonly peers = new Map<PeerName, RigPeer>();
  readonly sent: SentIpamMessage[] = [];
  readonly down = new Set<PeerName>();
  /** The peers in `down` that shut down cleanly. */
  readonly stopped = new Set<PeerName>();
  /** Peers whose name is also in use by another host. */
  readonly cloned = new Set<PeerName>();
  /** Fake peers that appear in the topology but do not exist. */
  readonly invented = new Set<PeerName>();
  nowMs = 1000;
  readonly #options: IpamRigOptions;
  /** Number of times that each peer has started. */
  readonly #starts = new Map<PeerName, number>();

  constructor(names: readonly number[], options: IpamRigOptions = {}) {
    this.#options = { init: { mode: 'seed', peers: namesOf(names) }, ...options };
    for (const name of namesOf(names)) this.add(name, null);
    this.introduce();
  }

  /** Notifies every running allocator of the current peers and completes the range handshakes. */
  introduce(): void {
    for (const peer of this.peers.values()) {
      if (this.down.has(peer.name)) continue;
      peer.allocator.handlePeersChanged(this.nowMs);
      this.drain(peer);
    }
    this.deliver();
  }

  get universe(): NumericIpv4Cidr {
    return parseIpv4Cidr(this.#options.universe ?? '10.0.0.0/24');
  }

  add(
    name: number,
    disk: IpamSnapshot | null,
    preClaims: readonly ExistingAllocation[] = [],
    reclaimAfterMs = this.#options.reclaimAfterMs ?? null,
  ): RigPeer {
    const localPeer = name as PeerName;
    this.#starts.set(localPeer, (this.#starts.get(localPeer) ?? 0) + 1);
    const options: IpamOptions = {
      localPeer,
      nickname: `host${name}`,
      uid: BigInt(100 + name),
      universe: this.universe,
      defaultSubnet: this.universe,
      init: this.#options.init as IpamInitMode,
      reclaimAfterMs,
    };
    const mesh = {
      peers: () =>
        [...this.peers.keys(), ...this.invented]
          .filter((peer) => !this.down.has(peer))
          .map((peer) => ({ name: peer, nickname: `host${peer}` })),
      uidOf: (peer: PeerName) => this.#uidOf(peer),
      isReachable: (peer: PeerName) =>
        this.invented.has(peer)
          ? this.#options.reachesInventedPeers === true
          : this.peers.has(peer) && !this.down.has(peer),
      targetCount: () => 0,
      isCloned: () => this.cloned.has(localPeer),
      isAbsenceExpected: (peer: PeerName) => this.stopped.has(peer),
      isEphemeral: (peer: PeerName) => this.#options.ephemeralPeers?.includes(peer) === true,
      admitsLegacyPeers: () => true,
    };
    // Use a different random seed after a restart.
    const random = new SeededRandom(this.peers.has(localPeer) ? name + this.nowMs : name);
    const deps = { random, mesh, keys: this.#options.keys?.of(localPeer) ?? null };
    const tuning = this.#isLegacy(localPeer)
      ? LEGACY_IPAM_TUNING
      : (this.#options.tuning ?? DEFAULT_IPAM_TUNING);
    const allocator = new Allocator(options, deps, tuning);
    const peer: RigPeer = { name: localPeer, allocator, results: new Map(), strays: [], disk };
    this.peers.set(localPeer, peer);
    allocator.start(disk, preClaims, this.nowMs);
    this.drain(peer);
    return peer;
  }

  #uidOf(peer: PeerName): bigint {
    return BigInt(this.#starts.get(peer) ?? 0);
  }

  get(name: number): RigPeer {
    return this.peers.get(name as PeerName) as RigPeer;
  }

  drain(peer: RigPeer): void {
    const { allocator, name } = peer;
    for (let a = allocator.pollAction(); a !== null; a = allocator.pollAction()) {
      if (a.type === 'persist') peer.disk = JSON.parse(JSON.stringify(a.change.snapshot()));
      else if (a.type === 'complete') peer.results.set(a.id, a.result);
      else if (a.type === 'arrived')
        peer.strays.push(...a.strays.map(({ cidr }) => formatIpv4(cidr.address)));
      else if (a.type === 'unicast') {
        this.sent.push({ from: name, to: a.destination, payload: a.payload });
      } else if (a.type === 'broadcast') {
        for (const payload of a.data.encode()) this.sent.push({ from: name, to: null, payload });
      }
    }
  }

  /** Delivers all queued messages, including any that are sent in response. */
  deliver(): void {
    for (let message = this.sent.shift(); message !== undefined; message = this.sent.shift()) {
      for (const peer of this.peers.values()) {
        const { from, to, payload } = message;
        const meant = to === null ? peer.name !== from : peer.name === to;
        if (!meant || this.down.has(peer.name) || this.down.has(from)) continue;
        const seen = this.#asSent(from, peer.name, payload, to !== null);
        if (to === null) peer.allocator.onGossipBroadcast(seen, from, this.nowMs);
        else peer.allocator.onGossipUnicast(seen, from, this.nowMs);
        this.drain(peer);
      }
    }
  }

  /** Sends each peer's full state to every other peer, as periodic gossip does. */
  gossip(): void {
    for (const from of this.peers.values()) {
      if (this.down.has(from.name)) continue;
      for (const payload of from.allocator.completeState().encode()) {
        for (const to of this.peers.values()) {
          if (to === from || this.down.has(to.name)) continue;
          const seen = this.#asSent(from.name, to.name, payload, false);
          to.allocator.onGossip(seen, from.name, this.nowMs);
          this.drain(to);
        }
      }
    }
    this.deliver();
  }

  /** Advances time, firing each allocator's timers when they are due. */
  pass(durationMs: number, deliver = true): void {
    const endMs = this.nowMs + durationMs;
    for (;;) {
      const alive = [...this.peers.values()].filter(({ name }) => !this.down.has(name));
      const atMs = Math.min(...alive.map((p) => p.allocator.nextTimeoutMs()));
      if (atMs > endMs) break;
      this.nowMs = atMs;
      for (const peer of alive) {
        peer.allocator.handleTimeout(atMs);
        this.drain(peer);
      }
      if (deliver) this.deliver();
    }
    this.nowMs = endMs;
  }

  /**
   * Requests an address. Returns the address, an error code, or null if the request is still
   * pending.
   */
  allocate(name: number, ident: string, subnet: string | null = null): string | null {
    const peer = this.get(name);
    const cidr = subnet === null ? null : parseIpv4Cidr(subnet);
    const id = peer.allocator.allocate({ ident, subnet: cidr, watched: true }, this.nowMs);
    this.drain(peer);
    return this.resultOf(name, id);
  }

  resultOf(name: number, id: number): string | null {
    const result = this.get(name).results.get(id);
    if (result === undefined) return null;
    if (result.status === 'failed') return result.code;
    return result.request === 'allocate' ? formatIpv4(result.cidr.address) : 'granted';
  }

  claim(name: number, ident: string, address: string, optimistic = false): number {
    const peer = this.get(name);
    const { prefixLength } = this.universe;
    const cidr = { address: parseIpv4(address), prefixLength };
    const id = peer.allocator.claim({ ident, cidr, watched: true, optimistic }, this.nowMs);
    this.drain(peer);
    return id;
  }

  free(name: number, ident: string, address: string): void {
    const peer = this.get(name);
    peer.allocator.free(ident, parseIpv4(address), this.nowMs);
    this.drain(peer);
  }

  addressesOf(name: number): string[] {
    const list = this.get(name).allocator.list();
    return list.flatMap(({ cidrs }) => cidrs.map(({ address }) => formatIpv4(address)));
  }

  /** Returns a peer's view of the ring as `START OWNER` strings. */
  ringOf(name: number): string[] {
    const { entries } = this.get(name).allocator.status(this.nowMs);
    return entries.map(({ token, peer }) => `${formatIpv4(token as Ipv4)} ${peer}`);
  }

  #isLegacy(peer: PeerName): boolean {
    return (this.#options.legacyPeers ?? []).includes(peer);
  }

  /** Strips the v3 fields from the payload if either end is a legacy peer. */
  #asSent(from: PeerName, to: PeerName, payload: Uint8Array, unicast: boolean): Uint8Array {
    const hasLegacyPeer = this.#isLegacy(from) || this.#isLegacy(to);
    return hasLegacyPeer ? toLegacyIpamMessage(payload, unicast) : payload;
  }
}
