/**
 * Simulates the membership protocol without the rest of the mesh. Hosts in the same partition are
 * fully connected. Messages are delivered in order on each link, and in random order across links.
 */

import assert from 'node:assert/strict';
import { encodeUtf8, toHex } from '../../../core/bytes.js';
import { HostKey } from '../../../core/crypto/host-key.js';
import { parseNetworkPassword } from '../../../core/crypto/network-password.js';
import type { PeerName } from '../../../core/peer-name.js';
import { NetworkMembership, type StoredMembershipState } from '../../../mesh/members/members.js';
import {
  MembershipExchange,
  type MembershipRejection,
} from '../../../mesh/members/members-exchange.js';
import { decodeMembershipList } from '../../../mesh/members/membership-list.js';
import { decodeMembershipMessage } from '../../../mesh/members/messages.js';
import { HostKeys } from './host-keys.js';
import { SeededRandom } from './seeded-random.js';

/** The initial password of every simulated network. */
export const FIRST_PASSWORD = `weave3-${'A'.repeat(64)}`;

/** Type byte of the message that can carry a membership list. */
const TELL = 2;

/**
 * Signature cache shared by all tests in the process, because verification dominates the run time.
 */
const { isSigned } = new HostKeys();

const keys = new Map<number, HostKey>();

/** Returns a deterministic host key for the given number, cached across tests. */
export function numberedHostKey(number: number): HostKey {
  const key = keys.get(number) ?? new HostKey(new SeededRandom(number).bytes(32));
  keys.set(number, key);
  return key;
}

interface Link {
  readonly ends: readonly [MemberHost, MemberHost];
  /** Messages waiting to be delivered to each of the two ends. */
  readonly queues: readonly [Uint8Array[], Uint8Array[]];
  isOpen: boolean;
}

interface Waiting {
  readonly connId: number;
  readonly to: MemberHost;
  readonly queue: Uint8Array[];
}

export interface MemberHostOptions {
  readonly name: number;
  readonly password?: string;
  readonly key?: HostKey;
  readonly state?: StoredMembershipState;
}

export class MemberHost {
  readonly name: PeerName;
  readonly key: HostKey;
  readonly members: NetworkMembership;
  readonly exchange: MembershipExchange;
  /** Bitmask of the partitions that this host can reach. */
  side = 1;
  isOn = true;
  /** Reasons for which this host's sessions were rejected. */
  readonly rejections = new Set<string>();
  /** Hosts with which this host has a session. */
  readonly neighbours = new Set<MemberHost>();

  constructor({ name, password, key, state }: MemberHostOptions, world: MembersWorld) {
    this.name = name as PeerName;
    this.key = key ?? numberedHostKey(name);
    const given = parseNetworkPassword(encodeUtf8(password ?? FIRST_PASSWORD));
    this.members = new NetworkMembership(
      { name: this.name, hostKey: this.key, password: given, state: state ?? null },
      { random: world.random, wallMs: () => world.nowMs, isSigned },
    );
    this.exchange = new MembershipExchange({
      members: this.members,
      send: (connId, payload) => world.send(this, connId, payload),
      onDecided: (connId, rejection) => world.decide(this, connId, rejection),
      onChanged: () => {},
      isReachable: (peer) => [...this.neighbours].some((host) => host.name === peer),
    });
    this.members.onChanged = () => this.exchange.noteChanged();
  }

  get id(): string {
    return this.members.own.card.id;
  }

  get password(): string {
    return this.members.password() ?? FIRST_PASSWORD;
  }

  has(other: MemberHost): boolean {
    return this.members.isMember(other.id);
  }
}

export class MembersWorld {
  readonly random: SeededRandom;
  readonly hosts: MemberHost[] = [];
  nowMs = 0;
  /** Total messages and bytes sent. */
  readonly traffic = { messages: 0, bytes: 0 };
  /** Links by connection ID. */
  readonly #links = new Map<number, Link>();
  /** Queues that have undelivered messages. */
  readonly #waiting: Waiting[] = [];
  #lastConnId = 0;

  constructor(random: SeededRandom) {
    this.random = random;
  }

  add(options: MemberHostOptions, side = 1): MemberHost {
    const host = new MemberHost(options, this);
    host.side = side;
    this.hosts.push(host);
    return host;
  }

  /** Adds hosts named 1 to `count`. */
  addMany(count: number): MemberHost[] {
    return Array.from({ length: count }, (_, i) => this.add({ name: i + 1 }));
  }

  /** Stops a host. To restart it, call `add` with its saved state. */
  stop(host: MemberHost): void {
    host.isOn = false;
    this.#cut();
    this.hosts.splice(this.hosts.indexOf(host), 1);
  }

  /** Closes sessions that cross a partition and opens any that are missing within one. */
  connect(): void {
    this.#cut();
    for (const [i, a] of this.hosts.entries()) {
      for (const b of this.hosts.slice(0, i)) {
        if (areTogether(a, b)) this.#open(a, b);
      }
    }
  }

