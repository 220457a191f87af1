/** Sends oversized input to a real router, which must refuse it briefly and change nothing. */
import assert from 'node:assert/strict';
import { MAX_DNS_ENTRIES_PER_PEER } from '../../../dns/name-table.ts';
import { e2e, startMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { Workload } from '../../support/lab/workload.ts';

const post = (host: Host, body: string) =>
  host.api('POST', '/attach', body, { 'Content-Type': 'application/json' });
const times = (length: number, create: (i: number) => string): string[] =>
  Array.from({ length }, (_, i) => create(i));

e2e('deep or wide JSON gets a short refusal', [], async (lab) => {
  const [host] = switchedHosts(lab, 1).hosts as [Host];
  await startMesh([host]);
  const deep = await post(host, '['.repeat(100_000) + ']'.repeat(100_000));
  assert.equal(deep.status, 400);
  assert.match(deep.body, /more than 32 levels of nesting/);
  const wide = await post(host, `{${times(20_000, (i) => `"k${i}":1`)}}`);
  assert.deepEqual([wide.status, wide.body.length < 2_000], [400, true]);
});

e2e('an attach that is refused for its names leaves nothing behind', [], async (lab) => {
  const [host] = switchedHosts(lab, 1).hosts as [Host];
  await startMesh([host], { args: ['--ipalloc-range=10.32.0.0/24'] });
  const full = await Workload.join(host, 'full');
  const late = await Workload.join(host, 'late');
  await host.weaveOk('detach', late.netns);
  // Each name gets an A and an AAAA record for each address. Room for one more name remains.
  const addresses = times(63, (i) => `10.99.0.${i + 1}/24`);
  const attachNames = (names: string[]) =>
    post(host, JSON.stringify({ target: full.netns, addresses, options: { names } }));
  const count = Math.floor(MAX_DNS_ENTRIES_PER_PEER / (2 * addresses.length)) - 1;
  for (const names = times(count, (i) => `n${i}`); names.length > 0;)
    assert.equal((await attachNames(names.splice(0, 64))).status, 200);
  const describe = async () => [await host.weaveOk('ps'), await host.weaveOk('status', 'dns')];
  const before = await describe();

  const extra = times(64, (i) => `--name=x${i}`);
  const { stderr } = await host.weave(
    'attach',
    ...extra,
    '10.98.0.1/24',
    '10.98.0.2/24',
    late.netns,
  );
  assert.match(stderr, /too many names .* the limit is 10000 records/);
  assert.equal((await attachNames(['n0', 'y1', 'y2'])).status, 409);
  assert.deepEqual(await describe(), before);
});
