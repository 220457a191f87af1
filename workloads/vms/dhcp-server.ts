/**
 * Which address a virtual machine gets. Every host hears every question, and there is no table of
 * leases: the allocator holds what a machine has.
 *
 *   question ──┬── held here ────────────────────────────────> answer at once
 *              └── machine beside us ── half a second ── obtain ──> answer
 *
 * In that half second the host that holds its address answers, if there is one: the machine then
 * names that host to all. A state machine as in docs/state-machines.md, driven by
 * dhcp-service.ts.
 * Source: RFC 2131 section 4.3.
 */
import type { Timeout } from '../../core/clock.js';
import type { Ip } from '../../core/ip.js';
import type { Mac } from '../../core/mac.js';
import { type DhcpMessage, DhcpType } from './dhcp-message.js';

/** What the server asks, at any time. */
export interface LeaseView {
  /** Of this host on the overlay. */
  readonly ownAddress: () => Ip | null;
  /** That the card holds here. */
  readonly held: (card: Mac) => readonly Ip[];
  /** It holds the address here, but somebody else has a better right to it. */
  readonly isLost: (address: Ip) => boolean;
}

export type DhcpAction =
  /** `address` null: the machine has to give up the one that it asks for. */
  | { readonly type: 'answer'; readonly message: DhcpMessage; readonly address: Ip | null }
  /**
   * The caller gets an address for the card and answers, if it can.
   * @param wanted a machine that asks for a certain one takes no other.
   */
  | { readonly type: 'obtain'; readonly message: DhcpMessage; readonly wanted: Ip | null }
  /** Another machine answers for the address, the card says. */
  | { readonly type: 'declined'; readonly card: Mac; readonly address: Ip };

const PATIENCE_MS = 500;
const MAX_WAITING = 1000;

export class DhcpServer {
  readonly #view: LeaseView;
  /** Questions that nobody has answered yet, oldest first. BOUNDED by MAX_WAITING. */
  readonly #waiting = new Map<Mac, { readonly message: DhcpMessage; readonly atMs: number }>();
  readonly #actions: DhcpAction[] = [];

  constructor(view: LeaseView) {
    this.#view = view;
  }

  /** @param isBeside the machine is on this host. */
  handleMessage(message: DhcpMessage, isBeside: boolean, nowMs: number): void {
    const { type, card, server, current, wanted } = message;
    const own = this.#view.ownAddress();
    if (own === null) return;
    if (server !== null && server !== own) {
      this.#waiting.delete(card);
      return;
    }
    const asked = wanted ?? current;
    const held = this.#view.held(card);
    if (type === DhcpType.decline && asked !== null && held.includes(asked)) {
      this.#actions.push({ type: 'declined', card, address: asked });
    } else if (type === DhcpType.discover) {
      const good = held.filter((address) => !this.#view.isLost(address));
      const address = good.find((one) => one === asked) ?? good[0];
      if (address !== undefined) this.#answer(message, address);
      else if (isBeside) this.#wait(message, nowMs);
    } else if (type === DhcpType.request && asked !== null) {
      if (held.includes(asked)) this.#answer(message, this.#view.isLost(asked) ? null : asked);
      // Only the host beside the machine knows for certain that it has another one.
      else if (!isBeside) return;
      else if (held.length > 0 || server !== null) this.#answer(message, null);
      else this.#wait(message, nowMs);
    }
  }

  handleTimeout(nowMs: number): void {
    for (const [card, { message, atMs }] of this.#waiting) {
      if (nowMs < atMs) return;
      this.#waiting.delete(card);
      const { wanted, current } = message;
      this.#actions.push({ type: 'obtain', message, wanted: wanted ?? current });
    }
  }

  nextTimeout(): Timeout | null {
    const [first] = this.#waiting.values();
    return first === undefined ? null : { atMs: first.atMs, reason: 'unanswered machine' };
  }

  pollAction(): DhcpAction | null {
    return this.#actions.shift() ?? null;
  }

  #answer(message: DhcpMessage, address: Ip | null): void {
    this.#waiting.delete(message.card);
    this.#actions.push({ type: 'answer', message, address });
  }

  #wait(message: DhcpMessage, nowMs: number): void {
    const atMs = this.#waiting.get(message.card)?.atMs ?? nowMs + PATIENCE_MS;
    if (this.#waiting.size < MAX_WAITING) this.#waiting.set(message.card, { message, atMs });
  }
}
