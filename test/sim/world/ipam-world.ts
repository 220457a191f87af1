/**
 * Simulates a network of allocators with message delay and loss, periodic gossip, partitions and
 * crashes. As in the real mesh, peers exchange their full state when they connect. Invariants are
 * checked after each step, and the safety proof (ipam-proof.ts) after each action.
 */
import assert from 'node:assert/strict';
import type { IpamInitMode, IpamStatus } from '../../../ipam/allocator-types.ts';
import {
  encodeIpamState,
  encodeIpamUnicast,
  type IpamGossipState,
} from '../../../ipam/peers/message-codec.ts';
import { cidrToRange } from '../../../ipam/space/address-range.ts';
import { DEFAULT_IPAM_TUNING, type IpamTuning } from '../../../ipam/tuning.ts';
import { formatIpv4, type Ipv4, type NumericIpv4Cidr } from '../../../lib/core/numeric-ipv4.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { LEGACY_IPAM_TUNING } from '../../support/legacy-ipam-tuning.ts';
import { EventQueue } from './event-queue.ts';
import type { HostKeys } from './host-keys.ts';
import { IpamInvariantChecker } from './ipam-contacts.ts';
import { IpamHost } from './ipam-host.ts';
import { toLegacyIpamMessage } from './ipam-legacy.ts';
import { IpamProofChecker } from './ipam-proof.ts';
import type { SeededRandom } from './seeded-random.ts';

export interface IpamWorldOptions {
  readonly hosts: number;
  readonly universe: NumericIpv4Cidr;
  /** Returns a host's allocation range, for tests in which the ranges differ. */
  readonly universeOf?: (host: PeerName) => NumericIpv4Cidr;
  readonly init: (hosts: readonly PeerName[], host: PeerName) => IpamInitMode;
  /** Returns the number of peers configured on a host at startup. Defaults to all other hosts. */
  readonly targets?: (host: PeerName) => number;
  /** Hosts that run Weave Net 2. */
  readonly legacyPeers?: readonly number[];
  /** Whether the hosts run with `--min-protocol-version 3`. */
  readonly refusesLegacyPeers?: boolean;
  /** Fake peers that appear in the topology but do not exist. */
  readonly invented?: readonly PeerName[];
  /**
   * Whether to check on every allocation that no reachable host has a newer owner for the address.
   * This check is slow.
   */
  readonly checksOwners?: boolean;
  /** Whether the hosts begin stopped and isolated. Use `link` or `heal` to connect them. */
  readonly apart?: boolean;
  readonly reclaimAfterMs: number | null;
  /** Whether the hosts are Kubernetes nodes, whose allocators wait for verdicts. */
  readonly hasAuthority?: boolean;
  /** Fraction of messages lost. */
  readonly loss: number;
  readonly maxDelayMs: number;
  /** Whether messages between two hosts arrive in order, as they do while routes are stable. */
  readonly ordersMessages?: boolean;
  readonly tuning?: IpamTuning;
  /** Host keys, to simulate a network with a password. */
  readonly keys?: HostKeys;
  /** The hosts that are admins. */
  readonly admins?: readonly number[];
  /** The admin that has admitted the workers. */
  readonly admitter?: number;
}

export interface ForgedIpamMessage {
  readonly state: IpamGossipState;
  readonly way: 'gossip' | 'broadcast' | 'unicast';
  readonly speaker: PeerName;
}

const GOSSIP_MS = 30_000;
/** Time without a heartbeat after which a connection is closed. */
const PEER_TIMEOUT_MS = 60_000;
/** How long a peer name counts as duplicated after the clone was last seen. */
const CLONE_MEMORY_MS = 120_000;

export class IpamWorld {
  readonly hosts: IpamHost[] = [];
  readonly options: IpamWorldOptions;
  readonly #random: SeededRandom;
  readonly #names: readonly PeerName[];
  readonly #contacts = new IpamInvariantChecker((name) => this.#isLegacy(name));
  /** The checker of the current run of each v3 host. */
  readonly #proofs = new Map<IpamHost, IpamProofChecker>();
  readonly #queue = new EventQueue();
  /** The partition that each host is in. */
  readonly #parts = new Map<PeerName, number>();
  /** The last time at which each peer name was used by two hosts. */
  readonly #cloneSeenMs = new Map<PeerName, number>();
  /** Whether background load generators should stop. */
  isResting = false;
  loss: number;

