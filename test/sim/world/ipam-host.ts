/**
 * One simulated IPAM host: an allocator, its disk and the workloads that have addresses. A crash
 * can happen between any two allocator actions, and preserves only the disk and the workloads.
 */
import assert from 'node:assert/strict';
import { Allocator } from '../../../ipam/allocator.ts';
import type {
  AddressInPeerRangeStatus,
  ExistingAllocation,
  IpamAction,
  IpamInitMode,
  IpamMembershipView,
  IpamMeshView,
  IpamRequestId,
  IpamSnapshot,
  IpamStateDelta,
  IpamStatus,
} from '../../../ipam/allocator-types.ts';
import type { IpamSignaturesDeps } from '../../../ipam/peers/message-signatures.ts';
import { type AddressRange, rangeContains } from '../../../ipam/space/address-range.ts';
import type { IpamTuning } from '../../../ipam/tuning.ts';
import { formatIpv4, type Ipv4, type NumericIpv4Cidr } from '../../../lib/core/numeric-ipv4.ts';
import { formatPeerName, type PeerName } from '../../../lib/core/peer-name.ts';
import { showBytes } from '../../support/golden.ts';
import type { SeededRandom } from './seeded-random.ts';

export interface IpamHostOptions {
  readonly name: PeerName;
  readonly universe: NumericIpv4Cidr;
  readonly init: IpamInitMode;
  readonly reclaimAfterMs: number | null;
  readonly hasAuthority: boolean;
  readonly tuning: IpamTuning;
}

export interface IpamHostDeps extends IpamSignaturesDeps {
  readonly random: SeededRandom;
  readonly mesh: IpamMeshView;
  readonly membership: IpamMembershipView;
  readonly nowMs: () => number;
  readonly onUnicast: (to: PeerName, payload: Uint8Array) => void;
  readonly onBroadcast: (payload: Uint8Array) => void;
  /** Called after each of the allocator's actions has been performed. */
  readonly onAction: (action: IpamAction) => void;
  /** Called when a workload is granted an address. */
  readonly onGranted: (address: Ipv4) => void;
  /** Logs an event, for golden transcripts and for debugging a failed seed. */
  readonly trace: (text: string) => void;
}

interface Workload {
  readonly ident: string;
  readonly address: Ipv4;
}

const MAX_OLD_DISKS = 8;

export class IpamHost {
  readonly name: PeerName;
  /** The running allocator, or null while the host is down. */
  allocator: Allocator | null = null;
  /** Number of times that the host has started. */
  starts = 0;
  /** Whether the process is suspended and so handles no messages or timers. */
  isSuspended = false;
  /** Whether all outgoing allocator messages are dropped. */
  isMute = false;
  /** Whether the host is permanently down. */
  dead = false;
  /** The persisted state. `oldDisks` holds earlier versions, oldest first. */
  disk: IpamSnapshot | null = null;
  readonly oldDisks: IpamSnapshot[] = [];
  /** Running workloads by address. They keep their addresses while the allocator is down. */
  readonly workloads = new Map<Ipv4, Workload>();
  readonly waiting = new Map<IpamRequestId, string>();
  readonly #settling = new Map<IpamRequestId, (refusal: string | null) => void>();
  readonly refusals: string[] = [];
  /** The hosts whose revocation this host has received. They survive a crash. */
  readonly revoked = new Set<PeerName>();
  /** Number of actions to perform before crashing, or null if no crash is scheduled. */
  crashAfter: number | null = null;
  onDrained: () => void = () => {};
  /**
   * Called after joining a network, with the local addresses that other hosts own. See
   * address-conflict-check.ts.
   */
  onArrived: (strays: readonly AddressInPeerRangeStatus[]) => void = () => {};
  readonly #options: IpamHostOptions;
  readonly #deps: IpamHostDeps;
  #nextIdent = 1;

  constructor(options: IpamHostOptions, deps: IpamHostDeps) {
    this.name = options.name;
    this.#options = options;
    this.#deps = deps;
  }

  get isUp(): boolean {
    return this.allocator !== null;
  }

