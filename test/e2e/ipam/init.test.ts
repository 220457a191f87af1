/**
 * Tests IPAM initialisation by consensus, with observers and with seeds. Also covers conflicting
 * settings, and changes to the peer name or range.
 *
 *   [h1] ──┐
 *   [h2] ──┼── switch
 *   [h3] ──┘
 */
import assert from 'node:assert/strict';
import { readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { e2e } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import {
  allocate,
  assertDistinct,
  findings,
  getAddressOwners,
  getRangeShares,
  ipamSummary,
  startAllocation,
} from '../../support/lab/ipam.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { Workload } from '../../support/lab/workload.ts';
import { waitFor } from '../../support/wait.ts';

const RANGE = ['--ipalloc-range', '10.36.0.0/16'];
const init = (text: string): { args: string[] } => ({ args: [...RANGE, '--ipalloc-init', text] });

e2e(
  'the first allocation request starts IPAM consensus, which requires a majority of the peers',
  [],
  async (lab) => {
    const [h1, h2, h3] = switchedHosts(lab, 3).hosts as [Host, Host, Host];
    await h3.startRouter(init('consensus=1'));
    assert.equal(await ipamSummary(h3), 'idle', 'no vote before the first request');
    assert.equal(await allocate(h3, 'c1'), '10.36.0.1/16');
    assert.equal(await ipamSummary(h3), 'ready');
    await h3.stopRouter();

    await h1.startRouter(init('consensus=3'));
    const waiting = startAllocation(h1, 'c1');
    await waitFor('quorum', 5_000, async () =>
      (await ipamSummary(h1)).startsWith('awaiting consensus (quorum: 2, known: 1)'),
    );
    assert.match((await findings(h1)).join('\n'), /quorum|majority|agree|vote/i);
    // Only requests for addresses in the allocation range wait for consensus. Other operations
    // proceed, even on the same workload.
    const w1 = await Workload.attach(h1, 'w1', '10.37.0.99/16');
    assert.equal(await h1.weaveOk('detach', w1.cidr, w1.netns), '10.37.0.99\n');
    const attaching = h1.weave('attach', w1.netns);
    assert.equal(await h1.weaveOk('detach', w1.netns), '\n');
    assert.equal(await h1.weaveOk('hide'), '\n');
    assert.equal((await h1.api('DELETE', '/ip/c9')).status, 400);
    await h2.startRouter({ ...init('consensus=3'), peers: [h1.address] });
    const first = await waiting;
    assertDistinct([first, await allocate(h2, 'c2'), `${(await attaching).stdout.trim()}/16`]);
  },
);

e2e('an explicit address is refused if a disconnected host may be using it', [], async (lab) => {
  const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
  await h1.startRouter(init('consensus=1'));
  const { cidr } = await Workload.attach(h1, 'w1', '10.36.0.99/16');
  await h2.startRouter(init('observer'));
  const w2 = await Workload.attach(h2, 'w2', '10.37.0.2/16');

  // The second host has no ring yet, so the request waits until the hosts connect.
  const attaching = h2.weave('attach', cidr, w2.netns);
  await waitFor('a waiting request', 10_000, async () => (await ipamSummary(h2)) !== 'idle');
  await h2.weaveOk('connect', h1.address);
  assert.match((await attaching).stderr, /is owned by other peer/);

  await h1.stopRouter();
  const refused = await h2.weave('attach', cidr, w2.netns);
  assert.match(refused.stderr, /that peer is unreachable and may be using the address/);
  assert.doesNotMatch(await h2.weaveOk('ps', '--legacy'), /10\.36\.0\.99/);
});

e2e(
  'weave prime initialises IPAM in a fixed cluster whose hosts share one peer list',
  [],
  async (lab) => {
    const { hosts } = switchedHosts(lab, 3);
    const peers = hosts.map(({ address }) => address);
    for (const host of hosts) host.spawnRouter({ args: RANGE, peers });
    const [h1] = hosts as [Host];
    for (const host of hosts) {
      await waitFor('an IPAM ring', 20_000, async () => (await host.weave('prime')).code === 0);
    }
    assert.ok((await getRangeShares(h1)).length >= 2, 'nobody has begun alone');
    assertDistinct(await Promise.all(hosts.map((host) => allocate(host, 'c1'))));
    await getAddressOwners(...hosts);
  },
);

e2e(
  'an allocation request on a non-voting IPAM observer starts consensus among the other peers',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
    const [h1, h2, h3] = hosts;
    await h1.startRouter(init('observer'));
    await h2.startRouter({ ...init('observer'), peers: [h1.address] });
    const waiting = startAllocation(h1, 'c1');
    await waitFor('priming', 5_000, async () => (await ipamSummary(h1)) === 'priming');
    assert.equal(await ipamSummary(h2), 'idle');
    await h3.startRouter({ ...init('consensus=1'), peers: [h1.address, h2.address] });
    // h3 receives no request of its own. The observer's request makes it start consensus.
    const first = await waiting;
    assertDistinct([first, await allocate(h2, 'c2'), await allocate(h3, 'c3')]);
  },
);

e2e(
  'hosts with the same IPAM seed list compute the same ring without being connected',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
    const [h1, h2, h3] = hosts;
    // The order of seeds and any duplicates are ignored.
    await h1.startRouter(init(`seed=${h1.name},${h2.name}`));
    await h2.startRouter(init(`seed=${h2.name},${h1.name},${h2.name}`));
    const apart = [await allocate(h1, 'c1'), await allocate(h2, 'c2')];
    assertDistinct(apart);
    assert.deepEqual(apart, ['10.36.0.1/16', '10.36.128.0/16']);
    await h2.weaveOk('connect', h1.address);
    await h2.waitEstablished(h1);
    await h3.startRouter({ ...init(`seed=${h1.name},${h2.name}`), peers: [h1.address] });
    assertDistinct([...apart, await allocate(h3, 'c3')]);
    await getAddressOwners(...hosts);
  },
);

