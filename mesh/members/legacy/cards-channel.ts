/**
 * Members on both sides of an original must know each other's keys, else they can't tell what the
 * other ones say of themselves from what the original makes up. Between neighbours of ours that is
 * the work of members-exchange.ts; originals have no sessions for it, but pass this channel on
 * unread.
 *
 *   our host ── all cards with marks ──> original ──> hosts of ours behind it
 *
 * The marks prove the cards, whoever passes them on. Rosters have the password, and never go here.
 */
import type { PeerName } from '../../../core/peer-name.js';
import type {
  GossipData,
  PartialGossipChannel,
  TopologyGossipSender,
} from '../../gossip-channel.js';
import type { Members } from '../members.js';
import { decodeMessage, encodeMessage, MAX_HOSTS } from '../messages.js';

export class CardsChannel implements PartialGossipChannel {
  readonly name = 'cards';
  /** Set by the owner of this channel. */
  sender: TopologyGossipSender | null = null;
  readonly #members: Members;
  readonly #state: GossipData = {
    encode: () => this.#encode(),
    // Neighbours of ours.
    encodeShort: () => [],
    merge: () => this.#state,
  };

  /** See `Members.keyChanges`. */
  #told = -1;

  constructor(members: Members) {
    this.#members = members;
  }

  /** To be called when `members` has changed. */
  tell(originals: Iterable<PeerName>): void {
    if (this.#told === this.#members.keyChanges) return;
    this.#told = this.#members.keyChanges;
    for (const original of originals) this.sender?.neighbour(original, this.#state);
  }

  /**
   * What is new changes `members`, so other originals hear of it as well.
   * @throws {DecodeError}
   */
  onGossip(payload: Uint8Array): null {
    const message = decodeMessage(payload);
    if (message.kind === 'tell') {
      this.#members.learn({ roster: null, hosts: message.hosts }, null);
    }
    return null;
  }

  completeState(): GossipData {
    return this.#state;
  }

  *#encode(): Iterable<Uint8Array> {
    const cards = this.#members.cards();
    for (let at = 0; at < cards.length; at += MAX_HOSTS) {
      const hosts = cards.slice(at, at + MAX_HOSTS);
      yield encodeMessage({ kind: 'tell', hasMore: false, roster: null, hosts });
    }
  }
}
