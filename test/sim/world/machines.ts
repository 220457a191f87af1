/**
 * Adds the DNS and IPAM state machines to a simulated router. Add them before advancing time, so
 * that they are registered before the first connection.
 */

import { registerDnsReplication } from '../../../dns/legacy/nameserver-gossip-channel.ts';
import { DnsNameRegistry } from '../../../dns/name-registry.ts';
import { ExpiryService } from '../../../features/membership/expiry-service.ts';
import { Allocator } from '../../../ipam/allocator.ts';
import type { IpamInitMode, IpamMeshView, IpamSnapshot } from '../../../ipam/allocator-types.ts';
import type { Ipv4, NumericIpv4Cidr } from '../../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { GossipChannel, GossipSender } from '../../../mesh/gossip/gossip-channel.ts';
import { createIpamMembershipView } from '../../../workloads/addresses/address-service.ts';
import { testEnv } from '../../support/env.ts';
import { memberContext } from '../../support/member-context.ts';
import type { Driver } from './driver.ts';
import type { MemberNode } from './members-world.ts';
import type { SimNode } from './sim-node.ts';

const NAMES_TICK_MS = 500;
const UNIVERSE: NumericIpv4Cidr = { address: 0x0a20_0000 as Ipv4, prefixLength: 12 };
/** The first three peers share the allocation range initially. */
const SEEDED: IpamInitMode = { mode: 'seed', peers: [1, 2, 3] as PeerName[] };

export function addNames(node: SimNode): DnsNameRegistry {
  const { mesh, clock } = node;
  const names = new DnsNameRegistry(
    { localPeer: node.name, domain: 'weave.local.' },
    { clock, isKnownPeer: (peer) => mesh.findPeer(peer) !== undefined, warn: () => {} },
  );
  registerDnsReplication(mesh, { names, clock });
  mesh.onPeerGone((gone) => names.handlePeerGone(gone, clock.nowMs()));
  node.poll(names, NAMES_TICK_MS);
  return names;
}

/** Makes an admin expire ephemeral hosts. Returns the tracker of its problems. */
export function addExpiry(node: MemberNode, listRangeOwners = (): PeerName[] => []) {
  const { members, mesh, clock } = node;
  const env = testEnv({ clock });
  const status = () => ({ owners: listRangeOwners().map((peer) => ({ peer })) });
  const context = memberContext(members, { env, mesh, ipam: { client: { status } } });
  const service = new ExpiryService(context, () => true);
  node.poll(
    { nextTimeoutMs: () => 0, handleTimeout: () => service.isNeeded && service.poll() },
    1_000,
  );
  return env.health;
}

/**
 * An allocator connected to the real mesh, with a disk that writes instantly. Use ipam-world.ts to
 * simulate slow and failing disks.
 */
export class SimAllocator {
  readonly machine: Allocator;
  /** Addresses granted to workloads so far. */
  readonly addresses: Ipv4[] = [];
  readonly #driver: Driver;
  readonly #sender: GossipSender;
  #savedState: (() => IpamSnapshot) | null = null;

  constructor(node: SimNode, disk: IpamSnapshot | null = null, init = SEEDED) {
    const { name, mesh, members, network } = node;
    const { random, events, hostKeys } = network;
    const machine = new Allocator(
      {
        localPeer: name,
        nickname: `host${name}`,
        uid: random.uint64() | 1n,
        universe: UNIVERSE,
        defaultSubnet: UNIVERSE,
        init,
        reclaimAfterMs: null,
      },
      {
        random,
        keys: members,
        membership: members && createIpamMembershipView(members, mesh),
        verifySignature: hostKeys.isSigned,
        mesh: meshViewOf(node),
      },
    );
    this.machine = machine;
    this.#driver = node.drive({
      dueMs: () => machine.nextTimeoutMs(),
      handleTimeout: (nowMs) => machine.handleTimeout(nowMs),
      drain: () => this.#drain(),
    });
    this.#sender = mesh.registerChannel(this.#channel());
    const scheduleRefresh = (): void => {
      // Defer the notification, because this callback runs while the mesh is handling an input.
      events.after(0, () => this.#driver.input((nowMs) => machine.handlePeersChanged(nowMs)));
    };
    mesh.onPeersChanged(scheduleRefresh);
    members?.subscribe(scheduleRefresh);
    this.#driver.input((nowMs) => machine.start(disk, [], nowMs));
  }

  /** The stored state, as a restarted router would read it. */
  get disk(): IpamSnapshot | null {
    return JSON.parse(JSON.stringify(this.#savedState?.() ?? null));
  }

  /** Requests an address for a workload. The address is appended to `addresses` when granted. */
  allocate(ident: string): void {
    const request = { ident, subnet: null, watched: false };
    this.#driver.input((nowMs) => this.machine.allocate(request, nowMs));
  }

  #channel(): GossipChannel {
    const { machine } = this;
    const drained = <T>(answer: T): T => {
      this.#driver.input(() => {});
      return answer;
    };
    return {
      name: machine.name,
      digestSync: machine.digestSync,
      onGossip: (...message) => drained(machine.onGossip(...message)),
      onGossipBroadcast: (...message) => drained(machine.onGossipBroadcast(...message)),
      onGossipUnicast: (...message) => drained(machine.onGossipUnicast(...message)),
      completeState: () => machine.completeState(),
    };
  }

  #drain(): void {
    const { machine } = this;
    for (let action = machine.pollAction(); action !== null; action = machine.pollAction()) {
      if (action.type === 'unicast') this.#sender.unicast(action.destination, action.payload);
      else if (action.type === 'broadcast') this.#sender.broadcast(action.data);
      else if (action.type === 'persist') this.#savedState = action.change.snapshot;
      else if (action.type === 'complete' && action.result.status === 'granted') {
        if (action.result.request === 'allocate') this.addresses.push(action.result.cidr.address);
      }
    }
  }
}

function meshViewOf({ mesh, members, clock }: SimNode): IpamMeshView {
  return {
    peers: () => mesh.topology.peers.values(),
    uidOf: (peer) => mesh.topology.peers.get(peer)?.uid ?? 0n,
    isReachable: (peer) => mesh.canReach(peer),
    targetCount: () => mesh.targetCount(),
    isCloned: () => mesh.mayHaveNameConflict(clock.nowMs()),
    isAbsenceExpected: (peer) => mesh.isExpectedAbsent(peer),
    isEphemeral: (peer) => members?.store.certificates.get(peer)?.[0]?.ephemeral !== undefined,
    admitsLegacyPeers: () => mesh.admitsLegacyPeers(),
  };
}

/** A simulated router with DNS names and an allocator. */
export interface FullHost {
  readonly node: SimNode;
  readonly names: DnsNameRegistry;
  readonly allocator: SimAllocator;
}

export function makeFullHost(node: SimNode): FullHost {
  return { node, names: addNames(node), allocator: new SimAllocator(node) };
}
