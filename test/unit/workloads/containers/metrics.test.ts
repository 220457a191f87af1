/** Tests the metric of this host's containers. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { fromServedReport } from '../../../../lib/api/report-layout.ts';
import { registerContainerMetrics } from '../../../../workloads/containers/metrics.ts';
import { nameOf, syntheticReport } from '../../../support/browser/synthetic-network.ts';
import { composeContainer, withWorkloads } from '../../../support/fakes/workload-report.ts';
import { scrapeReport } from '../../../support/metrics.ts';

test("the metrics show the state of this host's containers, and not those of other hosts", async () => {
  const report = withWorkloads(syntheticReport(2), [
    composeContainer(nameOf(0), 'shop', 'db', ['10.32.0.5'], 'unhealthy'),
    composeContainer(nameOf(0), 'shop', 'web', ['10.32.0.6']),
    composeContainer(nameOf(1), 'shop', 'db', ['10.32.0.7'], 'unhealthy'),
  ]);
  assert.deepEqual(
    (await scrapeReport(fromServedReport(report), registerContainerMetrics)).match(/^weave.*/gm),
    [
      'weave_containers{project="shop",service="db",state="unhealthy"} 1',
      'weave_containers{project="shop",service="web",state="running"} 1',
    ],
  );
});
