/**
 * Tests whether other hosts are alive: all hosts on demand, and the watched hosts periodically.
 * Idle links are probed rarely, so a host that loses power would otherwise look healthy for up to
 * a minute.
 *
 * A neighbour is pinged over the data path, and a relayed host through gossip. If a host stays
 * silent, all routers are asked to test their links to it. Testing only the local link is not
 * enough, because the host would then appear to be reachable through the idle links of the others.
 *
 * The probes also measure the RTT, which is otherwise unknown for a host without a session.
 * Source: spec/protocol.md 6.3.
 */

import type { SleeveTransport } from '../../fastdp/io/sleeve-transport.ts';
import type { LivenessReply } from '../../lib/api/probe-endpoints.ts';
import { ByteReader, ByteWriter } from '../../lib/core/bytes.ts';
import type { Clock } from '../../lib/core/clock.ts';
import { OwnedFact } from '../../lib/core/facts.ts';
import { singleFlight, waitAtMost } from '../../lib/core/io/waiting.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import type { GossipData, GossipSender } from '../../mesh/gossip/gossip-channel.ts';
import type { Mesh } from '../../mesh/mesh.ts';

const ECHO_REQUEST = 0;
const ECHO_REPLY = 1;
const TIMESTAMP_BYTES = 6;
const ROUND_MS = 250;
const MAX_ROUNDS = 18;
/** The number of unanswered probes after which the links to a host are tested. */
const ROUNDS_BEFORE_SUSPICION = 2;
/**
 * The number of rounds in which a host without a route may still get one, because its link falls
 * back to TCP, or because another host becomes its relay.
 */
const REROUTING_ROUNDS = 2;
/** Maximum number of hosts in one broadcast. Any others follow once these are unreachable. */
const MAX_SUSPECTS = 64;
/** Limits the echo replies and link tests that other hosts can cause. */
const REQUEST_RATE = { capacity: 256, refillMs: 10 } as const;
/** How long a host is probed after the last call to `watch`. */
const WATCH_MS = 60_000;
/**
 * The interval between probes of a watched host, per host in the network. It keeps a host within
 * half of REQUEST_RATE even if all others watch it.
 */
const WATCH_INTERVAL_PER_HOST_MS = 2 * REQUEST_RATE.refillMs;

interface RunningCheck {
  /** The hosts that have not replied yet. */
  readonly silentPeers: Set<PeerName>;
  readonly roundTripsMs: Record<string, number>;
  readonly onAllReplied: () => void;
}

