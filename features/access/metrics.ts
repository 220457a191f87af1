/** The Prometheus metrics of the access rules. */

import type { MetricSample, ReportMetrics } from '../../lib/core/metrics.ts';

/** Maximum number of series with a target's name. Series are never removed. */
const MAX_NAMED_SERIES = 100;
const REASONS = ['no-rule', 'spoofed'] as const;
/** The label value for all other targets. It is not a valid DNS name. */
const OTHER = '(other)';

export interface Denial {
  /** The destination's name, or null if it has none. */
  readonly target: string | null;
  readonly reason: (typeof REASONS)[number];
}

/** Counts denied connection attempts for the life of the router, even if rules come and go. */
export class DenialCounter {
  readonly #samples = new Map<string, MetricSample>(
    REASONS.map((reason) => [`${OTHER} ${reason}`, [{ target: OTHER, reason }, 0]]),
  );

  count({ target: name, reason }: Denial): void {
    const hasRoom = this.#samples.size < MAX_NAMED_SERIES + REASONS.length;
    const isNamed = name !== null && (hasRoom || this.#samples.has(`${name} ${reason}`));
    const target = isNamed ? name : OTHER;
    const [, count = 0] = this.#samples.get(`${target} ${reason}`) ?? [];
    this.#samples.set(`${target} ${reason}`, [{ target, reason }, count + 1]);
  }

  get samples(): MetricSample[] {
    return [...this.#samples.values()];
  }
}

export function registerRuleMetrics<Report>(
  metrics: ReportMetrics<Report>,
  denials: DenialCounter,
): void {
  metrics.addCounter({
    name: 'weave_rules_denied_connections_total',
    help: 'Connection attempts that access rules denied on this host, by target and reason. Retries count too, and a flood counts as about 50 per second.',
    labelNames: ['target', 'reason'],
    read: () => denials.samples,
  });
}
