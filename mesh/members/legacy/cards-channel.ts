/**
 * Gossips member identities through legacy peers. Members that are connected only through a legacy
 * peer need each other's keys to distinguish authentic announcements from forged ones. Adjacent v3
 * peers exchange keys in members-exchange.ts. Legacy peers do not support that exchange, but they
 * relay this channel without parsing it.
 *
 *   v3 peer ── all identities with admission tags ──> legacy peer ──> other v3 peers
 *
 * The admission tags authenticate the identities, regardless of which peer relays them. Membership
 * lists contain the network password, so they are never sent on this channel.
 */
import type { PeerName } from '../../../core/peer-name.js';
import type {
  GossipData,
  PartialGossipChannel,
  TopologyGossipSender,
} from '../../gossip-channel.js';
import type { NetworkMembership } from '../members.js';
import {
  decodeMembershipMessage,
  encodeMembershipMessage,
  MAX_MEMBERS_PER_MESSAGE,
} from '../messages.js';

export class MemberIdentityChannel implements PartialGossipChannel {
  readonly name = 'cards';
  /** The sender for this gossip channel. It is null until the channel has been registered. */
  sender: TopologyGossipSender | null = null;
  readonly #members: NetworkMembership;
  readonly #state: GossipData = {
    encode: () => this.#encode(),
    // Send nothing to neighbours that support the compact encoding. They run version 3, and receive
    // member identities through members-exchange.ts instead.
    encodeShort: () => [],
    merge: () => this.#state,
  };

  /** The value of the `NetworkMembership.keyChanges` counter when the identities were last sent. */
  #sentKeyChanges = -1;

  constructor(members: NetworkMembership) {
    this.#members = members;
  }

  /**
   * Sends all identities to the given legacy peers if any key has changed. Call it after every
   * membership change.
   */
  tell(legacyPeers: Iterable<PeerName>): void {
    if (this.#sentKeyChanges === this.#members.keyChanges) return;
    this.#sentKeyChanges = this.#members.keyChanges;
    for (const legacyPeer of legacyPeers) this.sender?.neighbour(legacyPeer, this.#state);
  }

  /**
   * Adds the received member identities to the local membership state. This always returns null,
   * because new identities are forwarded to Weave Net 2 neighbours when the membership change is
   * handled.
   * @throws {DecodeError} If the payload is malformed.
   */
  onGossip(payload: Uint8Array): null {
    const message = decodeMembershipMessage(payload);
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
    for (let offset = 0; offset < cards.length; offset += MAX_MEMBERS_PER_MESSAGE) {
      const hosts = cards.slice(offset, offset + MAX_MEMBERS_PER_MESSAGE);
      yield encodeMembershipMessage({ kind: 'tell', hasMore: false, roster: null, hosts });
    }
  }
}
