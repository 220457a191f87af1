/**
 * Queues the allocator's output actions. A pending `persist` action is always returned first,
 * because replies and messages depend on the state being stored.
 */
import type { LogFields } from '../core/log.js';
import type { PeerName } from '../core/peer-name.js';
import type { GossipData } from '../mesh/gossip-channel.js';
import type {
  AddressInPeerRangeStatus,
  IpamAction,
  IpamRequestId,
  IpamResult,
  IpamStateDelta,
} from './allocator-types.js';

export class IpamActionQueue {
  /**
   * The queued actions. The caller drains the queue after every call to the allocator, so the queue
   * only holds the actions that one call produces.
   */
  #actions: IpamAction[] = [];
  #next = 0;
  #unsaved = false;
  #broadcasting = false;
  readonly #gossipData: GossipData;
  readonly #takeChange: () => IpamStateDelta;

  constructor(deps: { readonly news: GossipData; readonly takeChange: () => IpamStateDelta }) {
    this.#gossipData = deps.news;
    this.#takeChange = deps.takeChange;
  }

  /** Marks the state as changed, so that the next poll returns a `persist` action. */
  save(): void {
    this.#unsaved = true;
  }

  unicast(destination: PeerName, payload: Uint8Array): void {
    this.#actions.push({ type: 'unicast', destination, payload });
  }

  /** Queues a broadcast of the local state, unless one is already queued. */
  broadcast(): void {
    if (this.#broadcasting) return;
    this.#broadcasting = true;
    this.#actions.push({ type: 'broadcast', data: this.#gossipData });
  }

  complete(id: IpamRequestId, result: IpamResult): void {
    this.#actions.push({ type: 'complete', id, result });
  }

  arrived(strays: readonly AddressInPeerRangeStatus[]): void {
    this.#actions.push({ type: 'arrived', strays });
  }

  log(level: 'warn' | 'info' | 'debug', text: string, fields: LogFields = {}): void {
    this.#actions.push({ type: 'log', level, text, fields });
  }

  poll(): IpamAction | null {
    if (this.#unsaved) {
      this.#unsaved = false;
      return { type: 'persist', change: this.#takeChange() };
    }
    const action = this.#actions[this.#next];
    if (action === undefined) {
      this.#actions = [];
      this.#next = 0;
      return null;
    }
    this.#next++;
    if (action.type === 'broadcast') this.#broadcasting = false;
    return action;
  }
}
