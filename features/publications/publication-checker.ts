/**
 * Finds out whether a publication works, by asking its two ends. The target connects to the server's
 * public address as a client would, and the server's counters show how far that connection came.
 *
 *   any host ── "target" ──▶ target ── "server" ──▶ server, before and after the connection
 *
 * The messages are not authenticated, so a reply holds no text, and changes nothing.
 * Source: docs/protocol.md 6.5.
 */
import * as z from 'zod';
import { listMeshSourcePorts } from '../../host/linux/underlay-routes.js';
import { decodeUtf8, encodeUtf8 } from '../../lib/core/bytes.js';
import { DecodeError, errorText } from '../../lib/core/errors.js';
import { readSockets, SocketState } from '../../lib/core/io/socket-table.js';
import { waitAtMost } from '../../lib/core/io/waiting.js';
import { type Ip, parseIp } from '../../lib/core/ip.js';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.js';
import { TokenBucket } from '../../lib/core/rate-limits.js';
import { parseOrNull } from '../../lib/core/untrusted-text.js';
import type { GossipSender } from '../../mesh/gossip-channel.js';
import { isPublicIpv4 } from '../../mesh/pair/host-endpoints.js';
import { type MemberContext, publicAddressOf } from './context.js';
import { probePort } from './probe-port.js';
import { isRange, type Ports, type Publication, parsePublication } from './publication.js';
import type { PublicationService } from './publication-service.js';

const PUBLICATIONS_CHANNEL = 'publications';
const TIMEOUTS_MS = { server: 3_000, target: 12_000 };
/** Limits the connections and the reads of the socket table that other hosts can cause. */
const REQUEST_RATE = { capacity: 100, refillMs: 200 };

/** An address that stands for any client, because no rule should name it (RFC 5737). */
const ANY_CLIENT = '203.0.113.255';

const ANSWERS = {
  server: z.object({
    isApplied: z.boolean().nullable(),
    /** One of the ports that the server itself uses. It is checked only if nothing is applied. */
    usedPort: z.int().nullable(),
    arrived: z.number(),
    forwarded: z.number(),
  }),
  /** The first step that fails, in the order of the check, or how far the check could see. */
  target: z.enum([
    'target-unreachable',
    'target-not-applied',
    'server-unreachable',
    'server-not-applied',
    'no-rule',
    'not-listening',
    'port-blocked',
    'server-firewall',
    'target-firewall',
    'docker-proxy',
    'no-outside-path',
    'forwarded',
    'connected',
  ]),
};
type Question = keyof typeof ANSWERS;
type Answer<Q extends Question> = z.infer<(typeof ANSWERS)[Q]>;
export type Finding = Answer<'target'>;

const messageSchema = z.union([
  z.object({ id: z.int(), question: z.enum(['server', 'target']), publication: z.string() }),
  z.object({ id: z.int(), answer: z.unknown() }),
]);

/** @throws {DecodeError} If the payload is neither a question nor an answer. */
export function decodePublicationMessage(payload: Uint8Array): z.infer<typeof messageSchema> {
  const { data } = messageSchema.safeParse(parseOrNull(JSON.parse, decodeUtf8(payload)));
  if (data === undefined) throw new DecodeError('publication-message', 'malformed message');
  return data;
}

export class PublicationChecker {
  readonly #context: MemberContext;
  readonly #service: PublicationService;
  readonly #sender: GossipSender;
  readonly #requestLimiter = new TokenBucket(REQUEST_RATE, 0);
  /** The open questions, by host and ID. Each is removed when it is answered or times out. */
  readonly #waiting = new Map<string, (answer: unknown) => void>();
  #lastId = 0;

