/** Tests when the dashboard samples the whole report, and when only the links. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { NetworkSampler } from '../../../../features/dashboard/network-sampler.ts';
import { fromServedReport } from '../../../../lib/api/report-layout.ts';
import type { Problem } from '../../../../lib/core/problem.ts';
import { OPERATION_FAILED } from '../../../../lib/core/problems.ts';
import { emptyReport } from '../../../support/fakes/reporter.ts';

/** `run` returns one character per interval: W for a whole report, l for one of the links. */
async function createQuietSampler() {
  const network = { changes: 0, problems: [] as Problem[] };
  let made = '';
  const reportAs = (letter: string) => async () => {
    made = letter;
    return { ...fromServedReport(emptyReport()), problems: network.problems };
  };
  const reporter = { report: reportAs('W'), reportLinks: reportAs('l') };
  const sampler = new NetworkSampler(reporter, () => network.changes);
  const run = async (intervals: number): Promise<string> => {
    let text = '';
    while (text.length < intervals) {
      made = '.';
      await sampler.sample();
      text += made;
    }
    return text;
  };
  await run(6);
  return { network, sampler, run };
}

test('an unchanged network gets a whole sample every ten minutes', async () => {
  const { run } = await createQuietSampler();
  assert.equal(await run(60), `${'..l'.repeat(19)}..W`);
});

test('a changed record or a viewer brings whole samples at once', async () => {
  const { network, sampler, run } = await createQuietSampler();
  network.changes += 1;
  assert.equal(await run(6), 'WWW..l');
  sampler.wake();
  assert.equal(await run(6), 'WWW..l');
});

test('a problem that nothing announces is found, and then confirmed by whole samples', async () => {
  const { network, run } = await createQuietSampler();
  network.problems = [OPERATION_FAILED.create('disk', 'it is full')];
  assert.equal(await run(9), '..WWWW..l');
});
