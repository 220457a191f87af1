/**
 * Carries questions about publications to their ends. One message asks about many publications, and
 * the asker keeps to the rate that the other host accepts, so that no question is dropped.
 *
 * The messages are not authenticated, so an answer holds no text.
 * Source: spec/protocol.md 6.5.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { LRUCache } from 'lru-cache';
import * as z from 'zod';
import { encodeUtf8 } from '../../lib/core/bytes.ts';
import { errorText } from '../../lib/core/errors.ts';
import { waitAtMost } from '../../lib/core/io/waiting.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { TokenBucket } from '../../lib/core/rate-limits.ts';
import { decodeJson } from '../../lib/core/schemas.ts';
import type { GossipSender } from '../../mesh/gossip/gossip-channel.ts';
import type { MemberContext } from './context.ts';
import { PROBE_RESULTS } from './probe-port.ts';
import { type Publication, parsePublication } from './publication.ts';
import { FINDINGS, type Verdict } from './verdict.ts';

const PUBLICATIONS_CHANNEL = 'publications';
const TIMEOUTS_MS = { server: 3_000, probe: 6_000, target: 20_000 };
/** The messages that a host answers for each asker. */
const ANSWER_RATE = { capacity: 100, refillMs: 200 };
/** The smaller burst leaves room for messages that the network delays. */
const ASK_RATE = { ...ANSWER_RATE, capacity: 80 };
/** Maximum number of publications in a message, and of hosts whose rates are remembered. */
const MAX_BATCH = 100;
const MAX_HOSTS = 256;

const familyState = z.object({
  arrived: z.number(),
  forwarded: z.number(),
  probe: z.enum(PROBE_RESULTS).optional(),
});
const serverState = familyState.extend({
  isApplied: z.boolean().nullable(),
  /** One of the ports that the server itself uses. It is checked only if nothing is applied. */
  usedPort: z.int().nullable(),
  /** Whether the server's conntrack table is full. */
  isFull: z.boolean().optional(),
  /** Absent unless both the publication and the server have IPv6. */
  ipv6: familyState.extend({ isForwarding: z.boolean() }).optional(),
});
export type ServerState = z.infer<typeof serverState>;

/** A verdict is its IPv4 finding, followed by its IPv6 finding unless that is `absent`. */
const verdictText = z
  .string()
  .transform((text): unknown => text.split(' '))
  .pipe(z.tuple([z.enum(FINDINGS), z.enum(FINDINGS).optional()]))
  .transform(([ipv4, ipv6]): Verdict => ({ 4: ipv4, 6: ipv6 ?? 'absent' }));
const formatVerdict = (verdict: Verdict): string =>
  verdict[6] === 'absent' ? verdict[4] : `${verdict[4]} ${verdict[6]}`;

const questionSchema = z.object({
  id: z.int(),
  question: z.enum(['server', 'target']),
  publication: z.string(),
  more: z.array(z.string()).max(MAX_BATCH).optional(),
  probe: z.boolean().optional(),
});
const messageSchema = z.union([
  questionSchema,
  z.object({ id: z.int(), answer: z.unknown(), more: z.array(z.unknown()).optional() }),
]);

/** @throws {DecodeError} If the payload is neither a question nor an answer. */
export const decodePublicationMessage = (payload: Uint8Array): z.infer<typeof messageSchema> =>
  decodeJson(messageSchema, payload, 'publication-message');

/** `probe` is a question to the server, which first sends the inside probes. */
type Question = keyof typeof TIMEOUTS_MS;
const endOf = (question: Question) => (question === 'target' ? 'target' : 'server');

/** Answers for the publications of which this host is that end, in their order. */
export interface Responder {
  asServer(publications: readonly Publication[], shouldProbe: boolean): Promise<ServerState[]>;
  asTarget(publications: readonly Publication[]): Promise<Verdict[]>;
}

export class PublicationChannel {
  readonly #context: MemberContext;
  readonly #responder: Responder;
  readonly #sender: GossipSender;
  readonly #answerLimits = new LRUCache<PeerName, TokenBucket>({ max: MAX_HOSTS });
  readonly #askLimits = new LRUCache<PeerName, TokenBucket>({ max: MAX_HOSTS });
  /** The open questions, by host and ID. Each is removed when it is answered or times out. */
  readonly #waiting = new Map<string, (answers: unknown[]) => void>();
  #lastId = 0;

