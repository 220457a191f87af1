/**
 * A simulated router with all that gossips: the mesh, the name table and the allocator, each the
 * machine of the product. The allocator's disk is not simulated here; see ipam-host.ts.
 */
import type { Cidr, Ipv4 } from '../../../core/ipv4.js';
import type { PeerName } from '../../../core/peer-name.js';
import { registerNames } from '../../../dns/name-channel-original.js';
import { Names } from '../../../dns/names.js';
import { Allocator } from '../../../ipam/allocator.js';
import type { AnyChannel, GossipChannel, GossipSender } from '../../../mesh/gossip-channel.js';
import type { Members } from '../../../mesh/members/members.js';
import type { Mesh } from '../../../mesh/mesh.js';
import { membersOf } from '../../support/members.js';
import type { SimNetwork } from './sim-network.js';
import type { SimNode, SimNodeOptions } from './sim-node.js';

const EPOCH_MS = 1_700_000_000_000;
const UNIVERSE: Cidr = { address: 0x0a20_0000 as Ipv4, prefixLength: 12 };
/** As the first hosts of a network that have voted. */
const SEEDS = [1, 2, 3] as PeerName[];
const NAMES_TICK_MS = 500;

export interface FullHostOptions extends SimNodeOptions {
  /** false: it only relays what allocators say; true unless given. */
  readonly allocates?: boolean;
}

export class FullHost {
  readonly node: SimNode;
  /** null: the network has no password. */
  readonly members: Members | null;
  readonly names: Names;
  readonly allocator: Allocator;
  readonly addresses: Ipv4[] = [];
  readonly network: SimNetwork;
  /** Share of the news about names and addresses that this host fails to send. */
  loss = 0;
  #sender: GossipSender | null = null;
  #timerGeneration = 0;

  constructor(network: SimNetwork, options: FullHostOptions) {
    const { name, allocates = true } = options;
    const { random } = network;
    this.network = network;
    this.members = options.members ?? membersOf(name, network.options.password);
    const clock = { nowMs: () => network.nowMs, wallMs: () => EPOCH_MS + network.nowMs };
    let mesh: Mesh | null = null;
    const peers = () => (mesh as Mesh).topology.peers;
    this.names = new Names(
      { localPeer: name, domain: 'weave.local.' },
      { clock, isKnownPeer: (peer) => peers().has(peer), warn: () => {} },
    );
    this.allocator = new Allocator(
      {
        localPeer: name,
        nickname: `host${name}`,
        uid: random.uint64() | 1n,
        universe: UNIVERSE,
        defaultSubnet: UNIVERSE,
        init: { mode: 'seed', peers: SEEDS },
        reclaimAfterMs: null,
      },
      {
        random,
        keys: this.members,
        isSigned: network.hostKeys.isSigned,
        mesh: {
          peers: () => peers().values(),
          uidOf: (peer) => peers().get(peer)?.uid ?? 0n,
          isReachable: (peer) => (mesh as Mesh).canReach(peer),
          targetCount: () => (mesh as Mesh).targetCount(),
          isCloned: () => (mesh as Mesh).isNameInDoubt(network.nowMs),
          isExcused: (peer) => (mesh as Mesh).isExcused(peer),
          admitsOriginals: () => (mesh as Mesh).admitsOriginals(),
        },
      },
    );
    this.node = network.addNode({
      channels: [],
      ...options,
      members: this.members,
      onMesh: (made) => {
        mesh = made;
        const { names } = this;
        const { book } = made;
        book.sender = this.#lossy(book.sender);
        const registerChannel = (channel: AnyChannel) => this.#lossy(made.registerChannel(channel));
        registerNames({ book, registerChannel, topology: made.topology }, { names, clock });
        if (allocates) this.#sender = this.#lossy(made.registerChannel(this.#channel()));
        made.onPeerGone((gone) => names.handlePeerGone(gone, network.nowMs));
        if (allocates) made.onPeersChanged(() => this.#notePeers());
      },
    });
    if (allocates) this.#act(() => this.allocator.start(null, [], network.nowMs));
    this.#tickNames();
  }

  /** One address for a workload; in `addresses` once it is given. */
  allocate(ident: string): void {
    const request = { ident, subnet: null, watched: false };
    this.#act(() => this.allocator.allocate(request, this.network.nowMs));
  }

  #lossy(sender: GossipSender): GossipSender {
    const isLost = (): boolean => this.loss > 0 && this.network.random.chance(this.loss);
    return {
      unicast: (to, payload) => sender.unicast(to, payload),
      broadcast: (data) => {
        if (!isLost()) sender.broadcast(data);
      },
      neighbours: (data) => {
        if (!isLost()) sender.neighbours(data);
      },
    };
  }

  #channel(): GossipChannel {
    const { allocator } = this;
    return {
      name: allocator.name,
      parts: allocator.parts,
      onGossip: (...message) => this.#act(() => allocator.onGossip(...message)),
      onGossipBroadcast: (...message) => this.#act(() => allocator.onGossipBroadcast(...message)),
      onGossipUnicast: (...message) => this.#act(() => allocator.onGossipUnicast(...message)),
      completeState: () => allocator.completeState(),
    };
  }

  /** Comes in the midst of an input of the mesh. */
  #notePeers(): void {
    const { events } = this.network;
    events.after(0, () => {
      if (this.node.alive) this.#act(() => this.allocator.handlePeersChanged(this.network.nowMs));
    });
  }

  /** One input of the allocator, and what it wants done then. */
  #act<T>(input: () => T): T {
    const result = input();
    for (let action = this.allocator.pollAction(); action !== null; ) {
      if (action.type === 'unicast') this.#sender?.unicast(action.destination, action.payload);
      else if (action.type === 'broadcast') this.#sender?.broadcast(action.data);
      else if (action.type === 'complete' && action.result.status === 'granted') {
        if (action.result.request === 'allocate') this.addresses.push(action.result.cidr.address);
      }
      action = this.allocator.pollAction();
    }
    this.#setTimer();
    return result;
  }

  #setTimer(): void {
    const generation = ++this.#timerGeneration;
    const next = this.allocator.nextTimeout();
    if (next === null) return;
    this.network.events.at(next.atMs, () => {
      if (generation !== this.#timerGeneration || !this.node.alive) return;
      this.#act(() => this.allocator.handleTimeout(this.network.nowMs));
    });
  }

  #tickNames(): void {
    if (!this.node.alive) return;
    const { nowMs } = this.network;
    if (nowMs >= this.names.nextTimeout().atMs) {
      this.node.input(() => this.names.handleTimeout(nowMs));
    }
    this.network.events.after(NAMES_TICK_MS, () => this.#tickNames());
  }
}
