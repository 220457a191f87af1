#!/usr/bin/env node
/**
 * Soak-tests network policies with 200 pods, 100 policies and 50 changes per second. Requires root.
 * The checks are described in bench/npc/churn.ts.
 *
 *   node test/soak/npc.ts [--minutes 5] [--seed 1] [--rate 50]
 */

import { PolicyChurnTest } from '../../bench/npc/churn.ts';
import { parseProgramOptions } from '../../lib/core/io/developer-tools.ts';
import { Lab } from '../support/lab/lab.ts';
import { evaluatePolicyChurnResult } from './npc-verdict.ts';

const { values } = parseProgramOptions({
  options: {
    minutes: { type: 'string', default: '5' },
    seed: { type: 'string', default: '1' },
    rate: { type: 'string', default: '50' },
  },
});
const seconds = Number(values.minutes) * 60;
const seed = Number(values.seed);
const rate = Number(values.rate);
if (!(seconds >= 1) || !Number.isInteger(seed) || !(rate > 0)) {
  console.error('usage: soak npc [--minutes N] [--seed N] [--rate CHANGES_PER_SECOND]');
  process.exit(2);
}

using lab = new Lab();
const churn = await PolicyChurnTest.start(lab, {
  netnsCount: 8,
  podsPerNetns: 25,
  policies: 100,
  changesPerSecond: rate,
  compareIntervalSeconds: 10,
  seconds,
  longLivedConnections: 60,
  graceMs: 1000,
  seed,
});
const startedMs = performance.now();
const result = await churn.run((line) => {
  const at = ((performance.now() - startedMs) / 1000).toFixed(0).padStart(5);
  console.log(`${at} s  ${line}`);
});
for (const line of [...result.late, ...result.differences].slice(0, 20)) console.log(line);
const findings = evaluatePolicyChurnResult(result);
for (const { what, ok, detail } of findings) {
  console.log(`${ok ? 'ok    ' : 'FAILED'} ${what}: ${detail}`);
}
const healthy = findings.every(({ ok }) => ok);
console.log(healthy ? 'VERDICT: passed' : 'VERDICT: failed');
process.exitCode = healthy ? 0 : 1;