  /** Registers the gossip channel, so the mesh must not have started yet. */
  constructor(context: MemberContext, responder: Responder) {
    this.#context = context;
    this.#responder = responder;
    this.#sender = context.mesh.registerChannel({
      name: PUBLICATIONS_CHANNEL,
      onGossipUnicast: (payload, source, nowMs) => {
        const message = decodePublicationMessage(payload);
        if (!('question' in message)) {
          this.#waiting.get(`${source} ${message.id}`)?.([message.answer, ...(message.more ?? [])]);
        } else if (bucketOf(this.#answerLimits, source, ANSWER_RATE).tryTake(nowMs)) {
          void this.#reply(source, message);
        }
      },
    });
  }

  /** Returns the state of each publication on its server, or null if the server does not answer. */
  async askServers(publications: readonly Publication[], shouldProbe = false) {
    const answers = await this.#ask(shouldProbe ? 'probe' : 'server', publications);
    return answers.map((answer) => serverState.safeParse(answer).data ?? null);
  }

  /** Has each publication tested now. A result is null if its target does not answer. */
  async askTargets(publications: readonly Publication[]): Promise<(Verdict | null)[]> {
    const answers = await this.#ask('target', publications);
    return answers.map((answer) => verdictText.safeParse(answer).data ?? null);
  }

  async #ask(question: Question, publications: readonly Publication[]): Promise<unknown[]> {
    const byHost = Map.groupBy(publications, (each) => each[endOf(question)].host);
    const answers = new Map<Publication, unknown>();
    const askHost = async ([host, open]: [PeerName, Publication[]]): Promise<void> => {
      // A host may answer only the first publications of a message.
      for (let count = 1; count > 0 && open.length > 0;) {
        const batch = await this.#exchange(host, question, open.slice(0, MAX_BATCH));
        for (const [at, each] of open.splice(0, batch.length).entries())
          answers.set(each, batch[at]);
        count = batch.length;
      }
    };
    await Promise.all([...byHost].map(askHost));
    return publications.map((each) => answers.get(each));
  }

  async #exchange(host: PeerName, question: Question, batch: Publication[]): Promise<unknown[]> {
    const { localPeer, mesh, env } = this.#context;
    if (host === localPeer) return await this.#answer(question, batch);
    if (!mesh.canReach(host)) return [];
    const limit = bucketOf(this.#askLimits, host, ASK_RATE);
    while (!limit.tryTake(env.clock.nowMs())) await delay(ASK_RATE.refillMs);
    const id = ++this.#lastId;
    const [publication = '', ...more] = batch.map(({ text }) => text);
    const answered = new Promise<unknown[]>((resolve) =>
      this.#waiting.set(`${host} ${id}`, resolve),
    );
    const probe = question === 'probe';
    this.#send(host, { id, question: endOf(question), publication, more, probe });
    let answers: unknown[] = [];
    await waitAtMost(
      answered.then((values) => (answers = values)),
      TIMEOUTS_MS[question],
    );
    this.#waiting.delete(`${host} ${id}`);
    return answers.slice(0, batch.length);
  }

  async #reply(to: PeerName, request: z.infer<typeof questionSchema>): Promise<void> {
    const { authority, localPeer, env } = this.#context;
    const asked = [request.publication, ...(request.more ?? [])].map((text) =>
      parsePublication(text, authority.members),
    );
    const own = asked.flatMap((each) => (each?.[request.question].host === localPeer ? each : []));
    const question = request.question === 'server' && request.probe ? 'probe' : request.question;
    try {
      const answers = await this.#answer(question, own);
      const [answer, ...more] = asked.map((each) => (each && answers[own.indexOf(each)]) ?? null);
      this.#send(to, { id: request.id, answer, more });
    } catch (error) {
      env.log.warn('failed to check a publication', { error: errorText(error) });
    }
  }

  async #answer(question: Question, publications: readonly Publication[]): Promise<unknown[]> {
    if (question !== 'target') return this.#responder.asServer(publications, question === 'probe');
    return (await this.#responder.asTarget(publications)).map(formatVerdict);
  }

  #send(to: PeerName, message: z.infer<typeof messageSchema>): void {
    this.#sender.unicast(to, encodeUtf8(JSON.stringify(message)));
  }
}

function bucketOf(
  buckets: LRUCache<PeerName, TokenBucket>,
  host: PeerName,
  rate: typeof ANSWER_RATE,
): TokenBucket {
  const bucket = buckets.get(host) ?? new TokenBucket(rate, 0);
  buckets.set(host, bucket);
  return bucket;
}
