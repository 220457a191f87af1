/**
 * Queues the allocator's output actions. A pending `persist` action is always returned first,
 * because replies and messages depend on the state being stored.
 */
import type { LogFields } from '../lib/core/log.ts';
import type { PeerName } from '../lib/core/peer-name.ts';
import type { GossipData } from '../mesh/gossip/gossip-channel.ts';
import type {
  AddressInPeerRangeStatus,
  IpamAction,
  IpamRequestId,
  IpamResult,
  IpamStateDelta,
} from './allocator-types.ts';

export class IpamActionQueue {
  /**
   * The queued actions. The caller drains the queue after every call to the allocator, so the queue
   * only holds the actions that one call produces.
   */
  #actions: IpamAction[] = [];
  #nextIndex = 0;
  #hasUnsavedChanges = false;
  #isBroadcastQueued = false;
  readonly #gossipData: GossipData;
  readonly #takeChange: () => IpamStateDelta;

  constructor(gossipData: GossipData, takeChange: () => IpamStateDelta) {
    this.#gossipData = gossipData;
    this.#takeChange = takeChange;
  }

  /** Marks the state as changed, so that the next poll returns a `persist` action. */
  requestSave(): void {
    this.#hasUnsavedChanges = true;
  }

  unicast(destination: PeerName, payload: Uint8Array): void {
    this.#actions.push({ type: 'unicast', destination, payload });
  }

  /** Queues a broadcast of the local state, unless one is already queued. */
  broadcast(): void {
    if (this.#isBroadcastQueued) return;
    this.#isBroadcastQueued = true;
    this.#actions.push({ type: 'broadcast', data: this.#gossipData });
  }

  completeRequest(id: IpamRequestId, result: IpamResult): void {
    this.#actions.push({ type: 'complete', id, result });
  }

  failRequest(id: IpamRequestId, code: string, text: string): void {
    this.completeRequest(id, { status: 'failed', code, text });
  }

  reportConflictCheckDone(strays: readonly AddressInPeerRangeStatus[]): void {
    this.#actions.push({ type: 'arrived', strays });
  }

  log(level: 'warn' | 'info' | 'debug', text: string, fields: LogFields = {}): void {
    this.#actions.push({ type: 'log', level, text, fields });
  }

  poll(): IpamAction | null {
    if (this.#hasUnsavedChanges) {
      this.#hasUnsavedChanges = false;
      return { type: 'persist', change: this.#takeChange() };
    }
    const action = this.#actions[this.#nextIndex];
    if (action === undefined) {
      this.#actions = [];
      this.#nextIndex = 0;
      return null;
    }
    this.#nextIndex++;
    if (action.type === 'broadcast') this.#isBroadcastQueued = false;
    return action;
  }
}
