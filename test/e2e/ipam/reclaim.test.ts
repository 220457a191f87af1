/**
 * Tests automatic reclaiming of lost hosts' ranges, with the minimum `--ipalloc-reclaim-after` of
 * 5m. The routers' clocks run ten times faster than real time (support/fakes/fast-clock.ts).
 *
 *   [h1] ──┐
 *   [h2] ──┼── switch
 *   [h3] ──┤
 *   [h4] ──┘
 *
 * @safety
 */
import assert from 'node:assert/strict';
import { e2e, PASSWORD, startMesh, waitFullMesh } from '../../support/e2e.ts';
import { fasterClock, TOGGLE_CLOCK_SIGNAL } from '../../support/fakes/fast-clock.ts';
import type { Host } from '../../support/lab/host.ts';
import {
  allocate,
  allocateMany,
  assertDistinct,
  findings,
  getAddressOwners,
  getRangeShares,
  ipamSummary,
  startAllocation,
} from '../../support/lab/ipam.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { Workload } from '../../support/lab/workload.ts';
import { establishedCount } from '../../support/many-hosts.ts';
import { generousTimeoutMs, holdFor, waitFor } from '../../support/wait.ts';

const RATE = 10;
const MINUTE_MS = 60_000 / RATE;
const RECLAIM_MS = 5 * MINUTE_MS;
const RANGE_ADDRESSES = 256;
const OPTIONS = {
  password: PASSWORD,
  args: ['--ipalloc-range', '10.36.0.0/24', '--no-dns', '--ipalloc-reclaim-after', '5m'],
  env: fasterClock(RATE),
};
const MEANWHILE = 10;
/** Extra time for the peers to detect the loss and agree on the takeover. */
const AGREE_DEADLINE_MS = 30_000;

const ownersOn = async (host: Host): Promise<string[]> =>
  (await getRangeShares(host)).map(({ peer }) => peer).sort();

/**
 * Starts a mesh in which each host owns a range, and waits out the two minutes before new owners
 * can vote.
 */
async function startOwners(hosts: readonly Host[]): Promise<string[]> {
  await startMesh(hosts, OPTIONS);
  const given: string[] = [];
  for (const host of hosts) given.push(await allocate(host, 'first'));
  for (const host of hosts) {
    await waitFor(`all owners on ${host.label}`, 20_000, async () => {
      return (await getRangeShares(host)).length === hosts.length;
    });
  }
  await holdFor(2.5 * MINUTE_MS);
  return given;
}

e2e(
  'IPAM reclaims the range of a dead host, but not that of a host that some peers can still reach',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 4).hosts as [Host, Host, Host, Host];
    const [h1, h2, h3, h4] = hosts;
    const given = await startOwners(hosts);
    // h1 and h3 cannot reach each other, but h2 can reach both.
    h1.block(h3);
    h3.block(h1);
    await h4.stopRouter('SIGKILL');
    const lostMs = performance.now();
    const living = [h1, h2, h3].map(({ name }) => name);
    await waitFor('the range takeover', RECLAIM_MS + AGREE_DEADLINE_MS, async () => {
      return !(await ownersOn(h2)).includes(h4.name);
    });
    const tookMs = performance.now() - lostMs;
    assert.ok(tookMs > 0.9 * RECLAIM_MS, `the range was reclaimed too early, after ${tookMs} ms`);
    for (const host of [h1, h2, h3]) {
      await waitFor(`new owners on ${host.label}`, 20_000, async () => {
        return `${await ownersOn(host)}` === `${living}`;
      });
      assert.equal(await ipamSummary(host), 'ready');
      assert.deepEqual(await findings(host), []);
    }
    // The reclaimed addresses can be allocated, each exactly once.
    const free = RANGE_ADDRESSES - 2 - 3;
    const more = await allocateMany(h2, free, 8, 'more');
    assertDistinct([...given.slice(0, 3), ...more]);
    assert.equal((await getAddressOwners(h1, h2, h3)).size, RANGE_ADDRESSES - 2);
  },
);

e2e(
  'a host cut off from the majority stops allocating addresses before its range is reclaimed',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
    const [h1, h2, h3] = hosts;
    const given = await startOwners(hosts);
    const w3 = await Workload.join(h3, 'w3');
    h3.block(h1, h2);
    h1.block(h3);
    h2.block(h3);
    assert.match(await allocate(h3, 'early'), /^10\.36\.0\./, 'allocation continues at first');
    await waitFor('allocation to pause', RECLAIM_MS / 2 + AGREE_DEADLINE_MS, async () => {
      return (await ipamSummary(h3)).startsWith('allocation paused: most range owners');
    });
    assert.match((await findings(h3)).join('\n'), /most range owners are unreachable/);
    assert.ok(
      (await ownersOn(h1)).includes(h3.name),
      'the host pauses allocation before it loses its range',
    );
    const waiting = startAllocation(h3, 'late', generousTimeoutMs(2 * RECLAIM_MS));
    await waitFor('the range takeover', RECLAIM_MS + AGREE_DEADLINE_MS, async () => {
      return !(await ownersOn(h1)).includes(h3.name);
    });
    // Stay within h1's original range, because the reclaimed range contains addresses that h3 is
    // still using.
    const meanwhile = await allocateMany(h1, MEANWHILE, 2, 'meanwhile');
    // h3 renumbers w3 unless h1 returns its address within five seconds. On the fast clock, that
    // would leave half a second for three routers' messages and disk writes.
    const toggleClocks = (): void => {
      for (const { router } of hosts) router?.kill(TOGGLE_CLOCK_SIGNAL);
    };
    toggleClocks();
    // At first, h3 can reach h1 only through h2.
    for (const host of [h2, h3]) host.heal();
    await h3.weaveOk('connect', h2.address);
    await waitFor('first neighbour', 60_000, async () => (await establishedCount(h3)) > 0);
    toggleClocks();
    h1.heal();
    await waitFullMesh(hosts, 60_000);
    const late = await waiting;
    assertDistinct([...given, w3.cidr, ...meanwhile, late]);
    await waitFor('IPAM to be ready with no findings', 60_000, async () => {
      return (await ipamSummary(h3)) === 'ready' && (await findings(h3)).length === 0;
    });
    assert.equal(
      await h3.weaveOk('attach', w3.netns),
      `${w3.address}\n`,
      'the workload keeps the address it is using',
    );
    // One initial address per host, plus `early`, `late` and w3, plus those allocated during the
    // partition.
    assert.equal((await getAddressOwners(...hosts)).size, 3 + 3 + MEANWHILE);
  },
);