e2e(
  'IPAM rings with different seeds are merged only if they cover the same address range',
  [],
  async (lab) => {
    const [h1, h2, h3] = switchedHosts(lab, 3).hosts as [Host, Host, Host];
    await h1.startRouter(init(`seed=${h1.name}`));
    await h2.startRouter({ ...init(`seed=${h2.name}`), peers: [h1.address] });
    assertDistinct([await allocate(h2, 'c2'), await allocate(h1, 'c1')]);
    await waitFor('a single ring', 15_000, async () => {
      const [ours, theirs] = await Promise.all([getRangeShares(h1), getRangeShares(h2)]);
      return new Set([...ours, ...theirs].map(({ peer }) => peer)).size === 2;
    });
    const other = ['--ipalloc-range', '10.38.0.0/16', '--ipalloc-init', 'consensus=1'];
    await h3.startRouter({ args: other, peers: [h1.address] });
    await allocate(h3, 'c3');
    await waitFor('the reason', 15_000, async () =>
      (await findings(h3)).some((finding) =>
        finding.includes('Incompatible IP allocation ranges (received: 10.36.0.0/16'),
      ),
    );
    assert.match(await ipamSummary(h3), /^addresses conflict with /);
    // Connections stay established, and allocation continues.
    await h1.waitEstablished(h2);
    await h1.waitEstablished(h3);
    assertDistinct([await allocate(h1, 'd1'), await allocate(h2, 'd2')]);
  },
);

e2e(
  'IPAM state is backed up and reset when the peer name or an unused allocation range is changed',
  [],
  async (lab) => {
    const [h1] = switchedHosts(lab, 1).hosts as [Host];
    const restart = async (args: readonly string[]): Promise<void> => {
      await h1.stopRouter();
      await h1.startRouter({ args: [...args] });
    };
    const keepsOldFile = (): void => {
      const log = readFileSync(h1.router?.logPath ?? `${lab.folder}/h1.log`, 'utf8');
      const text =
        /stored IPAM state belongs to a different peer name or range.*ipam\.json\.other-peer-1/;
      assert.match(log, text);
    };
    const own = [...init('consensus=1').args];
    await h1.startRouter({ args: own });
    await allocate(h1, 'c1');
    await restart([...own, '--name', '7a:00:00:00:00:99']);
    assert.deepEqual(await getRangeShares(h1), []);
    keepsOldFile();
    // Restoring the backup restores the old allocations.
    const { code } = await lab.exec(h1.netns, [
      ...['cp', `${h1.folder}/dbipam.json.other-peer-1`, `${h1.folder}/dbipam.json`],
    ]);
    assert.equal(code, 0);
    await restart(own);
    assert.equal([...(await getAddressOwners(h1)).keys()].join(), '10.36.0.1');

    const otherRange = ['--ipalloc-range', '10.38.0.0/16'];
    await restart(otherRange);
    assert.equal(await allocate(h1, 'c2'), '10.36.0.2/16', 'c1 could not reach it otherwise');
    for (const ident of ['c1', 'c2'])
      assert.equal((await h1.api('DELETE', `/ip/${ident}`)).status, 204);
    await restart(otherRange);
    assert.deepEqual(await getRangeShares(h1), []);
    assert.equal(await allocate(h1, 'c1'), '10.38.0.1/16');
  },
);

e2e('the router refuses to start if the IPAM range overlaps a host route', [], async (lab) => {
  const [h1] = switchedHosts(lab, 1).hosts as [Host];
  lab.ip(h1.netns, ['route add 10.36.4.0/24 dev eth0']);
  const router = h1.spawnRouter(init('consensus=1'));
  assert.equal(await router.ended, 1);
  const log = readFileSync(router.logPath, 'utf8');
  const range = '--ipalloc-range 10.36.0.0/16';
  assert.ok(log.includes(`${range} overlaps this host's route to 10.36.4.0/24 over`), log);
  const { stdout } = await lab.exec(h1.netns, ['ip', '-o', 'link', 'show']);
  assert.doesNotMatch(stdout, /weave/, 'nothing was made');
  await h1.startRouter({ args: [...RANGE, '--ipalloc-allow-overlap'] });
  assert.equal(await allocate(h1, 'c1'), '10.36.0.1/16');
});

e2e('a first host that has lost its ring waits for the hosts that it knows', [], async (lab) => {
  const [h1, h2] = switchedHosts(lab, 2).hosts as [Host, Host];
  await h1.startRouter({ args: RANGE });
  await h2.startRouter({ args: RANGE, peers: [h1.address] });
  const used = await allocate(h2, 'c2');
  await h1.stopRouter();
  await h2.stopRouter();
  for (const name of ['json', 'journal'])
    rmSync(join(h1.folder, `dbipam.${name}`), { force: true });
  await h1.startRouter({ args: RANGE });
  const waiting = startAllocation(h1, 'c1');
  await waitFor('the request', 5_000, async () => (await ipamSummary(h1)) !== 'idle');
  assert.match(await ipamSummary(h1), /^awaiting consensus \(quorum: 2/);
  await h2.startRouter({ args: RANGE, peers: [h1.address] });
  assertDistinct([used, await waiting]);
});
