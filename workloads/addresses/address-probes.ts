/**
 * Asks the overlay network whether somebody uses an address before it is handed out: the allocator
 * knows only what was given by it, not what somebody has set by hand, nor what a peer has
 * forgotten. Whoever uses an address answers an ARP probe at once, so silence for a moment means
 * that it is free. The next candidates are asked at the same time, so that most allocations need
 * not wait.
 */

import { setTimeout as delay, setImmediate as nextRound } from 'node:timers/promises';
import type { Env } from '../../core/env.js';
import { errorText, RequestError } from '../../core/errors.js';
import { type Cidr, formatCidr, type Ip } from '../../core/ip.js';
import { formatMac, type Mac } from '../../core/mac.js';
import type { HostRoutes } from '../../host/routes/host-routes.js';
import { type ArpAnswer, ArpProbeSocket } from '../../sys/ethernet/arp-probe.js';

/** An answer from a host of the same site takes a millisecond or two. */
const WAIT_MS = 20;
/** For an address that a user chose there is no second source of knowledge. */
const FIXED_WAIT_MS = 100;
const POLL_MS = 2;
/** The kernel removes the namespace of a container that has ended a moment later. */
const PATIENCE_MS = 3_000;
const PAUSE_MS = 200;
/** For so long silence counts: enough for many containers that start together. */
const VALID_MS = 2_000;
const PING_WAIT_MS = 1_000;
const PING_SPIN_MS = 3;
/** Each probe is a broadcast: few for a container now and then, more while many start. */
const MIN_AHEAD = 4;
const MAX_AHEAD = 128;
const MAX_ASKED = 4096;
/** Of one address. */
const MAX_USERS = 16;
const COMPLAINT = 'address probes';

export interface ProbeSocket {
  ask(address: Ip): void;
  receive(): ArpAnswer[];
  close(): void;
}

export interface AddressProbesDeps {
  readonly env: Env;
  readonly host: { readonly routes: Pick<HostRoutes, 'machineWith'> };
  /** For tests. */
  readonly open?: () => ProbeSocket;
  readonly sleep?: (ms: number) => Promise<void>;
}

export class AddressProbes {
  readonly #deps: AddressProbesDeps;
  readonly #open: () => ProbeSocket;
  readonly #sleep: (ms: number) => Promise<void>;
  /** To the next round of the event loop. */
  readonly #turn: () => Promise<void>;
  #socket: ProbeSocket | null = null;
  /** When addresses were asked last, oldest first. BOUNDED by MAX_ASKED. */
  readonly #askedMs = new Map<Ip, number>();
  /** Those of #askedMs that somebody answered for. */
  readonly #answers = new Map<Ip, Set<Mac>>();
  /** BOUNDED by the calls of `whoUses` under way. */
  readonly #awaited = new Set<Ip>();
  #ahead = MIN_AHEAD;
  /** Answered from what was known, since the last question. */
  #used = 0;
  /** An answer came that nobody waits for: the address may have been handed out. */
  onLateAnswer: (answer: ArpAnswer) => void = () => {};

  constructor(bridge: string, deps: AddressProbesDeps) {
    this.#deps = deps;
    this.#open = deps.open ?? (() => new ArpProbeSocket(bridge));
    this.#sleep = deps.sleep ?? ((ms) => delay(ms));
    this.#turn = deps.sleep ? () => this.#sleep(1) : () => nextRound();
  }

