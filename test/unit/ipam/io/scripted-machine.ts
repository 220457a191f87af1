/**
 * A fake allocator for testing the IPAM runner. It either grants requests immediately or leaves
 * them pending.
 */

import type { IpamStateMachine } from '../../../../ipam/allocator.ts';
import type {
  AllocateAddressRequest,
  ClaimAddressRequest,
  IpamAction,
  IpamSnapshot,
  IpamStatus,
  OwnedAddresses,
  SnapshotRestoreOutcome,
  UnmanagedAddressStatus,
} from '../../../../ipam/allocator-types.ts';
import { RequestError } from '../../../../lib/core/errors.ts';
import type { Ipv4, NumericIpv4Cidr } from '../../../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import type { GossipData } from '../../../../mesh/gossip/gossip-channel.ts';

/** Gossip data that encodes the allocator's state at the time it is sent. */
class State implements GossipData {
  readonly #machine: ScriptedAllocator;

  constructor(machine: ScriptedAllocator) {
    this.#machine = machine;
  }

  encode(): readonly Uint8Array[] {
    return [Buffer.from(`state of ${this.#machine.list().length}`)];
  }

  merge(): GossipData {
    return this;
  }
}

export class ScriptedAllocator implements IpamStateMachine {
  readonly name = 'IPallocation';
  readonly isCheckingConflicts = false;
  readonly counters = {};
  readonly rangeState = { hasRing: true, isUnverified: false, pauseReason: null };
  /** Whether allocation requests are left pending. */
  holdBack = false;
  outcome: SnapshotRestoreOutcome = 'empty';
  readonly events: string[] = [];
  #owned: OwnedAddresses[] = [];
  #actions: IpamAction[] = [];
  #nextId = 1;
  #nextAddress = 0x0a200001;
  readonly noted: Ipv4[] = [];

  start(): SnapshotRestoreOutcome {
    return this.outcome;
  }

  handleVerdict(): void {}

  handleStall(): void {
    this.events.push('stall');
  }

  findOwner(address: Ipv4): string | null {
    const isHeld = ({ cidrs }: OwnedAddresses) => cidrs.some((cidr) => cidr.address === address);
    return this.#owned.find(isHeld)?.ident ?? null;
  }

  allocate({ ident, watched }: AllocateAddressRequest): number {
    const id = this.#nextId++;
    if (this.holdBack) return id;
    const [known] = this.#owned.find((owned) => owned.ident === ident)?.cidrs ?? [];
    if (known !== undefined) {
      const result = { status: 'granted', request: 'allocate', cidr: known, fresh: false } as const;
      this.#actions.push({ type: 'complete', id, result });
      return id;
    }
    const cidr = { address: this.#nextAddress++ as Ipv4, prefixLength: 12 };
    this.#owned.push({ ident, watched, cidrs: [cidr] });
    this.#persist();
    const result = { status: 'granted', request: 'allocate', cidr, fresh: true } as const;
    this.#actions.push({ type: 'complete', id, result });
    return id;
  }

  claim({ ident, cidr, watched }: ClaimAddressRequest): number {
    const id = this.#nextId++;
    const fresh = this.findOwner(cidr.address) !== ident;
    if (fresh) this.#owned.push({ ident, watched, cidrs: [cidr] });
    this.#persist();
    const result = { status: 'granted', request: 'claim', fresh } as const;
    this.#actions.push({ type: 'complete', id, result });
    return id;
  }

  adopt(): never {
    throw new Error('not scripted');
  }

  prime(): number {
    throw new Error('not scripted');
  }

  takeOver(): number {
    throw new Error('not scripted');
  }

  cancel(id: number): void {
    const result = { status: 'failed', code: 'ipam-cancelled', text: 'cancelled' } as const;
    this.#actions.push({ type: 'complete', id, result });
  }

  /** Queues a unicast and a broadcast, which the runner picks up after its next input. */
  send(text: string): void {
    const payload = Buffer.from(text);
    this.#actions.push({ type: 'unicast', destination: 2 as PeerName, payload });
    this.#actions.push({ type: 'broadcast', data: new State(this) });
    this.#persist();
  }

  /**
   * Queues a report that another peer owns this workload's addresses. The runner picks it up after
   * its next input.
   */
  arrive(ident: string): void {
    const strays = this.#owned
      .filter((allocation) => allocation.ident === ident)
      .flatMap(({ cidrs }) => cidrs.map((cidr) => ({ ident, cidr, owner: 2 as PeerName })));
    this.#actions.push({ type: 'arrived', strays });
    this.#persist();
  }

  free(ident: string, address: Ipv4): void {
    const before = this.#owned.length;
    this.#owned = this.#owned.filter(
      (allocation) => allocation.ident !== ident || allocation.cidrs[0]?.address !== address,
    );
    if (this.#owned.length === before) {
      throw new RequestError('ipam-not-found', `Free: not found for ${ident}`);
    }
    this.#persist();
  }

  freeAll(): void {}

  lookup(ident: string): readonly NumericIpv4Cidr[] {
    return this.#owned.find((owned) => owned.ident === ident)?.cidrs ?? [];
  }

  list(): readonly OwnedAddresses[] {
    return this.#owned;
  }

  nextFree(after: Ipv4, count: number): readonly Ipv4[] {
    return Array.from({ length: count }, (_, i) => (after + 1 + i) as Ipv4);
  }

  recordUnmanaged({ address }: UnmanagedAddressStatus): boolean {
    this.noted.push(address);
    return true;
  }

  unmanagedAddresses(): readonly UnmanagedAddressStatus[] {
    return [];
  }

  forgetUnmanaged(): void {}

  cancelRequestsFor(): void {}

  handleWorkloadRemoved(): void {}

  leave(): void {}

  handlePeersChanged(): void {}

  handleTimeout(): void {}

  nextTimeoutMs(): number {
    return Infinity;
  }

  pollAction(): IpamAction | null {
    return this.#actions.shift() ?? null;
  }

  status(): IpamStatus {
    throw new Error('not scripted');
  }

  localConflicts(): never {
    throw new Error('not scripted');
  }

  listProblems(): [] {
    return [];
  }

  onGossip(): null {
    return null;
  }

  onGossipBroadcast(): null {
    return null;
  }

  onGossipUnicast(): void {}

  completeState(): GossipData {
    return new State(this);
  }

  #persist(): void {
    const snapshot = {
      localPeer: 1,
      universe: { start: 0, end: 1 },
      ring: { seeds: [], entries: [] },
      vote: null,
      uid: '1',
      reclaimAfterMs: null,
      owned: this.#owned.map(({ ident, watched }) => ({
        ident,
        watched,
        cidrs: [],
        stranded: [],
      })),
    };
    const whole = snapshot as IpamSnapshot;
    const change = {
      stateWithoutAllocations: whole,
      changedAllocations: new Map(),
      snapshot: () => whole,
    };
    this.#actions.push({ type: 'persist', change });
  }
}
