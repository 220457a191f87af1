/**
 * Generates an entry for `weave events` when an access rule is added or removed in a network
 * without a password. In a network with a password, rules are signed, and
 * router/peers/member-monitor.ts generates these events instead.
 */
import { joinLabels, quoteNickname } from '../../api/host-labels.js';
import type { NetworkEvent } from '../../api/overview.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import { type AllowRule, formatAllowRule, parseCanonicalRule } from './rule.js';
import type { RuleRecord } from './shared-rules.js';

/**
 * Maximum number of rule changes to report individually per poll. If there are more, a single
 * summary event is reported instead.
 */
const MAX_EVENTS_PER_POLL = 10;
const MAX_NAMED_AUTHORS = 3;

export interface RuleEventDeps {
  readonly self: PeerName;
  /** Returns a host's nickname, or an empty string if it is unknown. */
  readonly nicknameOf: (name: PeerName) => string;
  readonly wallMs: () => number;
}

export class RuleEventTracker {
  readonly #deps: RuleEventDeps;
  /** The access rules as of the last `update` call, used to detect changes. */
  #reported: readonly RuleRecord[];

  /** @param saved The rules saved by the previous run. They are not reported as new. */
  constructor(saved: readonly RuleRecord[], deps: RuleEventDeps) {
    this.#reported = saved;
    this.#deps = deps;
  }

  /** Returns events for the rules added or removed since the previous call, oldest first. */
  update(records: readonly RuleRecord[]): NetworkEvent[] {
    if (records === this.#reported) return [];
    const before = new Map(this.#reported.map((one) => [one.text, one.isActive]));
    this.#reported = records;
    const changes = records
      .filter(({ text, isActive }) => isActive !== (before.get(text) ?? false))
      .sort((a, b) => a.version - b.version);
    const atSeconds = Math.floor(this.#deps.wallMs() / 1000);
    const event = (host: string, text: string) => ({ atSeconds, level: 'ok', host, text }) as const;
    if (changes.length > MAX_EVENTS_PER_POLL) {
      const authors = changes.map(({ author }) => this.#labelOf(author));
      const by = joinLabels(authors, MAX_NAMED_AUTHORS);
      const text = `learned of ${changes.length} rule changes by ${by}`;
      return [event(this.#labelOf(this.#deps.self), text)];
    }
    return changes.map(({ text, isActive, author }) => {
      const rule = formatAllowRule(parseCanonicalRule(text) as AllowRule);
      return event(this.#labelOf(author), `${isActive ? 'added' : 'removed'} rule ${rule}`);
    });
  }

  #labelOf(host: PeerName | undefined): string {
    if (host === undefined) return 'an unknown host';
    const nickname = this.#deps.nicknameOf(host);
    return nickname === '' ? formatPeerName(host) : quoteNickname(nickname);
  }
}
