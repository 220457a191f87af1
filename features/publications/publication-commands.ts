/** Implements `weave publish`, which reports what the two hosts have done, not what was signed. */

import { setTimeout as delay } from 'node:timers/promises';
import type { PublishReply, PublishRequest } from '../../lib/api/allow-and-route-endpoints.ts';
import { PUBLICATION_ROUTING_TABLES } from '../../lib/api/host-resource-names.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { sh } from '../../lib/core/shell.ts';
import { isReportedHere, type MemberContext, nameOf } from './context.ts';
import { describeVerdict, formatEnds } from './describe-publications.ts';
import { parseServer, parseTarget, refusal } from './parse-ends.ts';
import { PUBLICATION_FAILED } from './problems.ts';
import {
  conflicts,
  endsOverlap,
  formatPorts,
  formatPublication,
  type Publication,
  type PublicationEnd,
  parsePublication,
} from './publication.ts';
import type { PublicationChannel } from './publication-channel.ts';
import type { PublicationList } from './publication-list.ts';
import { mainFindingOf, verdictOf } from './verdict.ts';

/** How often, and how far apart, the ends are asked while a signed change is on its way to them. */
const SPREAD = { attempts: 10, intervalMs: 300 };

const UNREACHABLE = verdictOf('target-unreachable');

const isSameEnd = (a: PublicationEnd, b: PublicationEnd): boolean =>
  endsOverlap(a, b) && formatPorts(a.ports) === formatPorts(b.ports);

const hasSameEnds = (a: Publication, b: Publication): boolean =>
  isSameEnd(a.server, b.server) && isSameEnd(a.target, b.target);

export class PublicationCommands {
  readonly #context: MemberContext;
  readonly #publications: PublicationList;
  readonly #channel: PublicationChannel;

  constructor(context: MemberContext, publications: PublicationList, channel: PublicationChannel) {
    this.#context = context;
    this.#publications = publications;
    this.#channel = channel;
  }

  /** @throws {RequestError} `not-admin`, `publication-refused` or `membership-full`. */
  change({ from, to = '', action }: PublishRequest): Promise<PublishReply> {
    this.#context.authority.assertAdmin();
    const protocol = [from, to].some((text) => text.endsWith('/udp')) ? 'udp' : 'tcp';
    const server = parseServer(from, protocol, this.#context);
    if (action === 'remove') return this.#remove(server);
    return this.#add(server, parseTarget(to, server, this.#context));
  }

  /** Tests the given publication, or by default those whose problems this host reports. */
  async check(from?: string): Promise<Problem[]> {
    const context = this.#context;
    const wanted = this.#publications
      .list()
      .filter((each) =>
        from === undefined
          ? isReportedHere(each, context)
          : formatEnds(each, context).from === from,
      );
    const verdicts = await this.#channel.askTargets(wanted);
    return wanted.map((each, at) => describeVerdict(each, verdicts[at] ?? UNREACHABLE, context));
  }

  async #add(server: PublicationEnd, target: PublicationEnd): Promise<PublishReply> {
    const context = this.#context;
    const requested = this.#withText({ server, target, isDualStack: true, admitsClients: true });
    const findFormer = () => this.#publications.list().find((it) => hasSameEnds(it, requested));
    if (!findFormer()?.isDualStack) await this.#assertPortsAreFree(requested);
    const former = findFormer();
    if (former === undefined) this.#assertNoConflict(requested);
    // A rule that is stored for the former entry must still end with it.
    const ruleTarget = former?.ruleTarget;
    const publication =
      former && context.facts.publishedPortRules.value.get(former.text)?.storedRule
        ? this.#withText({ server, target, isDualStack: true, ruleTarget })
        : requested;
    const isNew = former?.text !== publication.text;
    const isUnsigned = this.#publications.listUnsigned().some(({ text }) => text === former?.text);
    const remove = former && isNew ? [former.text] : [];
    if (isNew || isUnsigned) this.#publications.sign({ add: [publication.text], remove });
    const verdict = await repeatWhile(
      async () => (await this.#channel.askTargets([publication]))[0] ?? UNREACHABLE,
      (result) => mainFindingOf(result).endsWith('-not-applied'),
    );
    return {
      changed: isNew || isUnsigned,
      isInForce: !/-(not-applied|unreachable)$/.test(mainFindingOf(verdict)),
      result: describeVerdict(publication, verdict, context, isNew),
      rule: null,
    };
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
    const active = exact.flatMap(({ publication, isActive }) => (isActive ? publication : []));
    const texts = active.map(({ text }) => text);
    const portRules = this.#context.facts.publishedPortRules.value;
    this.#publications.sign({ remove: texts });
    const owner = active.find((each) => each.ruleTarget && !this.#findRuleOwner(each.target));
    const storedRule = owner && portRules.get(owner.text)?.storedRule;
    if (storedRule) members.setPolicies(storedRule.removal);
    const rule = storedRule?.line ?? null;
    const states = await repeatWhile(
      () => this.#channel.askServers(exact.map(({ publication }) => publication)),
      (results) => results.some((state) => state !== null && state.isApplied !== false),
    );
    const isInForce = states.every((state) => state?.isApplied === false);
    const result = PUBLICATION_FAILED.create(
      `publications/${from}`,
      `${name} has not confirmed the removal, and may still forward ${from}`,
      `check 'weave status' on ${name}, and repeat the command`,
    );
    return { changed: texts.length > 0, isInForce, result: isInForce ? null : result, rule };
  }

  /** Finds a publication that has added the rule for a target's ports. Several can share it. */
  #findRuleOwner(target: PublicationEnd): Publication | undefined {
    return this.#publications.list().find((it) => it.ruleTarget && isSameEnd(it.target, target));
  }

  #withText(parts: Omit<Publication, 'text'>): Publication {
    const text = formatPublication(parts, this.#context.authority.members);
    if (text === null) throw refusal("both hosts must be members; see 'weave status members'");
    return { ...parts, text };
  }

  async #assertPortsAreFree(publication: Publication): Promise<void> {
    const name = nameOf(this.#context, publication.server.host);
    const ask = async () => (await this.#channel.askServers([publication]))[0];
    // A server answers only once its firewall is up to date, which a burst of changes can delay.
    const state = (await ask()) ?? (await ask()) ?? (await ask());
    if (!state)
      throw refusal(
        `${name} does not answer, or runs an earlier version, so its ports cannot be checked`,
      );
    if (state.usedPort !== null)
      throw refusal(`${name} already uses port ${state.usedPort}; choose another port`);
  }

  #assertNoConflict(publication: Publication): void {
    const publications = this.#publications.list();
    const other = publications.find((each) => conflicts(publication, each));
    if (other !== undefined) {
      const { from, to } = formatEnds(other, this.#context);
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
