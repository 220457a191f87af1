/**
 * Tests a shared IPAM range under load, after the loss of a host, and during a partition.
 *
 *   [h1] ──┐
 *   [h2] ──┼── switch
 *   [h3] ──┘
 */
import assert from 'node:assert/strict';
import { e2e, PASSWORD, startMesh, waitFullMesh } from '../../support/e2e.ts';
import { fasterClock } from '../../support/fakes/fast-clock.ts';
import type { Host } from '../../support/lab/host.ts';
import {
  allocate,
  allocateMany,
  assertDistinct,
  findings,
  getAddressOwners,
  getRangeShares,
  ipamSummary,
} from '../../support/lab/ipam.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { nftMatch } from '../../support/lab/underlay.ts';
import { waitFor } from '../../support/wait.ts';

const RANGE_ADDRESSES = 4096;
/**
 * The quorum is explicit, because the first host has no targets and would otherwise initialise
 * alone.
 */
const ARGS = ['--ipalloc-range', '10.36.0.0/20', '--ipalloc-init', 'consensus=3'];
/**
 * Clock speed-up for the routers, because rmpeer refuses a peer that was seen in the last five
 * minutes.
 */
const RATE = 10;

e2e(
  'three hosts allocate 3,000 distinct addresses, and the survivors take over the range of a dead host',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
    const [h1, h2, h3] = hosts;
    const args = [...ARGS, '--no-dns'];
    await startMesh(hosts, { password: PASSWORD, args, env: fasterClock(RATE) });
    // One host starts with only a quarter of the range, so it may need to request space from the
    // others.
    const given = await Promise.all(hosts.map((host) => allocateMany(host, 1000, 16)));
    assertDistinct(given.flat());
    const owned = await getAddressOwners(...hosts);
    assert.equal(owned.size, 3000);
    for (const host of hosts) {
      const shares = await waitFor('a ring of three owners', 10_000, async () => {
        const list = await getRangeShares(host);
        return list.length === 3 ? list : null;
      });
      assert.equal(
        shares.reduce((sum, { addresses }) => sum + addresses, 0),
        RANGE_ADDRESSES,
      );
    }

    const alive = await h1.weave('rmpeer', h3.name);
    assert.equal(alive.code, 1, `a live peer keeps its range: ${alive.stdout}`);
    assert.match(alive.stderr, new RegExp(`${h3.nickname} is alive`));
    await h3.stopRouter('SIGKILL');
    await waitFor('unreachable owner', 60_000, async () =>
      (await getRangeShares(h1)).some(({ peer, unreachable }) => peer === h3.name && unreachable),
    );
    const early = await h1.weave('rmpeer', h3.nickname);
    assert.match(early.stderr, /may come back/);
    const advice = await waitFor('the rmpeer suggestion', 120_000, async () =>
      /'weave (rmpeer [\d:a-f]+)' on an admin/.exec((await findings(h1)).join('\n')),
    );
    // The suggested command also works on another host.
    const answer = await waitFor('the range takeover', 30_000, async () => {
      const { code, stdout } = await h2.weave(...(advice[1] as string).split(' '));
      return code === 0 ? stdout : null;
    });
    assert.equal(answer.replace(/^\d+/, 'N'), `N IPs taken over from ${h3.name}\n`);
    for (const host of [h1, h2]) {
      await waitFor('a ring of two owners', 10_000, async () => {
        const shares = await getRangeShares(host);
        const total = shares.reduce((sum, { addresses }) => sum + addresses, 0);
        return shares.length === 2 && total === RANGE_ADDRESSES;
      });
    }
    // The dead host's addresses can be allocated again.
    const more = await allocateMany(h2, 1500, 16, 'more');
    assertDistinct([...(given[0] as string[]), ...(given[1] as string[]), ...more]);
    await getAddressOwners(h1, h2);
    // A host that leaves cleanly transfers its range to a peer.
    await h2.weaveOk('reset');
    await waitFor('a ring of one owner', 10_000, async () => {
      const [share, ...others] = await getRangeShares(h1);
      return share?.peer === h1.name && share.addresses === RANGE_ADDRESSES && others.length === 0;
    });
  },
);

e2e(
  'both sides of a partition keep allocating, with no duplicates after it heals',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1, h2] = hosts;
    await startMesh(hosts, { password: PASSWORD, args: ARGS });
    await Promise.all(hosts.map((host) => allocate(host, 'first')));
    // Claiming an address in the other host's range transfers its ownership.
    const moves = await h1.api('PUT', '/ip/mover/10.36.15.77/20');
    assert.deepEqual(moves, { status: 204, body: '' });
    const taken = await h2.api('PUT', '/ip/rival/10.36.15.77/20');
    assert.match(taken.body, /^Unable to claim: address 10\.36\.15\.77\/20 is owned by other peer/);
    // Reset established TCP connections as well, so that the test need not wait for a timeout.
    const cut = (from: Host): string => `add table inet cut; add chain inet cut in {
    type filter hook input priority -300; };
    add rule inet cut in tcp flags & rst == rst accept;
    add rule inet cut in ${nftMatch('saddr', from.address)} meta l4proto tcp reject with tcp reset;
    add rule inet cut in ${nftMatch('saddr', from.address)} drop`;
    lab.nft(h1.netns, cut(h2));
    lab.nft(h2.netns, cut(h1));
    for (const host of hosts) {
      await waitFor(`${host.label} to report an unreachable owner`, 60_000, async () =>
        (await getRangeShares(host)).some(({ unreachable }) => unreachable),
      );
    }
    const given = await Promise.all(hosts.map((host) => allocateMany(host, 200, 8)));
    assertDistinct(given.flat());
    for (const host of hosts) lab.nft(host.netns, 'delete table inet cut');
    await waitFullMesh(hosts, 60_000);
    for (const host of hosts) {
      await waitFor(`${host.label} to report all owners as reachable`, 30_000, async () =>
        (await getRangeShares(host)).every(({ unreachable }) => !unreachable),
      );
      assert.equal(await ipamSummary(host), 'ready');
    }
    assert.equal((await getAddressOwners(...hosts)).size, 403);
    // h1 allocates more than half of the range, which is possible only if h2 transfers space to it.
    assertDistinct([...given.flat(), ...(await allocateMany(h1, 2200, 16, 'more'))]);
  },
);
