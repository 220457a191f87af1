/** Connects the survey to the mesh, and answers the questions of other hosts. */
import { createHash } from 'node:crypto';
import { EventEmitter, on } from 'node:events';
import { readFileSync } from 'node:fs';
import { DEFAULT_TAP_NAME, VXLAN_DEVICE_NAME } from '../../host/index.ts';
import type { ByteCounts, HostClaims, SurveyReply } from '../../lib/api/host-survey.ts';
import type { RouterStatusReport } from '../../lib/api/status-report.ts';
import { errorFields } from '../../lib/core/errors.ts';
import { waitAtMost } from '../../lib/core/io/waiting.ts';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import { describeOwnHost } from '../../lib/health/describe-own-host.ts';
import type { GossipSender } from '../../mesh/gossip/gossip-channel.ts';
import type { FeatureContext } from '../../workloads/context.ts';
import { ANSWER_TIMEOUT_MS, HostSurvey } from './host-survey.ts';
import { decodeSurveyMessage, encodeSurveyMessage, type SurveyMessage } from './survey-message.ts';

/** The questions that this host answers, from all hosts together. */
const ANSWER_RATE = { capacity: 256, refillMs: 10 } as const;
/** An answer is reused for this many times as long as it took to build, which limits its cost. */
const REUSE = { factor: 20, maxMs: 2_000 } as const;
/** The time between the delivery checks of an open page, and for which their result counts. */
const DELIVERY = { intervalMs: 10_000, validMs: 120_000 } as const;

type SurveyContext = FeatureContext & {
  readonly version: string;
  readonly routerInfo: { versionOf(peer: PeerName): string | null };
  readonly delivery: {
    check(): Promise<unknown>;
    isChecked(peer: PeerName, sinceMs: number): boolean;
  };
};

interface Reporter {
  report(): Promise<RouterStatusReport>;
}

interface OwnAnswer {
  readonly claims: HostClaims;
  readonly digest: string;
}

export class SurveyService {
  /** Questions get no answer until this is set. */
  reporter: Reporter | null = null;
  readonly #context: SurveyContext;
  readonly #survey: HostSurvey;
  readonly #sender: GossipSender;
  readonly #answerLimit = new TokenBucket(ANSWER_RATE, 0);
  readonly #answers = new EventEmitter().setMaxListeners(0);
  #own: { readonly answer: Promise<OwnAnswer>; untilMs: number } | null = null;
  #nextDeliveryCheckMs = 0;

