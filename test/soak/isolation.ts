#!/usr/bin/env node
/**
 * Sends random frames to search for a network policy bypass. Requires root. The search is
 * implemented in test/support/policies/kernel/frame-search.ts.
 *
 *    node test/soak/isolation.ts [--frames 100000] [--seed 1]
 */
import { parseProgramOptions } from '../../lib/core/io/developer-tools.ts';
import { Lab } from '../support/lab/lab.ts';
import { fuzzPolicyBypass } from '../support/policies/kernel/frame-search.ts';
import { PolicyRouters } from '../support/policies/kernel/routers.ts';

const { values } = parseProgramOptions({
  options: {
    frames: { type: 'string', default: '100000' },
    seed: { type: 'string', default: '1' },
  },
});
const frames = Number(values.frames);
const seed = Number(values.seed);
if (!(frames >= 1) || !Number.isInteger(seed)) {
  console.error('usage: soak isolation [--frames N] [--seed N]');
  process.exit(2);
}

using lab = new Lab();
const routers = await PolicyRouters.start(lab);
const result = await fuzzPolicyBypass(routers, { frames, seed }, (line) => console.log(line));
for (const fault of result.faults) console.log(`FAILED ${fault}`);
console.log(`${result.sent} frames sent, ${result.arrived} legitimate packets delivered`);
const passed = result.faults.length === 0 && result.arrived > 0;
console.log(
  passed
    ? 'VERDICT: passed, no network policy bypass was found'
    : 'VERDICT: failed, a network policy was bypassed or no allowed packets were delivered',
);
process.exitCode = passed ? 0 : 1;