  constructor(options: IpamWorldOptions, random: SeededRandom) {
    this.options = options;
    this.#random = random;
    this.loss = options.loss;
    this.#names = Array.from({ length: options.hosts }, (_, i) => (i + 1) as PeerName);
    for (const name of this.#names) this.#addHost(name);
    if (options.apart === true) return;
    for (const host of this.hosts) this.start(host);
  }

  get nowMs(): number {
    return this.#queue.nowMs;
  }

  get up(): IpamHost[] {
    return this.hosts.filter(({ isUp }) => isUp);
  }

  get isSplit(): boolean {
    return new Set(this.#parts.values()).size > 1;
  }

  /**
   * Event log for golden transcripts. Set `SIM_TRACE` to print the events when debugging a failed
   * seed.
   */
  journal: string[] | null = null;

  #trace(text: string): void {
    this.journal?.push(`${Math.round(this.nowMs)} ${text}`);
    if (process.env['SIM_TRACE'] !== undefined) console.log(`${this.nowMs} ${text}`);
  }

  /** Schedules a callback in simulated time. */
  after(delayMs: number, run: () => void): void {
    this.#queue.after(delayMs, run);
  }

  /** Adds and starts a new host with an empty disk. */
  join(name: PeerName): IpamHost {
    const host = this.#addHost(name);
    this.start(host);
    return host;
  }

  start(host: IpamHost): void {
    this.#trace(`host${host.name} starts`);
    this.#contacts.forget(host);
    if (this.#tuningOf(host.name).handshakeEnabled) {
      const deps = { nowMs: () => this.nowMs, listPeers: () => this.#listV3Peers(host) };
      this.#proofs.set(host, new IpamProofChecker(host, deps));
    }
    host.start();
    this.#peersChanged();
    this.#connect(host);
    this.#schedule(host);
  }

  stop(host: IpamHost): void {
    this.#trace(`host${host.name} stops`);
    host.crash();
    this.#peersChanged();
  }

  /** Restarts a host so quickly that its peers never see it as down. */
  restart(host: IpamHost): void {
    this.#trace(`host${host.name} restarts`);
    host.crash();
    this.start(host);
  }

  /**
   * Suspends the host's process. Its peers disconnect after a timeout, which leaves it isolated
   * when it resumes.
   */
  suspend(host: IpamHost): void {
    this.#trace(`host${host.name} stands still`);
    host.isSuspended = true;
    this.after(PEER_TIMEOUT_MS, () => {
      if (host.isSuspended) this.cutOff(host);
    });
  }

  wake(host: IpamHost): void {
    this.#trace(`host${host.name} goes on`);
    host.isSuspended = false;
    this.#proofs.get(host)?.discardConfirmations('a stall');
    host.allocator?.handleStall(this.nowMs, true);
    host.drain();
    this.#contacts.forget(host);
    this.#peersChanged();
  }

  /** Isolates the host from all other hosts. */
  cutOff({ name }: IpamHost): void {
    this.#trace(`host${name} is cut off`);
    this.#parts.set(name, -name);
    this.#peersChanged();
  }

  /** Starts a second host with the same peer name and disk contents. */
  clone(host: IpamHost): IpamHost {
    this.#trace(`host${host.name} is cloned`);
    const cloned = this.#addHost(host.name);
    cloned.disk = host.disk;
    this.#recordClones(host.name);
    this.start(cloned);
    return cloned;
  }

  kill(host: IpamHost): void {
    this.#trace(`host${host.name} dies`);
    this.#recordClones(host.name);
    host.die();
    this.#peersChanged();
  }

  /** Signs a dead host's revocation on `admin`. It spreads to the hosts that `admin` can reach. */
  revoke(admin: IpamHost, target: IpamHost): void {
    this.#trace(`host${admin.name} revokes host${target.name}`);
    admin.revoked.add(target.name);
    this.#peersChanged();
  }

  /** Passes the host's revocations on, with the delay of any other message. */
  #spreadRevocations(host: IpamHost): void {
    for (const other of host.revoked.size === 0 ? [] : this.up) {
      const news = [...host.revoked.difference(other.revoked)];
      const deliver = (): void => {
        if (news.every((name) => other.revoked.has(name))) return;
        for (const name of news) other.revoked.add(name);
        other.allocator?.handlePeersChanged(this.nowMs);
        this.#spreadRevocations(other);
      };
      if (news.length > 0) this.#send(host.name, other.name, deliver, true);
    }
  }

  split(parts: number, partOf = (_host: PeerName) => this.#random.below(parts)): void {
    for (const { name } of this.hosts) this.#parts.set(name, partOf(name));
    this.#trace(`parts ${[...this.#parts.values()].join(' ')}`);
    this.#peersChanged();
    for (const host of this.up) this.#connect(host);
  }

  /** Connects two hosts, merging their partitions. */
  link(a: PeerName, b: PeerName): void {
    const from = this.#parts.get(a) as number;
    const to = this.#parts.get(b) as number;
    if (from === to) return;
    this.#trace(`host${a} and host${b} are linked`);
    for (const [name, part] of this.#parts) if (part === from) this.#parts.set(name, to);
    this.#peersChanged();
    for (const name of [a, b]) {
      const host = this.#host(name);
      if (host !== undefined) this.#connect(host);
    }
  }

  heal(): void {
    this.#trace('healed');
    for (const { name } of this.hosts) this.#parts.set(name, 0);
    this.#peersChanged();
    for (const host of this.up) this.#connect(host);
  }

  /**
   * Sends a forged message.
   * @param speaker The claimed source of a broadcast or unicast. Neighbour gossip always comes from
   *   the attacker.
   */
  forge(attacker: PeerName, to: PeerName, { state, way, speaker }: ForgedIpamMessage): void {
    const payload = encodeIpamState(state);
    this.#send(attacker, to, ({ allocator }) => {
      if (way === 'gossip') allocator?.onGossip(payload, attacker, this.nowMs);
      else if (way === 'broadcast') allocator?.onGossipBroadcast(payload, speaker, this.nowMs);
      else {
        const unicast = encodeIpamUnicast({ type: 'ring-update', state });
        allocator?.onGossipUnicast(unicast, speaker, this.nowMs);
      }
    });
  }