  /** Delivers messages and fires timers until no timer is due within 20 seconds. */
  settle(limitMs = 60_000): void {
    const endMs = this.nowMs + limitMs;
    for (;;) {
      this.deliver(Number.POSITIVE_INFINITY);
      const times = this.hosts.map(({ exchange }) => exchange.nextTimeout()?.atMs ?? Infinity);
      const next = Math.min(...times);
      if (next > this.nowMs + 20_000) return;
      assert.ok(next < endMs, 'the members never agree');
      this.nowMs = Math.max(this.nowMs, next);
      for (const { exchange } of this.hosts) exchange.settle(this.nowMs);
    }
  }

  /** Delivers at most `count` messages. */
  deliver(count: number): void {
    for (const { exchange } of this.hosts) exchange.settle(this.nowMs);
    for (let left = count; left > 0; left--) {
      if (this.#waiting.length === 0) return;
      const at = this.random.below(this.#waiting.length);
      const { connId, to, queue } = this.#waiting[at] as Waiting;
      const message = queue.shift();
      if (queue.length === 0) this.#waiting.splice(at, 1);
      if (message === undefined) continue;
      to.exchange.handleMessage(connId, message, this.nowMs);
      to.exchange.settle(this.nowMs);
      this.#endClosed(connId);
    }
  }

  send(from: MemberHost, connId: number, payload: Uint8Array): void {
    const link = this.#links.get(connId);
    if (link?.isOpen !== true) return;
    const at = link.ends[0] === from ? 1 : 0;
    this.traffic.messages++;
    this.traffic.bytes += payload.length;
    const [to, queue] = [link.ends[at], link.queues[at]];
    checkSecrecy(payload, to);
    if (queue.push(payload) === 1) this.#waiting.push({ connId, to, queue });
  }

  decide(host: MemberHost, connId: number, rejection: MembershipRejection | null): void {
    const link = this.#links.get(connId);
    if (link === undefined) return;
    const other = link.ends[0] === host ? link.ends[1] : link.ends[0];
    if (rejection === null) {
      host.neighbours.add(other);
      host.exchange.welcome(connId, this.nowMs);
      return;
    }
    host.rejections.add(`${rejection.reason} ${rejection.byPeer ? 'there' : 'here'}`);
    this.#forget(host, other, connId);
    // Keep the link until the other end has read the messages that were already sent.
    if (link.isOpen) link.isOpen = false;
    else this.#links.delete(connId);
  }

  /** Deletes a closed link once all of its messages have been delivered. */
  #endClosed(connId: number): void {
    const link = this.#links.get(connId);
    if (link === undefined || link.isOpen || link.queues.some(({ length }) => length > 0)) return;
    this.#links.delete(connId);
    const [a, b] = link.ends;
    this.#forget(a, b, connId);
    this.#forget(b, a, connId);
  }

  #forget(host: MemberHost, other: MemberHost, connId: number): void {
    host.neighbours.delete(other);
    host.exchange.forget(connId);
  }

  #open(a: MemberHost, b: MemberHost): void {
    const isThere = [...this.#links.values()].some(
      ({ ends }) => ends.includes(a) && ends.includes(b),
    );
    if (isThere) return;
    const connId = ++this.#lastConnId;
    this.#links.set(connId, { ends: [a, b], queues: [[], []], isOpen: true });
    const digests = [toHex(a.members.digest()), toHex(b.members.digest())] as const;
    this.#meet(a, b, connId, { own: digests[0], theirs: digests[1] });
    this.#meet(b, a, connId, { own: digests[1], theirs: digests[0] });
  }

  #meet(
    host: MemberHost,
    other: MemberHost,
    connId: number,
    digests: { own: string; theirs: string },
  ): void {
    const { name, key } = other;
    if (!host.exchange.meet(connId, { name, publicKey: key.publicKey }, digests, this.nowMs))
      return;
    this.decide(host, connId, null);
  }

  #cut(): void {
    for (const [connId, { ends }] of this.#links) {
      const [a, b] = ends;
      if (areTogether(a, b)) continue;
      this.#links.delete(connId);
      this.#forget(a, b, connId);
      this.#forget(b, a, connId);
    }
  }
}

const areTogether = (a: MemberHost, b: MemberHost): boolean =>
  (a.side & b.side) !== 0 && a.isOn && b.isOn;

/** Asserts that a host is never sent a membership list from which it has been removed. */
function checkSecrecy(payload: Uint8Array, to: MemberHost): void {
  if (payload[0] !== TELL) return;
  const message = decodeMembershipMessage(payload);
  if (message.kind !== 'tell' || message.roster === null) return;
  const { removed } = decodeMembershipList(message.roster, () => true);
  assert.ok(!removed.has(to.id), `host ${to.name} hears the password that it must not know`);
}
