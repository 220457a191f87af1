/**
 * Tests allocation before the IPAM ring exists, and the merging of networks that were started
 * separately. `IPAM_STARTS` sets how many times the first test is repeated.
 */
import assert from 'node:assert/strict';
import { e2e } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import {
  allocate,
  allocateFromStart,
  assertDistinct,
  findings,
  getRangeShares,
  ipamSummary,
  keepAllocating,
} from '../../support/lab/ipam.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { waitFor } from '../../support/wait.ts';

const STARTS = Number(process.env['IPAM_STARTS'] ?? 1);
const EACH = 100;
const args = ['--ipalloc-range', '10.36.0.0/16'];

for (let round = 1; round <= STARTS; round++) {
  const name = `three hosts that start together each allocate ${EACH} distinct addresses (round ${round})`;
  e2e(name, [], async (lab) => {
    const { hosts } = switchedHosts(lab, 3);
    const [first] = hosts as [Host];
    for (const host of hosts) {
      host.spawnRouter({ args, peers: host === first ? [] : [first.address] });
    }
    const given = await Promise.all(hosts.map((host) => allocateFromStart(host, EACH)));
    assert.equal(given.flat().length, 3 * EACH);
    assertDistinct(given.flat());
  });
}

e2e(
  'two separately started hosts report their duplicate addresses after merging their IPAM rings',
  [],
  async (lab) => {
    const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
    for (const host of [h1, h2]) await host.startRouter({ args });
    // Each host creates its own ring, so both allocate the same address.
    assert.equal(await allocate(h1, 'before-1'), await allocate(h2, 'before-2'));
    const load = keepAllocating([h1, h2]);
    const { given } = load;
    await h1.weaveOk('connect', h2.address);
    await Promise.all([h1.waitEstablished(h2), h2.waitEstablished(h1)]);
    const metMs = performance.now();
    await waitFor('a single ring', 30_000, async () => {
      const [ours, theirs] = await Promise.all([getRangeShares(h1), getRangeShares(h2)]);
      return JSON.stringify(ours.sort(byPeer)) === JSON.stringify(theirs.sort(byPeer));
    });
    await waitFor('some more addresses', 30_000, async () => {
      return given.filter(({ askedMs }) => askedMs > metMs).length >= 50;
    });
    await load.stop();
    const late = new Set(given.filter(({ askedMs }) => askedMs > metMs).map(({ cidr }) => cidr));
    for (const cidr of late) {
      assert.equal(
        given.filter((other) => other.cidr === cidr).length,
        1,
        `${SAFETY_VIOLATION}: ${cidr} was allocated twice`,
      );
    }
    for (const [host, ident, other] of [
      [h1, 'before-1', 'before-2'],
      [h2, 'before-2', 'before-1'],
    ] as const) {
      const text = new RegExp(`in use twice: here by ${ident}, and at .* by ${other}`);
      await waitFor(`the duplicate address finding on ${host.label}`, 30_000, async () =>
        (await findings(host)).some((finding) => text.test(finding)),
      );
      assert.match(await ipamSummary(host), /^addresses conflict with /);
    }
  },
);

const byPeer = (a: { peer: string }, b: { peer: string }): number => (a.peer < b.peer ? -1 : 1);
