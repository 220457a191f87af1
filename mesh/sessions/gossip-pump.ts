/** Connects the gossip layer to sessions: decodes received gossip and sends queued gossip. */
import { DecodeError, errorText, ProtocolError } from '../../lib/core/errors.ts';
import type { RateLimitedLog } from '../../lib/core/log.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import { toSafeWord } from '../../lib/core/untrusted-text.ts';
import {
  CONTROL_TAG,
  decodeGossip,
  encodeGossip,
  GOSSIP_TAGS,
  type GossipMessage,
} from '../gossip/control-message.ts';
import { DIGEST_CHANNEL_NAME } from '../gossip/digest-sync.ts';
import type { Gossip } from '../gossip/gossip.ts';
import type { GossipSender, PartialGossipChannel } from '../gossip/gossip-channel.ts';
import { closeReasonFromError } from '../peer/close-reasons.ts';
import type { Session } from '../peer/session-table.ts';
import { TOPOLOGY_CHANNEL } from '../topology/topology-channel.ts';
import type { MeshCounters } from './mesh-counters.ts';
import type { SessionLifecycle } from './session-lifecycle.ts';

/**
 * The gossip channels on which an invalid message closes the session. Routers validate every
 * message on these channels before relaying it, so an invalid message must be the fault of the
 * neighbour that sent it.
 */
const UNRELAYED_CHANNELS: ReadonlySet<string> = new Set([TOPOLOGY_CHANNEL, DIGEST_CHANNEL_NAME]);

export interface GossipPumpDeps {
  readonly localPeer: PeerName;
  readonly gossip: Gossip;
  readonly sessions: SessionLifecycle;
  readonly counters: MeshCounters;
  readonly log: RateLimitedLog;
  /** Called when there are messages to send. */
  readonly onMessagesPending: () => void;
}

export class GossipPump {
  readonly #deps: GossipPumpDeps;

  constructor(deps: GossipPumpDeps) {
    this.#deps = deps;
  }

  /**
   * Registers a gossip channel for a component that may send at any time, and not only while the
   * mesh is handling an event. The returned sender calls `onMessagesPending` after each message, so that
   * the message is sent promptly.
   */
  register(channel: PartialGossipChannel): GossipSender {
    const { gossip, onMessagesPending } = this.#deps;
    const sender = gossip.register(channel);
    return {
      unicast: (destination, payload) => {
        const sent = sender.unicast(destination, payload);
        onMessagesPending();
        return sent;
      },
      broadcast: (data) => {
        sender.broadcast(data);
        onMessagesPending();
      },
      sendToRandomNeighbours: (data) => {
        sender.sendToRandomNeighbours(data);
        onMessagesPending();
      },
    };
  }

  handleMessage(session: Session, tag: number, payload: Uint8Array, nowMs: number): void {
    const { connId } = session;
    try {
      const message = decodeGossip(tag, payload);
      // Ignore the source field of a plain gossip message, which could be forged. Unlike broadcasts
      // and unicasts, such messages always originate at the neighbour that sent them.
      const source = (message.kind === 'gossip' && session.introduction?.name) || message.source;
      this.#deps.gossip.handleMessage(connId, { ...message, source }, nowMs);
    } catch (error) {
      this.handleInvalidMessage(connId, null, error, nowMs);
    }
  }

  /**
   * Handles an invalid gossip message by dropping it or closing the session.
   * @param message The message, or null if its envelope could not be decoded.
   * @throws {unknown} The given error, if it is an internal error rather than bad input.
   */
  handleInvalidMessage(
    connId: number,
    message: GossipMessage | null,
    error: unknown,
    nowMs: number,
  ): void {
    if (!(error instanceof DecodeError || error instanceof ProtocolError)) throw error;
    const { sessions, counters, log } = this.#deps;
    const session = sessions.table.get(connId);
    if (session === undefined) return;
    counters.add('gossip-failed');
    if (
      message === null ||
      (message.kind === 'gossip' && UNRELAYED_CHANNELS.has(message.channel))
    ) {
      sessions.close(session, closeReasonFromError(error), nowMs);
      return;
    }
    // Keep the session open. Routers relay messages that they cannot validate, so closing the
    // session would let any host disconnect this router from its neighbours.
    const neighbour = session.introduction?.name;
    const from = neighbour === undefined ? '' : formatPeerName(neighbour);
    const fields = {
      from,
      channel: toSafeWord(message.channel),
      error: errorText(error),
    };
    const text =
      'dropped an invalid gossip message received from a neighbour (it may have originated on another peer)';
    log.warn(text, text, fields, nowMs);
  }

  /**
   * Sends a message to all neighbours immediately, bypassing the queues. This is used during
   * shutdown.
   */
  sendImmediately(channel: string, payload: Uint8Array, nowMs: number): void {
    const { sessions, localPeer: source } = this.#deps;
    const message = encodeGossip({ channel, source, payload });
    for (const session of [...sessions.table.admitted()]) {
      sessions.send(session, CONTROL_TAG.gossip, message, nowMs);
    }
  }

  /** Sends one queued message. Returns false if nothing is queued for a writable socket. */
  sendNext(nowMs: number): boolean {
    const { gossip, sessions } = this.#deps;
    for (const connId of gossip.pendingConnections()) {
      const session = sessions.table.get(connId);
      if (session === undefined || session.isWriteBlocked) continue;
      const message = gossip.takeNextMessage(connId);
      if (message === null) continue;
      sessions.send(session, GOSSIP_TAGS[message.kind], encodeGossip(message), nowMs);
      return true;
    }
    gossip.shedExcess();
    return false;
  }
}