  /** Advances time in steps, checking the invariants after each step. */
  run(durationMs: number, stepMs = 5_000): void {
    const endMs = this.nowMs + durationMs;
    while (this.nowMs < endMs) {
      this.#queue.runTo(Math.min(endMs, this.nowMs + stepMs));
      this.check();
    }
  }

  /** Advances time without `check`. Each allocation is still checked. */
  advance(durationMs: number): void {
    this.#queue.runTo(this.nowMs + durationMs);
  }

  canReach(from: PeerName, to: PeerName): boolean {
    return this.#host(to)?.isUp === true && this.#connected(from, to);
  }

  /**
   * Asserts that each host is internally consistent and that connected hosts have no address
   * conflicts.
   */
  check(): void {
    const statuses = new Map<IpamHost, IpamStatus>();
    for (const host of this.up) {
      const status = host.status();
      host.check(status);
      statuses.set(host, status);
    }
    this.#contacts.check(this.nowMs, (host) => statuses.get(host) as IpamStatus);
  }

  #addHost(name: PeerName): IpamHost {
    const isClone = this.hosts.some((host) => host.name === name);
    if (!isClone) this.#parts.set(name, this.options.apart === true ? name : 0);
    const init = this.options.init(this.#names, name);
    const { reclaimAfterMs, hasAuthority = false } = this.options;
    const universe = this.options.universeOf?.(name) ?? this.options.universe;
    const tuning = this.#tuningOf(name);
    const keyring = (!this.#isLegacy(name) && this.options.keys?.of(name)) || null;
    const host: IpamHost = new IpamHost(
      { name, universe, init, reclaimAfterMs, hasAuthority, tuning },
      {
        keys: keyring && {
          hostKey: keyring.hostKey,
          keyOf: (peer) => (host.revoked.has(peer) ? null : keyring.keyOf(peer)),
        },
        membership: {
          isRevoked: (peer) => host.revoked.has(peer),
          admins: () => (this.options.admins ?? []) as PeerName[],
          admitterOf: () => (this.options.admitter ?? null) as PeerName | null,
        },
        verifySignature: this.options.keys?.isSigned,
        random: this.#random,
        nowMs: () => this.nowMs,
        mesh: {
          peers: () =>
            this.up
              .filter((other) => this.#connected(name, other.name))
              .map((other) => other.name)
              .concat(this.options.invented ?? [])
              .map((other) => ({ name: other, nickname: `host${other}` })),
          uidOf: (peer) => BigInt((peer === name ? host : this.#host(peer))?.starts ?? 0),
          isReachable: (peer) => this.canReach(name, peer),
          targetCount: () => this.options.targets?.(name) ?? this.options.hosts - 1,
          isCloned: () => this.#isCloned(name),
          isAbsenceExpected: () => false,
          admitsLegacyPeers: () => this.options.refusesLegacyPeers !== true,
        },
        onUnicast: (to, payload) => {
          if (host.isMute) return;
          const seen = this.#asSent(name, to, payload, true);
          this.#send(name, to, (other) => {
            const deliver = (): void => {
              other.allocator?.onGossipUnicast(seen, name, this.nowMs);
              other.drain();
            };
            const proof = this.#proofs.get(other);
            if (proof === undefined) deliver();
            else proof.receive(name, seen, deliver);
          });
        },
        onBroadcast: (payload) => {
          if (host.isMute) return;
          for (const { name: to } of this.up) {
            if (to === name) continue;
            const seen = this.#asSent(name, to, payload, false);
            this.#send(name, to, (other) => {
              other.allocator?.onGossipBroadcast(seen, name, this.nowMs);
            });
          }
        },
        onAction: (action) => this.#proofs.get(host)?.checkAction(action),
        onGranted: (address) => this.#checkGrant(host, address),
        trace: (text) => this.#trace(text),
      },
    );
    this.hosts.push(host);
    return host;
  }