  start(): void {
    this.starts += 1;
    const { name, universe, init, reclaimAfterMs, hasAuthority, tuning } = this.#options;
    const { random, mesh, membership, nowMs, keys, verifySignature } = this.#deps;
    this.allocator = new Allocator(
      {
        localPeer: name,
        nickname: `host${name}`,
        uid: random.uint64() | 1n,
        universe,
        defaultSubnet: universe,
        init,
        reclaimAfterMs,
        hasAuthority,
      },
      { random, mesh, membership, keys, verifySignature },
      tuning,
    );
    const { prefixLength } = universe;
    const inUse = [...this.workloads.values()].map(
      ({ ident, address }): ExistingAllocation => ({
        ident,
        cidr: { address, prefixLength },
        watched: true,
      }),
    );
    const disk = JSON.parse(JSON.stringify(this.disk)) as IpamSnapshot | null;
    this.allocator.start(disk, inUse, nowMs());
    // Release addresses that were persisted but not delivered to a workload before the crash.
    const living = new Set(inUse.map(({ ident }) => ident as string));
    for (const { ident } of this.allocator.list()) {
      if (!living.has(ident)) this.allocator.handleWorkloadRemoved(ident, nowMs());
    }
    this.drain();
  }

  crash(): void {
    this.allocator = null;
    this.waiting.clear();
    this.#settling.clear();
    this.crashAfter = null;
  }

  /** Shuts the host down permanently, along with its workloads. */
  die(): void {
    this.crash();
    this.dead = true;
    this.workloads.clear();
  }

