/**
 * Hosts that tell each other of members, without the rest of a mesh: everybody on one side has a
 * session with everybody else there. Messages arrive in a random order, but in order on each link.
 */

import assert from 'node:assert/strict';
import { toHex, utf8 } from '../../../core/bytes.js';
import { HostKey } from '../../../core/crypto/host-key.js';
import { parseNetworkPassword } from '../../../core/crypto/network-password.js';
import type { PeerName } from '../../../core/peer-name.js';
import { Members, type MembersState } from '../../../mesh/members/members.js';
import { MembersExchange, type Rejection } from '../../../mesh/members/members-exchange.js';
import { decodeMessage } from '../../../mesh/members/messages.js';
import { readRoster } from '../../../mesh/members/roster.js';
import { HostKeys } from './host-keys.js';
import { SeededRandom } from './seeded-random.js';

/** The password of every network here. */
export const FIRST_PASSWORD = `weave3-${'A'.repeat(64)}`;

/** First byte of the message that can contain a roster. */
const TELL = 2;

/** For all tests of a process: a check takes longer than all the rest. */
const { isSigned } = new HostKeys();

const keys = new Map<number, HostKey>();

/** The same for each number, in all tests of a process. */
export function keyNumber(number: number): HostKey {
  const key = keys.get(number) ?? new HostKey(new SeededRandom(number).bytes(32));
  keys.set(number, key);
  return key;
}

interface Link {
  readonly ends: readonly [MemberHost, MemberHost];
  /** For the first, and for the second end. */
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
  readonly state?: MembersState;
}

export class MemberHost {
  readonly name: PeerName;
  readonly key: HostKey;
  readonly members: Members;
  readonly exchange: MembersExchange;
  /** A bit for each part of a divided network that it reaches. */
  side = 1;
  isOn = true;
  /** Why sessions of it were refused. */
  readonly rejections = new Set<string>();
  /** Has a session with these. */
  readonly neighbours = new Set<MemberHost>();

  constructor({ name, password, key, state }: MemberHostOptions, world: MembersWorld) {
    this.name = name as PeerName;
    this.key = key ?? keyNumber(name);
    const given = parseNetworkPassword(utf8(password ?? FIRST_PASSWORD));
    this.members = new Members(
      { name: this.name, hostKey: this.key, password: given, state: state ?? null },
      { random: world.random, wallMs: () => world.nowMs, isSigned },
    );
    this.exchange = new MembersExchange({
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
  /** Messages, and their bytes. */
  readonly traffic = { messages: 0, bytes: 0 };
  /** By connection. */
  readonly #links = new Map<number, Link>();
  /** Queues with messages. */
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

  /** Names 1 … count. */
  addMany(count: number): MemberHost[] {
    return Array.from({ length: count }, (_, i) => this.add({ name: i + 1 }));
  }

  /** The process ends; `add` with its state starts it again. */
  stop(host: MemberHost): void {
    host.isOn = false;
    this.#cut();
    this.hosts.splice(this.hosts.indexOf(host), 1);
  }

  /** Ends sessions between the sides, and begins those that are missing. */
  connect(): void {
    this.#cut();
    for (const [i, a] of this.hosts.entries()) {
      for (const b of this.hosts.slice(0, i)) {
        if (areTogether(a, b)) this.#open(a, b);
      }
    }
  }

  /** Runs until nothing happens for as long as members wait for each other. */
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

  /** Delivers at most so many messages. */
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

  decide(host: MemberHost, connId: number, rejection: Rejection | null): void {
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
    // The other end reads what has been sent before it notices the end.
    if (link.isOpen) link.isOpen = false;
    else this.#links.delete(connId);
  }

  /** One end has closed the link, and the other one has read all. */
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

/** No host is ever told a roster that has removed it. */
function checkSecrecy(payload: Uint8Array, to: MemberHost): void {
  if (payload[0] !== TELL) return;
  const message = decodeMessage(payload);
  if (message.kind !== 'tell' || message.roster === null) return;
  const { removed } = readRoster(message.roster, () => true);
  assert.ok(!removed.has(to.id), `host ${to.name} hears the password that it must not know`);
}
