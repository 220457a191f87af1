/**
 * Asks the other hosts for their problems, links, traffic and workloads, and remembers the answers.
 * Only a request of a user starts a round, so an idle network sends nothing. This is a sans-IO
 * state machine. Source: spec/protocol.md 6.7.
 */
import {
  type ByteCounts,
  type CheckState,
  type HostClaims,
  MAX_SURVEYED_HOSTS,
  type SurveyedHost,
  type ThroughputRates,
} from '../../lib/api/host-survey.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import type { SurveyMessage } from './survey-message.ts';

export const ANSWER_TIMEOUT_MS = 3_000;
/** How long an answer counts, and how long the results are reported after the last round. */
const VALID_MS = 45_000;
/** The pause after a round, for each host that it has asked. */
const PAUSE_PER_HOST_MS = 20;

export interface SurveyDeps {
  /** Lists the hosts that have a route, including the local one. */
  listHosts(): readonly PeerName[];
  /** Returns `no` for Weave Net 2, and `maybe` for another version than this router's. */
  canAnswer(peer: PeerName): 'yes' | 'maybe' | 'no';
  isDeliveryChecked(peer: PeerName): boolean;
  ask(peer: PeerName, id: number, digest: string): void;
}

class HostRecord {
  askedMs = -Infinity;
  /** The ID and time of the first question that has had no answer. */
  open: { readonly id: number; readonly atMs: number } | null = null;
  answeredMs = -Infinity;
  digest = '';
  latest: HostClaims | null = null;
  previous: HostClaims | null = null;
}

export class HostSurvey {
  readonly #deps: SurveyDeps;
  /** Each round drops the hosts that have had no route for VALID_MS. */
  readonly #hosts = new Map<PeerName, HostRecord>();
  #lastId = 0;
  #lastRoundMs = -Infinity;
  #nextRoundMs = -Infinity;

  constructor(deps: SurveyDeps) {
    this.#deps = deps;
  }

  /** Asks the hosts that were asked least recently, unless a round has just begun. */
  startRound(nowMs: number): void {
    if (nowMs < this.#nextRoundMs) return;
    const { listHosts, canAnswer, ask } = this.#deps;
    const reachable = new Set(listHosts());
    for (const [peer, { askedMs }] of this.#hosts)
      if (!reachable.has(peer) && nowMs - askedMs > VALID_MS) this.#hosts.delete(peer);
    const due = [...reachable]
      .filter((peer) => canAnswer(peer) !== 'no')
      .map((peer) => [peer, this.#hosts.getOrInsertComputed(peer, () => new HostRecord())] as const)
      .sort(([, a], [, b]) => a.askedMs - b.askedMs || 0)
      .slice(0, MAX_SURVEYED_HOSTS);
    this.#lastId += 1;
    [this.#lastRoundMs, this.#nextRoundMs] = [nowMs, nowMs + PAUSE_PER_HOST_MS * due.length];
    for (const [peer, host] of due) {
      // A question from an earlier look says nothing about the host's state now.
      if (nowMs - host.askedMs > VALID_MS) host.open = null;
      host.askedMs = nowMs;
      host.open ??= { id: this.#lastId, atMs: nowMs };
      ask(peer, this.#lastId, host.digest);
    }
  }

  handleAnswer(peer: PeerName, { id, digest, claims }: SurveyMessage, nowMs: number): void {
    const host = this.#hosts.get(peer);
    if (claims === undefined || !host?.open || id < host.open.id) return;
    const workloads = claims.workloads ?? host.latest?.workloads ?? [];
    // A host may repeat a cached answer, from which no rate follows.
    if (claims.atMs !== host.latest?.atMs) host.previous = host.latest;
    Object.assign(host, {
      open: null,
      answeredMs: nowMs,
      digest,
      latest: { ...claims, workloads },
    });
  }

  /** Returns whether a host that may still answer has an open question. */
  isWaiting(nowMs: number): boolean {
    return this.#deps.listHosts().some((peer) => {
      const host = this.#hosts.get(peer);
      if (!host?.open) return false;
      return nowMs - (this.#mustAnswer(peer) ? host.askedMs : host.open.atMs) < ANSWER_TIMEOUT_MS;
    });
  }

  /** Returns the results, or null unless a user has looked recently. */
  report(nowMs: number): SurveyedHost[] | null {
    if (nowMs - this.#lastRoundMs > VALID_MS) return null;
    const peers = new Set([...this.#deps.listHosts(), ...this.#hosts.keys()]);
    return [...peers].map((peer) => {
      const { open, answeredMs, latest, previous } = this.#hosts.get(peer) ?? new HostRecord();
      const isOverdue = open !== null && nowMs - open.atMs >= ANSWER_TIMEOUT_MS;
      const claims = isOverdue || nowMs - answeredMs > VALID_MS ? null : latest;
      const isChecked = claims !== null && this.#deps.isDeliveryChecked(peer);
      const failure: CheckState = isOverdue && this.#mustAnswer(peer) ? 'silent' : 'unchecked';
      const check = isChecked ? 'checked' : failure;
      return { peer: formatPeerName(peer), check, claims, ...computeRates(previous, claims) };
    });
  }

  #mustAnswer(peer: PeerName): boolean {
    return this.#deps.canAnswer(peer) === 'yes' || Boolean(this.#hosts.get(peer)?.latest);
  }
}

function computeRates(before: HostClaims | null, now: HostClaims | null) {
  const elapsedMs = (now?.atMs ?? 0) - (before?.atMs ?? 0);
  // The clock starts again with the router.
  if (!before || !now || elapsedMs <= 0 || elapsedMs > VALID_MS)
    return { rates: null, linkRates: {} };
  const rate = (bytes: number): number => Math.round((8_000 * Math.max(0, bytes)) / elapsedMs);
  const ratesOf = (from: ByteCounts, to: ByteCounts): ThroughputRates => ({
    sent: rate(to.bytesSent - from.bytesSent),
    received: rate(to.bytesReceived - from.bytesReceived),
  });
  const earlier = new Map(before.links.map((link) => [link.peer, link]));
  const linkRates = now.links.map((link) => {
    const { sent, received } = ratesOf(earlier.get(link.peer) ?? link, link);
    return [link.peer, sent + received] as const;
  });
  return { rates: ratesOf(before.traffic, now.traffic), linkRates: Object.fromEntries(linkRates) };
}