  /**
   * @param next so many addresses that may be wanted soon
   * @returns the MAC address of whoever uses it; null: nobody answered
   */
  async whoUses(
    address: Ip,
    next: (count: number) => readonly Ip[] = () => [],
    waitMs = WAIT_MS,
  ): Promise<Mac | null> {
    this.collect();
    const { clock } = this.#deps.env;
    if (!this.#isKnown(address)) {
      const last = [...this.#askedMs.keys()].at(-1);
      if (last === undefined || !this.#isKnown(last)) this.#ahead = MIN_AHEAD;
      this.#ask([address, ...next(this.#ahead)]);
    } else if (++this.#used >= this.#ahead / 4) {
      // Before they run out, so that nobody has to wait.
      this.#ask(next(this.#ahead).filter((one) => !this.#isKnown(one)));
    }
    const untilMs = (this.#askedMs.get(address) ?? Number.NEGATIVE_INFINITY) + waitMs;
    if (clock.nowMs() < untilMs) this.#ahead = Math.min(2 * this.#ahead, MAX_AHEAD);
    this.#awaited.add(address);
    while (!this.#answers.has(address) && clock.nowMs() < untilMs) {
      await this.#sleep(POLL_MS);
      this.collect();
    }
    this.#awaited.delete(address);
    const [user] = this.#answers.get(address) ?? [];
    return user ?? null;
  }

  /** All that answer for an address that is in use already. */
  async usersOf(address: Ip): Promise<readonly Mac[]> {
    this.#awaited.add(address);
    this.#ask([address]);
    await this.#sleep(WAIT_MS);
    this.collect();
    this.#awaited.delete(address);
    const users = this.#answers.get(address) ?? [];
    this.forget(address);
    return [...users];
  }

  /**
   * The same, with patience: a container that has just ended answers for a moment more.
   */
  async whoUsesForLong(address: Ip): Promise<Mac | null> {
    const untilMs = this.#deps.env.clock.nowMs() + PATIENCE_MS;
    for (;;) {
      this.forget(address);
      const mac = await this.whoUses(address, () => [], FIXED_WAIT_MS);
      if (mac === null || this.#deps.env.clock.nowMs() >= untilMs) return mac;
      await this.#sleep(PAUSE_MS);
    }
  }

  /**
   * For every way to ask for a certain address. Also works while the allocator is off.
   * @throws {RequestError} `address-in-use`
   */
  async expectUnused(cidr: Cidr): Promise<void> {
    const machine = this.#deps.host.routes.machineWith(cidr.address);
    if (machine !== null) {
      const text = `${formatCidr(cidr)} can't be used: it is the address of ${machine}`;
      throw new RequestError('address-in-use', text, 409);
    }
    const mac = await this.whoUsesForLong(cidr.address);
    if (mac === null) return;
    const text =
      `${formatCidr(cidr)} is in use already: an interface with MAC ${formatMac(mac)} answers for ` +
      'it; detach it there first, or give the option anycast if that is intended';
    throw new RequestError('address-in-use', text, 409);
  }

  /** Asks once, and takes the time. @returns null if nobody has answered within a second */
  async ping(address: Ip): Promise<{ readonly mac: Mac; readonly milliseconds: number } | null> {
    const { clock } = this.#deps.env;
    const startMs = clock.nowMs();
    this.#awaited.add(address);
    this.#ask([address]);
    let nowMs = startMs;
    for (; nowMs - startMs < PING_WAIT_MS; nowMs = clock.nowMs()) {
      this.collect();
      const [mac] = this.#answers.get(address) ?? [];
      if (mac !== undefined) {
        this.#awaited.delete(address);
        return { mac, milliseconds: clock.nowMs() - startMs };
      }
      // Most answers come within a millisecond, which a timer would round up.
      await (nowMs - startMs < PING_SPIN_MS ? this.#turn() : this.#sleep(1));
    }
    this.#awaited.delete(address);
    return null;
  }

  /** What was said about an address does not count any more. */
  forget(address: Ip): void {
    this.#askedMs.delete(address);
    this.#answers.delete(address);
  }

  /** Takes note of late answers. */
  collect(): void {
    const answers = this.#withSocket((socket) => socket.receive()) ?? [];
    for (const answer of answers) {
      if (!this.#askedMs.has(answer.address)) continue;
      const users = this.#answers.get(answer.address) ?? new Set();
      if (users.size < MAX_USERS) this.#answers.set(answer.address, users.add(answer.mac));
      if (!this.#awaited.has(answer.address)) this.onLateAnswer(answer);
    }
  }

  close(): void {
    this.#socket?.close();
    this.#socket = null;
  }

  #isKnown(address: Ip): boolean {
    const askedMs = this.#askedMs.get(address);
    return askedMs !== undefined && this.#deps.env.clock.nowMs() - askedMs < VALID_MS;
  }

  #ask(addresses: readonly Ip[]): void {
    const nowMs = this.#deps.env.clock.nowMs();
    this.#used = 0;
    for (const address of addresses) {
      this.forget(address);
      const isAsked = this.#withSocket((socket) => {
        socket.ask(address);
        return true;
      });
      if (isAsked === null) return;
      this.#askedMs.set(address, nowMs);
    }
    for (const address of this.#askedMs.keys()) {
      if (this.#askedMs.size <= MAX_ASKED) break;
      this.forget(address);
    }
  }

  /** The bridge may have been replaced. @returns null if it does not work at all */
  #withSocket<T>(use: (socket: ProbeSocket) => T): T | null {
    const { health } = this.#deps.env;
    for (let attempt = 1; ; attempt++) {
      try {
        this.#socket ??= this.#open();
        const result = use(this.#socket);
        health.set(COMPLAINT, null);
        return result;
      } catch (error) {
        this.close();
        if (attempt === 1) continue;
        const text = 'addresses are handed out without asking the network who uses them';
        health.set(COMPLAINT, `${text}: ${errorText(error)}`);
        return null;
      }
    }
  }
}