  allocate(ident = `${this.name}-${this.#nextIdent++}`): void {
    const request = { ident, subnet: null, watched: true };
    const id = this.allocator?.allocate(request, this.#deps.nowMs());
    if (id !== undefined) this.waiting.set(id, ident);
    this.drain();
  }

  claim(address: Ipv4, ident = `${this.name}-${this.#nextIdent++}`, optimistic = false): void {
    const { prefixLength } = this.#options.universe;
    const cidr = { address, prefixLength };
    const request = { ident, cidr, watched: true, optimistic };
    const id = this.allocator?.claim(request, this.#deps.nowMs());
    if (id !== undefined) this.waiting.set(id, `${ident} ${address}`);
    this.drain();
  }

  release(workload: Workload): void {
    this.workloads.delete(workload.address);
    this.allocator?.freeAll(workload.ident, this.#deps.nowMs());
    this.drain();
  }

  /**
   * Takes over a peer's ranges without a waiting period, as for a deleted Kubernetes node.
   * @param settled Called once with the result, unless the host crashes first.
   */
  takeOver(
    target: PeerName,
    force = false,
    settled: (refusal: string | null) => void = () => {},
  ): void {
    const options = { force, isDeleted: true };
    const id = this.allocator?.takeOver(formatPeerName(target), options, this.#deps.nowMs());
    if (id !== undefined) this.#settling.set(id, settled);
    this.drain();
  }

  /** Simulates a user running `weave rmpeer` with the given argument. */
  removeAsAdvised(peer: string): void {
    const id = this.allocator?.takeOver(peer, { force: false }, this.#deps.nowMs());
    if (id !== undefined) this.#settling.set(id, () => {});
    this.drain();
  }

  leave(): void {
    this.allocator?.leave(this.#deps.nowMs());
    this.drain();
  }

  /** Performs the allocator's pending actions. Call this after every input. */
  drain(): void {
    for (;;) {
      if (this.crashAfter === 0) this.crash();
      const action = this.allocator?.pollAction() ?? null;
      if (action === null) {
        this.onDrained();
        return;
      }
      if (this.crashAfter !== null) this.crashAfter--;
      this.#perform(action);
      this.#deps.onAction(action);
    }
  }

  status(): IpamStatus {
    return (this.allocator as Allocator).status(this.#deps.nowMs());
  }

  /** Returns the ranges that this host owns according to its own ring. */
  ownRanges(status: IpamStatus): AddressRange[] {
    return status.entries
      .filter(({ peer }) => peer === this.name)
      .map(({ token, size }) => ({ start: token, end: token + size }));
  }

  /** Asserts that the host's allocations, ranges and counters are consistent with each other. */
  check(status: IpamStatus): void {
    const own = this.ownRanges(status);
    const stranded = new Set(status.stranded.map(({ cidr }) => cidr.address));
    const held = new Map<Ipv4, string>();
    for (const { ident, cidrs } of (this.allocator as Allocator).list()) {
      for (const { address } of cidrs) held.set(address, ident);
    }
    for (const [address, { ident }] of this.workloads) {
      assert.equal(held.get(address), ident, `host${this.name} forgot ${formatIpv4(address)}`);
    }
    let used = 0;
    for (const address of held.keys()) {
      const isOwn = own.some((range) => rangeContains(range, address));
      assert.notEqual(
        isOwn,
        stranded.has(address),
        `${formatIpv4(address)} must be either stranded or in an owned range`,
      );
      if (isOwn) used++;
    }
    assert.equal(
      status.activeAddresses,
      used,
      `host${this.name} reports the wrong number of active addresses`,
    );
    const free = status.owners.find(({ peer }) => peer === this.name)?.free ?? 0;
    const size = own.reduce((sum, { start, end }) => sum + end - start, 0);
    assert.equal(free + used, size, `host${this.name}: free and used addresses do not add up`);
  }

  #perform(action: IpamAction): void {
    const { trace } = this.#deps;
    const toOthers = (to: string, payload: Uint8Array): void =>
      trace(`host${this.name} tells ${to} ${showBytes(payload)}`);
    switch (action.type) {
      case 'log':
        trace(`host${this.name}: ${action.text} ${JSON.stringify(action.fields)}`);
        return;
      case 'persist':
        if (this.disk !== null) this.oldDisks.push(this.disk);
        if (this.oldDisks.length > MAX_OLD_DISKS) this.oldDisks.shift();
        this.disk =
          this.disk === null ? action.change.snapshot() : applied(this.disk, action.change);
        return;
      case 'unicast':
        toOthers(`host${action.destination}`, action.payload);
        this.#deps.onUnicast(action.destination, action.payload);
        return;
      case 'broadcast':
        for (const payload of action.data.encode()) {
          toOthers('all', payload);
          this.#deps.onBroadcast(payload);
        }
        return;
      case 'arrived':
        this.onArrived(action.strays);
        return;
      case 'complete': {
        const ident = this.waiting.get(action.id);
        this.waiting.delete(action.id);
        const settled = this.#settling.get(action.id);
        this.#settling.delete(action.id);
        settled?.(action.result.status === 'failed' ? action.result.text : null);
        if (action.result.status === 'failed') {
          trace(`host${this.name}: ${action.result.code} ${action.result.text}`);
          this.refusals.push(action.result.text);
        } else if (ident !== undefined && 'fresh' in action.result && !action.result.fresh) {
          // A repeated request returns the existing address.
          trace(`host${this.name}: ${ident} has its address`);
        } else if (ident !== undefined && action.result.request === 'allocate') {
          this.#grant(ident, action.result.cidr.address);
        } else if (ident !== undefined && action.result.request === 'claim') {
          const [name, address] = ident.split(' ');
          this.#grant(name as string, Number(address) as Ipv4);
        }
      }
    }
  }

  #grant(ident: string, address: Ipv4): void {
    this.#deps.trace(`host${this.name}: ${formatIpv4(address)} for ${ident}`);
    this.#deps.onGranted(address);
    this.workloads.set(address, { ident, address });
  }
}

/** Returns the persisted state after applying one journal entry. */
function applied(
  disk: IpamSnapshot,
  { stateWithoutAllocations, changedAllocations }: IpamStateDelta,
): IpamSnapshot {
  const owned = new Map(disk.owned.map((holder) => [holder.ident, holder]));
  for (const [ident, holder] of changedAllocations) {
    if (holder === null) owned.delete(ident);
    else owned.set(ident, holder);
  }
  return { ...(stateWithoutAllocations ?? disk), owned: [...owned.values()] };
}
