/** Tests the metric of the connections that access rules deny. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DenialCounter, registerRuleMetrics } from '../../../../features/access/metrics.ts';
import { scrapeReport } from '../../../support/metrics.ts';

test('denied connections are counted in a limited number of series, none of which is ever lost', async () => {
  const denials = new DenialCounter();
  const scrape = async (): Promise<string[]> => {
    const text = await scrapeReport(null, (...args) => registerRuleMetrics(...args, denials));
    return text.match(/(?<=^weave_rules_denied_connections_total).*/gm) ?? [];
  };
  assert.ok((await scrape()).includes('{target="(other)",reason="no-rule"} 0'));
  denials.count({ target: 'db', reason: 'no-rule' });
  denials.count({ target: null, reason: 'spoofed' });
  for (let at = 0; at < 1000; at++) denials.count({ target: `job${at}`, reason: 'no-rule' });
  denials.count({ target: 'db', reason: 'no-rule' });
  const series = await scrape();
  assert.equal(series.length, 102);
  assert.deepEqual(series.slice(0, 3), [
    '{target="(other)",reason="no-rule"} 901',
    '{target="(other)",reason="spoofed"} 1',
    '{target="db",reason="no-rule"} 2',
  ]);
});