  #isLegacy(name: PeerName): boolean {
    return (this.options.legacyPeers ?? []).includes(name);
  }

  #tuningOf(name: PeerName): IpamTuning {
    return this.#isLegacy(name) ? LEGACY_IPAM_TUNING : (this.options.tuning ?? DEFAULT_IPAM_TUNING);
  }

  /** Lists the v3 hosts that a host can reach, except for clones, whose messages get mixed up. */
  #listV3Peers(host: IpamHost): IpamHost[] {
    return this.up.filter(
      ({ name }) =>
        name !== host.name &&
        this.#connected(name, host.name) &&
        !this.#isLegacy(name) &&
        !this.#cloneSeenMs.has(name),
    );
  }

  #asSent(from: PeerName, to: PeerName, payload: Uint8Array, isUnicast: boolean): Uint8Array {
    const hasLegacyPeer = this.#isLegacy(from) || this.#isLegacy(to);
    return hasLegacyPeer ? toLegacyIpamMessage(payload, isUnicast) : payload;
  }

  /**
   * Returns whether another host has recently used this peer name, as the real mesh would report.
   */
  #isCloned(name: PeerName): boolean {
    this.#recordClones(name);
    const seenMs = this.#cloneSeenMs.get(name) ?? Number.NEGATIVE_INFINITY;
    return this.nowMs - seenMs <= CLONE_MEMORY_MS;
  }

  #recordClones(name: PeerName): void {
    const sameName = this.hosts.filter((host) => host.name === name && !host.dead);
    if (sameName.length > 1) this.#cloneSeenMs.set(name, this.nowMs);
  }

  /** Checks the invariants at the moment when an address is allocated. */
  #checkGrant(host: IpamHost, address: Ipv4): void {
    this.#contacts.checkGrant(host, address, this.nowMs);
    this.#proofs.get(host)?.checkGrant(address);
    if (this.options.checksOwners === true) this.#checkOwner(host, address);
    assert.ok(
      !host.workloads.has(address),
      `${formatIpv4(address)} was allocated twice on one host`,
    );
  }

  /**
   * Asserts that no reachable host has a newer ring entry that assigns the address to another peer.
   * Tokens are never removed and versions only increase, so a missing token or a lower version
   * means a stale ring.
   */
  #checkOwner(host: IpamHost, address: Ipv4): void {
    const known = new Map(host.status().entries.map(({ token, version }) => [token, version]));
    for (const other of this.up) {
      if (other.name === host.name || !this.#connected(other.name, host.name)) continue;
      if (other.isSuspended) continue;
      const entry = other.status().entries.findLast(({ token }) => token <= address);
      if (entry === undefined || entry.peer === host.name) continue;
      const text = `${formatIpv4(address)} was allocated by host${host.name}, whose ring is outdated`;
      const isOutdated = (known.get(entry.token) ?? -1) < entry.version;
      assert.ok(!isOutdated, `${text}: host${other.name} knows that it is host${entry.peer}'s`);
    }
  }

  #host(name: PeerName): IpamHost | undefined {
    const living = this.up.filter((host) => host.name === name);
    return living.length > 1 ? this.#random.pick(living) : living[0];
  }

  #connected(a: PeerName, b: PeerName): boolean {
    return this.#parts.get(a) === this.#parts.get(b);
  }

  #send(from: PeerName, to: PeerName, deliver: (host: IpamHost) => void, reliable = false): void {
    const host = this.#host(to);
    if (host === undefined || !this.#connected(from, to)) return;
    if (!reliable && this.#random.chance(this.loss)) return;
    const instance = host.allocator;
    const share = this.options.ordersMessages === true ? 1 : this.#random.float();
    this.#queue.after(share * this.options.maxDelayMs, () => {
      // Messages in flight are lost when the connection breaks.
      if (host.allocator !== instance || !host.isUp || !this.#connected(from, to)) return;
      if (host.isSuspended) return;
      this.#proofs.get(host)?.noteHeard(from);
      deliver(host);
      host.drain();
    });
  }

  /** Exchanges full state between the host and up to three reachable peers. */
  #connect(host: IpamHost): void {
    const others = this.up.filter(
      (o) => o.name !== host.name && this.#connected(o.name, host.name),
    );
    const neighbours = others.length <= 3 ? others : [0, 1, 2].map(() => this.#random.pick(others));
    for (const other of neighbours) {
      this.#sendState(host, other);
      this.#sendState(other, host);
    }
  }

  #sendState(from: IpamHost, to: IpamHost): void {
    if (from.isMute) return;
    for (const payload of from.allocator?.completeState().encode() ?? []) {
      const seen = this.#asSent(from.name, to.name, payload, false);
      const deliver = (host: IpamHost): void => {
        host.allocator?.onGossip(seen, from.name, this.nowMs);
      };
      this.#send(from.name, to.name, deliver, true);
    }
  }

  #peersChanged(): void {
    this.#contacts.update(
      this.up.filter(({ isSuspended }) => !isSuspended),
      this.nowMs,
      (a, b) => a.name !== b.name && this.#connected(a.name, b.name),
    );
    for (const host of this.up) {
      if (host.isSuspended) continue;
      this.#spreadRevocations(host);
      this.#proofs.get(host)?.noteTopology();
      host.allocator?.handlePeersChanged(this.nowMs);
      host.drain();
    }
  }

  /** Schedules the host's timers and periodic gossip until it next stops. */
  #schedule(host: IpamHost): void {
    const instance = host.allocator;
    // Re-arm the timer after every input, as the real IPAM runner does.
    let armedMs = Number.POSITIVE_INFINITY;
    let overdueCount = 0;
    const arm = (): void => {
      const atMs = Math.max(this.nowMs, instance?.nextTimeoutMs() ?? Infinity);
      if (host.allocator !== instance || atMs >= armedMs) return;
      armedMs = atMs;
      this.#queue.at(atMs, () => {
        if (armedMs === atMs) tick();
      });
    };
    const tick = (): void => {
      if (host.allocator !== instance || instance === null) return;
      armedMs = Number.POSITIVE_INFINITY;
      if (host.isSuspended) {
        armedMs = this.nowMs + 1_000;
        this.#queue.after(1_000, tick);
        return;
      }
      instance.handleTimeout(this.nowMs);
      overdueCount = instance.nextTimeoutMs() <= this.nowMs ? overdueCount + 1 : 0;
      assert.ok(overdueCount < 10, `a timer of host${host.name} is stuck`);
      host.drain();
      arm();
    };
    host.onDrained = arm;
    const gossip = (): void => {
      if (host.allocator !== instance || instance === null) return;
      const others = this.up.filter(
        (o) => o.name !== host.name && this.#connected(o.name, host.name),
      );
      for (let i = 0; i < 2 && others.length > 0 && !host.isSuspended; i++)
        this.#sendState(host, this.#random.pick(others));
      this.#queue.after(GOSSIP_MS, gossip);
    };
    arm();
    this.#queue.after(this.#random.float() * GOSSIP_MS, gossip);
  }

  get addresses(): number {
    const { start, end } = cidrToRange(this.options.universe);
    return end - start;
  }
}
