/** Gossip over the sessions: reads what neighbours send, and writes what is pending for them. */
import { DecodeError, errorText, ProtocolError } from '../core/errors.js';
import { formatPeerName, type PeerName } from '../core/peer-name.js';
import type { RateLimitedLog } from '../core/rate-limited-log.js';
import { excerpt } from '../core/text.js';
import {
  decodeGossip,
  encodeGossip,
  GOSSIP_TAGS,
  type GossipMessage,
  TAG,
} from './control-message.js';
import { DIGESTS_CHANNEL } from './gossip/digests.js';
import type { Gossip } from './gossip/gossip.js';
import type { AnyChannel, GossipSender } from './gossip-channel.js';
import type { MeshCounters } from './mesh-counters.js';
import { leaveForError } from './peer/leave-reasons.js';
import type { Session } from './peer/session-table.js';
import type { Sessions } from './sessions.js';
import { TOPOLOGY_CHANNEL } from './topology/topology-channel.js';

/** Every router understands these, and writes what it sends on them itself. */
const OWN_WORDS: ReadonlySet<string> = new Set([TOPOLOGY_CHANNEL, DIGESTS_CHANNEL]);

export interface SessionGossipModules {
  readonly self: PeerName;
  readonly gossip: Gossip;
  readonly sessions: Sessions;
  readonly counters: MeshCounters;
  readonly log: RateLimitedLog;
  /** There are messages to send. */
  readonly onPending: () => void;
}

export class SessionGossip {
  readonly #modules: SessionGossipModules;

  constructor(modules: SessionGossipModules) {
    this.#modules = modules;
  }

  /** For a component that sends at any time, not only during inputs of the mesh. */
  register(channel: AnyChannel): GossipSender {
    const { gossip, onPending } = this.#modules;
    const sender = gossip.register(channel);
    return {
      unicast: (destination, payload) => {
        const sent = sender.unicast(destination, payload);
        onPending();
        return sent;
      },
      broadcast: (data) => {
        sender.broadcast(data);
        onPending();
      },
      neighbours: (data) => {
        sender.neighbours(data);
        onPending();
      },
    };
  }

  handleMessage(session: Session, tag: number, payload: Uint8Array, nowMs: number): void {
    const { connId } = session;
    try {
      const message = decodeGossip(tag, payload);
      // Gossip is always the neighbour's own, whatever it says.
      const source = (message.kind === 'gossip' && session.introduction?.name) || message.source;
      this.#modules.gossip.handleMessage(connId, { ...message, source }, nowMs);
    } catch (error) {
      this.handleInvalid(connId, null, error, nowMs);
    }
  }

  /**
   * @param message null: it can't even be decoded
   * @throws {unknown} the error, if it is a fault of ours
   */
  handleInvalid(
    connId: number,
    message: GossipMessage | null,
    error: unknown,
    nowMs: number,
  ): void {
    if (!(error instanceof DecodeError || error instanceof ProtocolError)) throw error;
    const { sessions, counters, log } = this.#modules;
    const session = sessions.table.get(connId);
    if (session === undefined) return;
    counters.add('gossip-failed');
    if (message === null || (message.kind === 'gossip' && OWN_WORDS.has(message.channel))) {
      sessions.close(session, leaveForError(error), nowMs);
      return;
    }
    // Routers relay channels that they don't understand, and a source can be forged. If this ended
    // the session, any host could cut us off from our neighbours.
    const neighbour = session.introduction?.name;
    const from = neighbour === undefined ? '' : formatPeerName(neighbour);
    const fields = { from, channel: excerpt(message.channel), error: errorText(error) };
    const text = 'dropped invalid gossip from a neighbour, which may only have relayed it';
    log.warn(text, text, fields, nowMs);
  }

  /** To all neighbours, whose sessions end: nothing that is pending would be sent after this. */
  sendAtOnce(channel: string, payload: Uint8Array, nowMs: number): void {
    const { sessions, self: source } = this.#modules;
    const message = encodeGossip({ channel, source, payload });
    for (const session of [...sessions.table.admitted()]) {
      sessions.send(session, TAG.gossip, message, nowMs);
    }
  }

  /** Sends one pending message. @returns false if there is none, or all sockets block. */
  sendNext(nowMs: number): boolean {
    const { gossip, sessions } = this.#modules;
    for (const connId of gossip.pendingConnections()) {
      const session = sessions.table.get(connId);
      if (session === undefined || session.blocked) continue;
      const message = gossip.next(connId);
      if (message === null) continue;
      sessions.send(session, GOSSIP_TAGS[message.kind], encodeGossip(message), nowMs);
      return true;
    }
    gossip.shedExcess();
    return false;
  }
}
