/**
 * Tests detection of addresses that are in use without IPAM's knowledge: configured manually,
 * requested statically on two hosts, or assigned while IPAM is disabled.
 *
 *   w1 ── [h1] ── [h2] ── w2
 */
import assert from 'node:assert/strict';
import { e2e, startMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { findings, getAddressOwners, ipamSummary } from '../../support/lab/ipam.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { Workload } from '../../support/lab/workload.ts';
import { SAFETY_VIOLATION } from '../../support/safety.ts';
import { waitFor } from '../../support/wait.ts';

const ARGS = ['--ipalloc-range', '10.36.0.0/24', '--ipalloc-init', 'consensus=2'];
const FIXED = '10.99.0.7/24';

e2e(
  'IPAM skips or reports an address that was configured manually on a workload',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1, h2] = hosts;
    await startMesh(hosts, { args: ARGS });
    const w1 = await Workload.attach(h1, 'w1', FIXED);
    const w2 = await Workload.attach(h2, 'w2', '10.99.0.8/24');
    await waitFor('reply across hosts', 10_000, () => w1.reaches(w2.address));
    // The first address that each host would allocate.
    const taken = ['10.36.0.1', '10.36.0.128'];
    for (const address of taken) lab.ip(w1.netns, [`address add ${address}/24 dev ethwe`]);
    const near = await Workload.join(h1, 'near');
    assert.ok(!taken.includes(near.address), `${SAFETY_VIOLATION}: ${near.address}`);
    const text = (await findings(h1)).join('\n');
    assert.match(
      text,
      /10\.36\.0\.\d+ is excluded from allocation: the device with MAC .* is using it/,
    );
    assert.equal(await ipamSummary(h1), 'ready');
    // On a busy machine the remote ARP reply may arrive too late. In that case the conflict must be
    // reported.
    const far = await Workload.join(h2, 'far');
    const isExcluded = !taken.includes(far.address);
    await waitFor('the warning', 30_000, async () => {
      const found = (await findings(h2)).join('\n');
      return /MAC .* is using it|in use twice: here by .*far, and by an unmanaged device/.test(
        found,
      );
    });
    const summary = await ipamSummary(h2);
    assert.match(summary, isExcluded ? /^ready$/ : /^addresses conflict with an unknown host/);
  },
);

e2e(
  'a static address that is in use on another host is refused unless --anycast is given',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1, h2] = hosts;
    await startMesh(hosts, { args: ARGS });
    await Workload.attach(h1, 'w1', FIXED);
    const other = lab.addNetns('w2');
    const refused = await h2.weave('attach', FIXED, other);
    assert.notEqual(refused.code, 0, SAFETY_VIOLATION);
    assert.match(refused.stderr, /10\.99\.0\.7\/24 already in use at .*host1.* by .*w1.*anycast/);
    assert.equal((await getAddressOwners(h2)).size, 0);
    await h2.weaveOk('attach', FIXED, '--anycast', other);
    const inside = await h2.weave('attach', '10.36.0.9/24', '--anycast', other);
    assert.match(
      inside.stderr,
      /cannot use 10\.36\.0\.9\/24 as an anycast address.*10\.36\.0\.0\/24/,
    );
    // No conflict is reported if one side uses --anycast, even after a restart.
    await h2.stopRouter();
    await h2.startRouter({ args: ARGS, peers: [h1.address] });
    await h1.waitEstablished(h2);
    for (const host of hosts) assert.deepEqual(await findings(host), []);
  },
);

e2e(
  'with IPAM disabled, attach detects a duplicate address by probing the network',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1, h2] = hosts;
    await startMesh(hosts, { args: ['--ipalloc-range='] });
    const w1 = await Workload.attach(h1, 'w1', FIXED);
    const w2 = await Workload.attach(h2, 'w2', '10.99.0.8/24');
    await waitFor('reply across hosts', 10_000, () => w2.reaches(w1.address));
    // Retry, because the ARP reply may arrive too late on a busy machine.
    const refused = await waitFor('the attach to be refused', 60_000, async () => {
      const answer = await h2.weave('attach', FIXED, w2.netns);
      if (answer.code === 0) await h2.weaveOk('detach', FIXED, w2.netns);
      return answer.code === 0 ? null : answer;
    });
    assert.match(refused.stderr, /10\.99\.0\.7\/24 is already in use by an interface with MAC /);
    assert.equal(
      await h1.weaveOk('attach', FIXED, w1.netns),
      '10.99.0.7\n',
      'the owner can attach with its address again',
    );
    await h2.weaveOk('attach', FIXED, '--anycast', w2.netns);
  },
);

e2e(
  'a manually configured address can move to another host across router restarts',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 2).hosts as [Host, Host];
    const [h1, h2] = hosts;
    await startMesh(hosts, { args: ARGS });
    const w1 = await Workload.attach(h1, 'w1', FIXED);
    const w2 = await Workload.attach(h2, 'w2', '10.99.0.8/24');
    const moving = '10.36.0.77';
    const move = async (host: Host, to: string, peers: readonly string[]): Promise<void> => {
      lab.ip(to, [`addr add ${moving}/24 dev ethwe`]);
      await host.stopRouter();
      await host.startRouter({ args: ARGS, peers });
      assert.ok((await getAddressOwners(host)).has(moving));
    };
    await move(h1, w1.netns, [h2.address]);
    lab.ip(w1.netns, [`addr del ${moving}/24 dev ethwe`]);
    await move(h2, w2.netns, [h1.address]);
    await waitFor(
      'release by the first host',
      30_000,
      async () => !(await getAddressOwners(h1)).has(moving),
    );
    await waitFor('IPAM to become ready', 30_000, async () => (await ipamSummary(h2)) === 'ready');
    assert.ok((await getAddressOwners(h2)).has(moving));
  },
);