  /** Registers the gossip channel, so the mesh must not have started yet. */
  constructor(context: SurveyContext) {
    const { mesh, localPeer, routerInfo, delivery, version } = context;
    const { clock } = context.env;
    this.#context = context;
    this.#survey = new HostSurvey({
      listHosts: () => [...new Set([localPeer, ...mesh.nextHops.keys()])],
      canAnswer: (peer) => {
        if (routerInfo.versionOf(peer) === version) return 'yes';
        return mesh.records.publishesRecords(peer) ? 'maybe' : 'no';
      },
      isDeliveryChecked: (peer) =>
        peer === localPeer || delivery.isChecked(peer, clock.nowMs() - DELIVERY.validMs),
      ask: (peer, id, digest) => this.#send(peer, encodeSurveyMessage({ id, digest })),
    });
    this.#sender = mesh.registerChannel({
      name: 'survey',
      onGossipUnicast: (payload, peer) => this.#handle(peer, decodeSurveyMessage(payload)),
    });
    context.register({
      report: () => {
        const survey = this.#survey.report(clock.nowMs());
        return survey === null ? {} : { survey };
      },
    });
  }

  /** Starts a round, and resolves once it is complete, or after this time. */
  async run(timeoutMs = ANSWER_TIMEOUT_MS): Promise<SurveyReply> {
    const { mesh, env } = this.#context;
    this.#survey.startRound(env.clock.nowMs());
    const finished = new AbortController();
    const answers = on(this.#answers, 'answer', { signal: finished.signal });
    const collect = async (): Promise<void> => {
      for await (const _ of answers) if (!this.#survey.isWaiting(env.clock.nowMs())) return;
    };
    // The millisecond makes up for a timer that fires early.
    if (this.#survey.isWaiting(env.clock.nowMs()))
      await waitAtMost(
        collect().catch(() => {}),
        timeoutMs + 1,
      );
    finished.abort();
    const missing = new Set(
      this.#survey.report(env.clock.nowMs())?.flatMap(({ peer, claims }) => (claims ? [] : peer)),
    );
    const unanswered = [...mesh.nextHops.keys()]
      .filter((peer) => missing.has(formatPeerName(peer)))
      .map((peer) => mesh.findPeer(peer)?.nickname || formatPeerName(peer));
    return { unanswered };
  }

  /** Does the same for a view that polls, and also checks delivery now and then. */
  async refresh(timeoutMs: number): Promise<void> {
    const { delivery, env } = this.#context;
    const isDue = env.clock.nowMs() >= this.#nextDeliveryCheckMs;
    if (isDue) this.#nextDeliveryCheckMs = env.clock.nowMs() + DELIVERY.intervalMs;
    await Promise.all([this.run(timeoutMs), isDue && waitAtMost(delivery.check(), timeoutMs)]);
  }

  #send(peer: PeerName, payload: Uint8Array): void {
    if (peer === this.#context.localPeer) this.#handle(peer, decodeSurveyMessage(payload));
    else this.#sender.unicast(peer, payload);
  }

  #handle(peer: PeerName, message: SurveyMessage): void {
    const { clock, log } = this.#context.env;
    if (message.claims !== undefined) {
      this.#survey.handleAnswer(peer, message, clock.nowMs());
      this.#answers.emit('answer');
    } else if (this.reporter !== null && this.#answerLimit.tryTake(clock.nowMs())) {
      this.#answer(peer, message, this.reporter).catch((error: unknown) =>
        log.warn('failed to answer a survey', errorFields(error)),
      );
    }
  }

  async #answer(peer: PeerName, question: SurveyMessage, reporter: Reporter): Promise<void> {
    const { members, localPeer } = this.#context;
    const { claims, digest } = await this.#describe(reporter);
    const isTrusted = peer === localPeer || (members?.hasAdminCertificate(peer) ?? true);
    const shown = {
      ...claims,
      denied: isTrusted ? claims.denied : [],
      workloads: digest === question.digest ? undefined : claims.workloads,
    };
    this.#send(peer, encodeSurveyMessage({ id: question.id, digest, claims: shown }));
  }

  #describe(reporter: Reporter): Promise<OwnAnswer> {
    const { attachments, env } = this.#context;
    const startedMs = env.clock.nowMs();
    if (this.#own !== null && startedMs < this.#own.untilMs) return this.#own.answer;
    const build = async (): Promise<OwnAnswer> => {
      const [report, attached] = await Promise.all([reporter.report(), attachments.list()]);
      const counts = { atMs: Math.round(env.clock.nowMs()), traffic: readOverlayTraffic() };
      const claims = { ...counts, ...describeOwnHost(report, attached) };
      const hash = createHash('sha256').update(JSON.stringify(claims.workloads));
      return { claims, digest: hash.digest('hex').slice(0, 16) };
    };
    const own = {
      untilMs: Infinity,
      answer: build().finally(() => {
        const nowMs = env.clock.nowMs();
        own.untilMs = nowMs + Math.min(REUSE.factor * (nowMs - startedMs), REUSE.maxMs);
      }),
    };
    this.#own = own;
    return own.answer;
  }
}

/** Counts at the bridge's ports to other hosts, which relayed frames never pass. */
function readOverlayTraffic(): ByteCounts {
  const counts = { bytesSent: 0, bytesReceived: 0 };
  for (const line of readFileSync('/proc/thread-self/net/dev', 'utf8').split('\n')) {
    const [name = '', ...columns] = line.trim().split(/[:\s]+/);
    if (name !== DEFAULT_TAP_NAME && name !== VXLAN_DEVICE_NAME) continue;
    counts.bytesReceived += Number(columns[0]);
    counts.bytesSent += Number(columns[8]);
  }
  return counts;
}
