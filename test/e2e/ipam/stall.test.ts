/**
 * Freezes a router, like a paused VM, while another host takes over its range. After resuming, it
 * must not allocate duplicates, even for requests that were already pending.
 * `IPAM_STALL_SECONDS` sets the length of the pause.
 *
 *   [h1] ──┐
 *   [h2] ──┼── switch
 *   [h3] ──┘
 */
import assert from 'node:assert/strict';
import { STALL_THRESHOLD_MS } from '../../../ipam/io/stall-detection.ts';
import { e2e, PASSWORD, startMesh } from '../../support/e2e.ts';
import type { Host } from '../../support/lab/host.ts';
import { allocate, allocateMany, assertDistinct, keepAllocating } from '../../support/lab/ipam.ts';
import { switchedHosts } from '../../support/lab/topologies.ts';
import { nftMatch } from '../../support/lab/underlay.ts';
import { holdFor, waitFor } from '../../support/wait.ts';

const ARGS = ['--ipalloc-range', '10.36.0.0/20', '--ipalloc-init', 'consensus=3', '--no-dns'];
const given = Number(process.env['IPAM_STALL_SECONDS'] ?? 0) * 1000;
const PAUSE_MS = Math.max(given, STALL_THRESHOLD_MS + 3_000);
const MEANWHILE = 200;

e2e(
  'a router that resumes after a freeze does not allocate from a range that another peer took over',
  [],
  async (lab) => {
    const hosts = switchedHosts(lab, 3).hosts as [Host, Host, Host];
    const [h1, h2, h3] = hosts;
    await startMesh(hosts, { password: PASSWORD, args: ARGS });
    await Promise.all(hosts.map((host) => allocate(host, 'first')));
    const load = keepAllocating([h3], 4);
    await waitFor('some addresses', 30_000, async () => load.given.length > 20);
    const pid = h3.router?.pid as number;
    process.kill(pid, 'SIGSTOP');
    const stoppedMs = performance.now();
    // Reset TCP connections, so that the peers detect the loss on their next message instead of
    // timing out.
    const refuse = ({ address }: Host): string =>
      `add rule inet cut in ${nftMatch('saddr', address)} tcp dport 6783 reject with tcp reset;
     add rule inet cut in ${nftMatch('saddr', address)} tcp sport 6783 reject with tcp reset;`;
    const chain = 'add chain inet cut in { type filter hook input priority -300; };';
    lab.nft(h3.netns, `add table inet cut; ${chain} ${refuse(h1)} ${refuse(h2)}`);
    await waitFor(
      'the range takeover',
      120_000,
      async () => (await h1.api('DELETE', `/peer/${h3.nickname}?deleted=true`)).status === 200,
    );
    // Allocate the addresses that h3 would allocate next.
    const meanwhile = await allocateMany(h1, MEANWHILE, 8, 'meanwhile');
    const range = await h1.api('GET', '/status/ipam');
    assert.doesNotMatch(range.body, new RegExp(h3.name));
    await holdFor(Math.max(0, PAUSE_MS - (performance.now() - stoppedMs)));
    lab.nft(h3.netns, 'delete table inet cut');
    // Count only now, because replies that were sent before the freeze may be read after it.
    const before = load.given.length;
    process.kill(pid, 'SIGCONT');
    await waitFor('more addresses', 60_000, async () => load.given.length > before + 20);
    await load.stop();
    const after = load.given.slice(before).map(({ cidr }) => cidr);
    assertDistinct([...meanwhile, ...after]);
  },
);
