/** Tests the collectors that read metrics from a status report. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Registry } from 'prom-client';
import { type LogFields, silentLogger } from '../../../../lib/core/log.ts';
import { ReportMetrics } from '../../../../lib/core/metrics.ts';

type Report = { readonly frames: Record<string, number>; readonly mtu?: number };

/** Creates a registry whose scrapes use the given reports in order. */
function createFixture(...reports: (Report | Error)[]) {
  const failed: unknown[] = [];
  const log = {
    ...silentLogger,
    error: (_: string, fields?: LogFields) => failed.push(fields?.['name']),
  };
  const buildReport = async (): Promise<Report> => {
    const report = reports.shift() ?? new Error('too many reports were built');
    if (report instanceof Error) throw report;
    return report;
  };
  const registry = new Registry();
  const metrics = new ReportMetrics(registry, buildReport, log);
  metrics.addCounter({
    name: 'frames_total',
    help: 'Frames.',
    labelNames: ['peer'],
    read: ({ frames }) => frames,
  });
  metrics.addGauge({
    name: 'mtu',
    help: 'MTU.',
    read: ({ mtu }) => mtu,
  });
  return { failed, scrape: async () => (await registry.metrics()).match(/^\w.*/gm) };
}

test('a scrape shows the totals of its report, without departed peers or unknown values', async () => {
  const { scrape } = createFixture({ frames: { a: 1, b: 0 }, mtu: 1400 }, { frames: { a: 5 } });
  assert.deepEqual(await scrape(), [
    'frames_total{peer="a"} 1',
    'frames_total{peer="b"} 0',
    'mtu 1400',
  ]);
  assert.deepEqual(await scrape(), ['frames_total{peer="a"} 5']);
});

test('concurrent scrapes share one report and do not count it twice', async () => {
  const { scrape } = createFixture({ frames: { a: 1 }, mtu: 1400 });
  const expected = ['frames_total{peer="a"} 1', 'mtu 1400'];
  assert.deepEqual(await Promise.all([scrape(), scrape()]), [expected, expected]);
});

test('a collector that throws is logged, and only its metric is omitted', async () => {
  const { scrape, failed } = createFixture({ frames: { a: 1, b: -1 }, mtu: 1400 });
  assert.deepEqual(await scrape(), ['mtu 1400']);
  assert.deepEqual(failed, ['frames_total']);
});

test('a scrape fails if its report cannot be built, and the next scrape builds a new one', async () => {
  const { scrape } = createFixture(new Error('no report'), { frames: {}, mtu: 1400 });
  await assert.rejects(scrape(), /no report/);
  assert.deepEqual(await scrape(), ['mtu 1400']);
});
