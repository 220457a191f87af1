/** Implements `weave publish`, which reports what the two hosts have done, not what was signed. */

import { setTimeout as delay } from 'node:timers/promises';
import type { PublishReply, PublishRequest } from '../../lib/api/allow-and-route-endpoints.js';
import { PUBLICATION_ROUTING_TABLES } from '../../lib/api/host-resource-names.js';
import { RequestError } from '../../lib/core/errors.js';
import type { Problem } from '../../lib/core/problem.js';
import { sh } from '../../lib/core/shell.js';
import { truncateForErrorMessage } from '../../lib/core/untrusted-text.js';
import { type MemberContext, nameOf } from './context.js';
import { describeFinding, toReport } from './describe-publications.js';
import { PUBLICATION_FAILED } from './problems.js';
import {
  conflicts,
  endsOverlap,
  formatPorts,
  formatPublication,
  isRange,
  type Ports,
  type Publication,
  type PublicationEnd,
  parsePorts,
  parsePublication,
} from './publication.js';
import type { PublicationChecker } from './publication-checker.js';
import type { PublicationList } from './publication-list.js';

/** How often, and how far apart, the ends are asked while a signed change is on its way to them. */
const SPREAD = { attempts: 10, intervalMs: 300 };

export const refusal = (problem: string): RequestError =>
  new RequestError('publication-refused', `${problem}; nothing was changed`, 409);

export class PublicationCommands {
  readonly #context: MemberContext;
  readonly #publications: PublicationList;
  readonly #checker: PublicationChecker;

  constructor(context: MemberContext, publications: PublicationList, checker: PublicationChecker) {
    this.#context = context;
    this.#publications = publications;
    this.#checker = checker;
  }

  /** @throws {RequestError} `not-admin`, `publication-refused` or `membership-full`. */
  change({ from, to, action }: PublishRequest): Promise<PublishReply> {
    this.#context.authority.assertAdmin();
    const protocol = [from, to].some((text) => text?.endsWith('/udp')) ? 'udp' : 'tcp';
    const server = this.#parseEnd(from, protocol);
    if (action === 'remove') return this.#remove(server);
    return this.#add(this.#createPublication(server, this.#parseEnd(to ?? '', protocol)));
  }

  /** Tests the given publications, or by default those of which this host is an end. */
  check(from?: string): Promise<Problem[]> {
    const { localPeer } = this.#context;
    const wanted = this.#publications
      .list()
      .filter((publication) =>
        from === undefined
          ? [publication.server.host, publication.target.host].includes(localPeer)
          : toReport(publication, this.#context).from === from,
      );
    return Promise.all(
      wanted.map(async (each) =>
        describeFinding(each, await this.#checker.check(each), this.#context),
      ),
    );
  }

  async #add(publication: Publication): Promise<PublishReply> {
    const isNew = !this.#publications.list().some(({ text }) => text === publication.text);
    if (isNew) {
      const name = nameOf(this.#context, publication.server.host);
      const state = await this.#checker.ask('server', publication);
      if (state === null) throw refusal(`${name} does not answer, so its ports cannot be checked`);
      if (state.usedPort !== null)
        throw refusal(`${name} already uses port ${state.usedPort}; choose another port`);
      this.#assertNoConflict(publication);
    }
    const isUnsigned = this.#publications
      .listUnsigned()
      .some(({ text }) => text === publication.text);
    if (isNew || isUnsigned) this.#publications.sign([publication.text], true);
    const finding = await repeatWhile(
      () => this.#checker.check(publication),
      (result) => result.endsWith('-not-applied'),
    );
    const isInForce = !/-(not-applied|unreachable)$/.test(finding);
    const result = describeFinding(publication, finding, this.#context, isNew);
    return { changed: isNew || isUnsigned, isInForce, result };
  }

  async #remove(server: PublicationEnd): Promise<PublishReply> {
    const { members } = this.#context.authority;
    const name = nameOf(this.#context, server.host);
    const from = `${name}:${formatPorts(server.ports)}`;
    const unsigned = this.#publications
      .listUnsigned()
      .map(({ text }) => ({ text, isActive: true }));
    const entries = [...members.policies('publication'), ...unsigned].flatMap(
      ({ text, isActive }) => {
        const publication = parsePublication(text, members);
        return publication && endsOverlap(publication.server, server)
          ? { publication, isActive }
          : [];
      },
    );
    const exact = entries.filter(
      ({ publication }) => formatPorts(publication.server.ports) === formatPorts(server.ports),
    );
    // A typo must not pass for a removal.
    if (exact.length === 0) throw refusal(`${from} is not published; see 'weave publish'`);
    const texts = exact.flatMap(({ publication, isActive }) => (isActive ? publication.text : []));
    this.#publications.sign(texts, false);
    const states = await repeatWhile(
      () => Promise.all(exact.map(({ publication }) => this.#checker.ask('server', publication))),
      (results) => results.some((state) => state !== null && state.isApplied !== false),
    );
    const isInForce = states.every((state) => state?.isApplied === false);
    const result = PUBLICATION_FAILED.create(
      `publications/${from}`,
      `${name} has not confirmed the removal, and may still forward ${from}`,
      `check 'weave status' on ${name}, and repeat the command`,
    );
    return { changed: texts.length > 0, isInForce, result: isInForce ? null : result };
  }

  #parseEnd(text: string, protocol: Ports['protocol']): PublicationEnd {
    const [, name = '', portsText = ''] = /^(.+):([^:]+)$/.exec(text) ?? [];
    const ports = parsePorts(portsText, protocol);
    if (ports?.protocol !== protocol)
      throw refusal(
        `expected a host and a port, such as server:25, server:53/udp or server:8000-8010, with one protocol for both ends, but got "${truncateForErrorMessage(text)}"`,
      );
    const host = this.#context.authority.members.hostNames.resolve(name);
    if (host !== null) return { host, ports };
    throw refusal(
      `no member is called ${truncateForErrorMessage(name)}; see 'weave status members'`,
    );
  }

  #createPublication(server: PublicationEnd, target: PublicationEnd): Publication {
    if (server.host === target.host) throw refusal('the two ends must be on different hosts');
    const hasRange = isRange(server.ports) || isRange(target.ports);
    if (hasRange && formatPorts(server.ports) !== formatPorts(target.ports))
      throw refusal('a range must have the same port numbers at both ends');
    const text = formatPublication({ server, target }, this.#context.authority.members);
    if (text === null) throw refusal("both hosts must be members; see 'weave status members'");
    return { text, server, target };
  }

  #assertNoConflict(publication: Publication): void {
    const publications = this.#publications.list();
    const other = publications.find((each) => conflicts(publication, each));
    if (other !== undefined) {
      const { from, to } = toReport(other, this.#context);
      throw refusal(
        sh`${from} is already published to ${to}; choose other ports, or run 'weave publish --remove ${from}' first`,
      );
    }
    const { host } = publication.target;
    const siblings = [publication, ...publications].filter(({ target }) => target.host === host);
    const limit = PUBLICATION_ROUTING_TABLES.length;
    if (new Set(siblings.map(({ server }) => server.host)).size > limit)
      throw refusal(`a host can be published on at most ${limit} servers`);
  }
}

/** Returns the first result that is not pending, or the last one. */
async function repeatWhile<T>(
  ask: () => Promise<T>,
  isPending: (result: T) => boolean,
): Promise<T> {
  for (let attempt = 1; ; attempt++) {
    const result = await ask();
    if (!isPending(result) || attempt === SPREAD.attempts) return result;
    await delay(SPREAD.intervalMs);
  }
}
