/**
 * Tests on demand whether the other hosts are alive. Idle links are probed rarely, so a host that
 * loses power would otherwise look healthy for up to a minute.
 *
 * A neighbour is pinged over the data path, and a relayed host through gossip. If a host stays
 * silent, all routers are asked to test their links to it. Testing only the local link is not
 * enough, because the host would then appear to be reachable through the idle links of the others.
 * Source: docs/protocol.md 6.3.
 */
import { setTimeout as delay } from 'node:timers/promises';
import type { LivenessReply } from '../../api/peer-liveness-endpoint.js';
import { ByteReader, ByteWriter } from '../../core/bytes.js';
import type { Clock } from '../../core/clock.js';
import { singleFlight } from '../../core/io/single-flight.js';
import { waitAtMost } from '../../core/io/wait-at-most.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import { TokenBucket } from '../../core/token-bucket.js';
import type { SleeveTransport } from '../../fastdp/io/sleeve-transport.js';
import type { GossipData, GossipSender } from '../../mesh/gossip-channel.js';
import type { Mesh } from '../../mesh/mesh.js';

const ECHO_REQUEST = 0;
const ECHO_REPLY = 1;
const ROUND_MS = 250;
const MAX_ROUNDS = 16;
/** The number of unanswered probes after which the links to a host are tested. */
const ROUNDS_BEFORE_SUSPICION = 2;
/** How long a link that has just lost its UDP path may need to fall back to TCP. */
const FALLBACK_MS = 500;
/** Maximum number of hosts in one broadcast. Any others follow once these are unreachable. */
const MAX_SUSPECTS = 64;
/** Limits the echo replies and link tests that other hosts can cause. */
const REQUEST_RATE = { capacity: 256, refillMs: 10 } as const;

export interface PeerLivenessCheckerDeps {
  readonly mesh: Pick<Mesh, 'registerChannel' | 'routes' | 'topology' | 'records' | 'probeLink'>;
  readonly sleeve: Pick<SleeveTransport, 'ping'>;
  readonly clock: Clock;
}

export class PeerLivenessChecker {
  readonly #deps: PeerLivenessCheckerDeps;
  readonly #sender: GossipSender;
  readonly #requestRateLimit: TokenBucket;
  /** The hosts that have not replied during the current check. */
  #silentPeers = new Set<PeerName>();
  #onAllReplied = (): void => {};
  /** Resolves once every host has replied or lost its route, or after a few seconds. */
  readonly check = singleFlight(() => this.#check());

  /** Registers the gossip channel, so the mesh must not have started yet. */
  constructor(deps: PeerLivenessCheckerDeps) {
    this.#deps = deps;
    this.#requestRateLimit = new TokenBucket(REQUEST_RATE, deps.clock.nowMs());
    this.#sender = deps.mesh.registerChannel({
      name: 'liveness',
      onGossipUnicast: ([kind], source, nowMs) => {
        if (kind === ECHO_REPLY) this.#handleReply(source);
        else if (kind === ECHO_REQUEST && this.#requestRateLimit.tryTake(nowMs))
          this.#sender.unicast(source, Uint8Array.of(ECHO_REPLY));
      },
      onGossipBroadcast: (payload, _source, nowMs) => {
        const suspects = decodeSuspects(payload);
        for (const peer of suspects) {
          if (this.#requestRateLimit.tryTake(nowMs)) deps.mesh.probeLink(peer, nowMs);
        }
        return toGossip(suspects);
      },
    });
  }

  async #check(): Promise<LivenessReply> {
    const { mesh, clock } = this.#deps;
    // Weave Net 2 does not answer echo requests, so it can be probed only as a neighbour.
    const canProbe = (peer: PeerName): boolean =>
      peer !== mesh.topology.self.name &&
      (mesh.routes.unicast.get(peer) === peer || mesh.records.publishesRecords(peer));
    this.#silentPeers = new Set([...mesh.routes.unicast.keys()].filter(canProbe));
    const allReplied = new Promise<void>((resolve) => {
      this.#onAllReplied = resolve;
    });
    const listPending = (): PeerName[] =>
      [...this.#silentPeers].filter((peer) => mesh.routes.unicast.has(peer));
    for (let round = 0; round < MAX_ROUNDS && listPending().length > 0; round++) {
      const pending = listPending();
      for (const peer of pending) this.#probe(peer);
      if (round >= ROUNDS_BEFORE_SUSPICION) {
        const suspects = pending.slice(0, MAX_SUSPECTS);
        for (const peer of suspects) mesh.probeLink(peer, clock.nowMs());
        this.#sender.broadcast(toGossip(suspects));
      }
      await waitAtMost(allReplied, ROUND_MS);
    }
    const silent = listPending()
      .filter(canProbe)
      .map((peer) => mesh.topology.peers.get(peer)?.nickname || formatPeerName(peer));
    if (this.#silentPeers.size > 0) await delay(FALLBACK_MS);
    return { silent };
  }

  #probe(peer: PeerName): void {
    const { mesh, sleeve } = this.#deps;
    if (mesh.routes.unicast.get(peer) !== peer) {
      this.#sender.unicast(peer, Uint8Array.of(ECHO_REQUEST));
      return;
    }
    const silent = this.#silentPeers;
    sleeve.ping(peer, 0).then(
      (result) => {
        if (typeof result === 'number' && silent === this.#silentPeers) this.#handleReply(peer);
      },
      // The readiness probe reports a data plane that has stopped.
      () => {},
    );
  }

  #handleReply(peer: PeerName): void {
    if (this.#silentPeers.delete(peer) && this.#silentPeers.size === 0) this.#onAllReplied();
  }
}

/** @throws {DecodeError} If the payload ends in the middle of a peer name. */
function decodeSuspects(payload: Uint8Array): PeerName[] {
  const reader = new ByteReader(payload);
  const suspects: PeerName[] = [];
  while (reader.remainingBytes > 0 && suspects.length < MAX_SUSPECTS) {
    suspects.push(reader.u48be() as PeerName);
  }
  return suspects;
}

/** Wraps a list of suspects for broadcasting. A newer list replaces one that is still queued. */
function toGossip(suspects: readonly PeerName[]): GossipData {
  const payload = suspects.reduce((writer, peer) => writer.u48be(peer), new ByteWriter()).finish();
  return { encode: () => [payload], merge: (newer) => newer };
}
