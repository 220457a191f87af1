/** Scrapes the metrics of single features. */
import assert from 'node:assert/strict';
import { Registry } from 'prom-client';
import { type Logger, silentLogger } from '../../lib/core/log.ts';
import { ReportMetrics } from '../../lib/core/metrics.ts';

/** A logger that makes a scrape fail if a collector fails. */
export const failingLogger: Logger = {
  ...silentLogger,
  error: (text, fields) => assert.fail(`${text}: ${JSON.stringify(fields)}`),
};

/** Returns the metrics that the given functions register, with the values of `report`. */
export function scrapeReport<Report>(
  report: Report,
  ...features: ((metrics: ReportMetrics<Report>) => void)[]
): Promise<string> {
  const registry = new Registry();
  const metrics = new ReportMetrics(registry, async () => report, failingLogger);
  for (const register of features) register(metrics);
  return registry.metrics();
}