  /** Registers the gossip channel, so the mesh must not have started yet. */
  constructor(context: MemberContext, service: PublicationService) {
    this.#context = context;
    this.#service = service;
    this.#sender = context.mesh.registerChannel({
      name: PUBLICATIONS_CHANNEL,
      onGossipUnicast: (payload, source, nowMs) => {
        const message = decodePublicationMessage(payload);
        if (!('question' in message))
          this.#waiting.get(`${source} ${message.id}`)?.(message.answer);
        else if (this.#requestLimiter.tryTake(nowMs)) void this.#reply(source, message);
      },
    });
  }

  async check(publication: Publication): Promise<Finding> {
    return (await this.ask('target', publication)) ?? 'target-unreachable';
  }

  /** Asks one end of a publication, which may be this host. Returns null if it does not answer. */
  async ask<Q extends Question>(question: Q, publication: Publication): Promise<Answer<Q> | null> {
    const { host } = publication[question];
    let answer: unknown = null;
    if (host === this.#context.localPeer) answer = await this.#answer(question, publication);
    else if (this.#context.mesh.canReach(host)) {
      const id = ++this.#lastId;
      const answered = new Promise((resolve) => this.#waiting.set(`${host} ${id}`, resolve));
      this.#send(host, { id, question, publication: publication.text });
      await waitAtMost(
        answered.then((value) => (answer = value)),
        TIMEOUTS_MS[question],
      );
      this.#waiting.delete(`${host} ${id}`);
    }
    return (ANSWERS[question].safeParse(answer).data as Answer<Q> | undefined) ?? null;
  }

  async #reply(to: PeerName, request: { id: number; question: Question; publication: string }) {
    const { authority, localPeer, env } = this.#context;
    const publication = parsePublication(request.publication, authority.members);
    if (publication?.[request.question].host !== localPeer) return;
    try {
      this.#send(to, { id: request.id, answer: await this.#answer(request.question, publication) });
    } catch (error) {
      env.log.warn('failed to check a publication', { error: errorText(error) });
    }
  }

  #send(to: PeerName, message: z.infer<typeof messageSchema>): void {
    this.#sender.unicast(to, encodeUtf8(JSON.stringify(message)));
  }

  async #answer(question: Question, publication: Publication): Promise<Answer<Question>> {
    // A failure shows as a publication that is not applied, and is reported by its host.
    await this.#service.commit().catch(() => {});
    if (question === 'target') return this.#checkAsTarget(publication);
    const isApplied = this.#service.isApplied(publication.text);
    const { ports } = publication.server;
    const counter = this.#service.readCounters();
    const [arrived, forwarded] = [counter(ports, 'arrived'), counter(ports, 'forwarded')];
    const usedPort = isApplied ? null : this.#findUsedPort(ports);
    return { isApplied, usedPort, arrived, forwarded };
  }

  /** Returns a port on which a program or the router can be reached from outside, if any. */
  #findUsedPort({ protocol, first, last }: Ports): number | null {
    const listening = protocol === 'tcp' ? SocketState.listening : SocketState.closed;
    const isLoopback = (address: Ip): boolean => address.startsWith('127.') || address === '::1';
    const used = readSockets(protocol)
      .filter((socket) => socket.state === listening && !isLoopback(socket.localIp()))
      .map(({ localPort }) => ({ first: localPort, last: localPort }));
    const clash = [...listMeshSourcePorts(this.#context.config.port), ...used].find(
      (range) => range.first <= last && first <= range.last,
    );
    return clash === undefined ? null : Math.max(clash.first, first);
  }

  async #checkAsTarget(publication: Publication): Promise<Finding> {
    const { rules, names, localPeer, config, hostDeps, mesh } = this.#context;
    const { server, target } = publication;
    const before = await this.ask('server', publication);
    if (before === null) return 'server-unreachable';
    const own = names?.hosts.find(({ peer }) => peer === localPeer)?.address;
    if (own === undefined || !this.#service.isApplied(publication.text))
      return 'target-not-applied';
    if (!before.isApplied) return 'server-not-applied';
    const { protocol, first, last } = target.ports;
    const isRefused = (port: number): boolean =>
      rules?.explain(ANY_CLIENT, formatPeerName(localPeer), `${port}/${protocol}`)?.allowed ===
      false;
    if ([first, last].some(isRefused)) return 'no-rule';
    // A service with a range of ports opens them only when it needs them.
    const mustListen = !isRange(target.ports);
    if (mustListen && (await probePort(parseIp(own), target.ports)) === 'refused')
      return 'not-listening';
    const address = publicAddressOf(this.#context, server.host);
    if (
      address === null ||
      hostDeps.ip.egressDevice(hostDeps.netns.host, address) === config.bridge
    )
      return 'no-outside-path';
    const hasProxy = this.#service.findProxiedPorts(target.ports, 0).length > 0;
    // This blocks a new proxy, or unblocks the port of one that has exited.
    await this.#service.commit();
    const countBefore = this.#service.readCounters();
    const result = await probePort(address, server.ports);
    const countAfter = this.#service.readCounters();
    const [hasReachedProgram, hasReachedContainer] = (['program', 'container'] as const).map(
      (kind) => countAfter(target.ports, kind) > countBefore(target.ports, kind),
    );
    const after = await this.ask('server', publication);
    if (after === null) return 'server-unreachable';
    if (after.arrived === before.arrived) return 'port-blocked';
    if (after.forwarded === before.forwarded) return 'server-firewall';
    // Without NAT, the test comes back from this host's own address, and the kernel drops it.
    const isPublic = mesh.endpoints.own.some((each) => !each.isObserved && isPublicIpv4(each));
    const unanswered = isPublic ? 'no-outside-path' : 'target-firewall';
    if (!hasReachedProgram && !hasReachedContainer) return unanswered;
    if (hasReachedProgram && hasProxy) return 'docker-proxy';
    if (result === 'open') return 'connected';
    const isExpected = result === 'refused' ? !mustListen : protocol === 'udp';
    return isExpected ? 'forwarded' : unanswered;
  }
}