export class PeerLivenessChecker {
  readonly #mesh: Mesh;
  readonly #sleeve: SleeveTransport;
  readonly #clock: Clock;
  readonly #sender: GossipSender;
  readonly #requestRateLimit: TokenBucket;
  /** The checks in progress: at most one of all hosts, and one of the watched hosts. */
  readonly #runningChecks = new Set<RunningCheck>();
  /** The time until which each host is watched. The size is limited by the number of hosts. */
  readonly #watchedUntilMs = new Map<PeerName, number>();
  readonly #isWatching = new OwnedFact(false);
  #nextWatchCheckAtMs = 0;
  /** Resolves once every host has replied or lost its route, or after a few seconds. */
  readonly check = singleFlight(() => this.#check(this.#mesh.listPeers().map(({ name }) => name)));

  /** Registers the gossip channel, so the mesh must not have started yet. */
  constructor(mesh: Mesh, sleeve: SleeveTransport, clock: Clock) {
    this.#mesh = mesh;
    this.#sleeve = sleeve;
    this.#clock = clock;
    this.#requestRateLimit = new TokenBucket(REQUEST_RATE, clock.nowMs());
    this.#sender = mesh.registerChannel({
      name: 'liveness',
      onGossipUnicast: (payload, source, nowMs) => {
        const timestamp = payload.subarray(1, 1 + TIMESTAMP_BYTES);
        if (payload[0] === ECHO_REPLY) {
          const roundTripMs =
            timestamp.length < TIMESTAMP_BYTES
              ? null
              : nowMs - new ByteReader(timestamp).u48be() / 1000;
          for (const check of this.#runningChecks) markReplied(check, source, roundTripMs);
        } else if (payload[0] === ECHO_REQUEST && this.#requestRateLimit.tryTake(nowMs))
          this.#sender.unicast(source, Uint8Array.of(ECHO_REPLY, ...timestamp));
      },
      onGossipBroadcast: (payload, _source, nowMs) => {
        const suspects = decodeSuspects(payload);
        for (const peer of suspects) {
          if (this.#requestRateLimit.tryTake(nowMs)) mesh.probeLink(peer, nowMs);
        }
        return toGossip(suspects);
      },
    });
  }

  /** Probes a host for the next minute, so that it loses its route within seconds if it dies. */
  watch(peer: PeerName): void {
    this.#watchedUntilMs.set(peer, this.#clock.nowMs() + WATCH_MS);
    this.#isWatching.value = true;
  }

  get isWatching(): boolean {
    return this.#isWatching.value;
  }

  /** Probes the watched hosts. Call this every second while `isWatching`. */
  async checkWatched(): Promise<void> {
    const nowMs = this.#clock.nowMs();
    for (const [peer, untilMs] of this.#watchedUntilMs) {
      if (nowMs >= untilMs) this.#watchedUntilMs.delete(peer);
    }
    this.#isWatching.value = this.#watchedUntilMs.size > 0;
    if (!this.isWatching || nowMs < this.#nextWatchCheckAtMs) return;
    const { nextHops } = this.#mesh;
    this.#nextWatchCheckAtMs = nowMs + nextHops.size * WATCH_INTERVAL_PER_HOST_MS;
    await this.#check([...this.#watchedUntilMs.keys()].filter((peer) => nextHops.has(peer)));
  }

  async #check(peers: readonly PeerName[]): Promise<LivenessReply> {
    const mesh = this.#mesh;
    // Weave Net 2 does not answer echo requests, so it can be probed only as a neighbour.
    const canProbe = (peer: PeerName): boolean =>
      peer !== mesh.topology.self.name &&
      (mesh.nextHops.get(peer) === peer || mesh.records.publishesRecords(peer));
    const silentPeers = new Set(peers.filter(canProbe));
    const { promise: allReplied, resolve: onAllReplied } = Promise.withResolvers<void>();
    const check = { silentPeers, roundTripsMs: {}, onAllReplied };
    this.#runningChecks.add(check);
    const listPending = (): PeerName[] =>
      [...silentPeers].filter((peer) => mesh.nextHops.has(peer));
    let roundsWithoutRoute = 0;
    for (let round = 0; round < MAX_ROUNDS && silentPeers.size > 0; round++) {
      const pending = listPending();
      roundsWithoutRoute = pending.length > 0 ? 0 : roundsWithoutRoute + 1;
      if (roundsWithoutRoute > REROUTING_ROUNDS) break;
      for (const peer of pending) this.#probe(peer, check);
      if (round >= ROUNDS_BEFORE_SUSPICION && pending.length > 0) {
        const suspects = pending.slice(0, MAX_SUSPECTS);
        for (const peer of suspects) mesh.probeLink(peer, this.#clock.nowMs());
        this.#sender.broadcast(toGossip(suspects));
      }
      await waitAtMost(allReplied, ROUND_MS);
    }
    this.#runningChecks.delete(check);
    const silent = listPending()
      .filter(canProbe)
      .map((peer) => mesh.findPeer(peer)?.nickname || formatPeerName(peer));
    return { silent, roundTripsMs: check.roundTripsMs };
  }

  #probe(peer: PeerName, check: RunningCheck): void {
    if (!this.#mesh.sendsDirectlyTo(peer)) {
      const nowUs = Math.floor(1000 * this.#clock.nowMs());
      this.#sender.unicast(peer, new ByteWriter().u8(ECHO_REQUEST).u48be(nowUs).finish());
      return;
    }
    this.#sleeve.ping(peer, 0).then(
      (result) => {
        if (typeof result === 'number') markReplied(check, peer, result);
      },
      // The readiness probe reports a data plane that has stopped.
      () => {},
    );
  }
}

function markReplied(
  { silentPeers, roundTripsMs, onAllReplied }: RunningCheck,
  peer: PeerName,
  roundTripMs: number | null,
): void {
  if (roundTripMs !== null) roundTripsMs[formatPeerName(peer)] = roundTripMs;
  if (silentPeers.delete(peer) && silentPeers.size === 0) onAllReplied();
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
