/**
 * Tests IGMP snooping on the bridge. The test takes the place of the router and sends the IGMP
 * queries.
 *
 *   listener, idle ── bridge weave ── TAP device: the test
 */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { systemClock } from '../../../lib/core/clock.ts';
import { doubtAllFacts } from '../../../lib/core/facts.ts';
import { Tap } from '../../../lib/sys/ethernet/tap.ts';
import { NativeMemory } from '../../../lib/sys/native-memory.ts';
import { withNetns } from '../../../lib/sys/netns.ts';
import { PodAgent } from '../../support/policies/kernel/agent.ts';
import { requireNetns, requireTool, requireTun } from '../../support/requirements.ts';
import {
  EtherType,
  ethernet,
  igmpQuery,
  ipv4,
  ipv6,
  linkLocal,
  marked,
  markOf,
  mldQuery,
  Protocol,
  udp,
} from '../../support/traffic/frames.ts';
import { holdFor, waitFor } from '../../support/wait.ts';
import { HostFixture, run } from './rig.ts';

const LIMIT_MS = 5000;
const OTHER_HOST = '02:00:00:00:00:09';
const GROUP = { ip: '239.1.2.3', mac: '01:00:5e:01:02:03' };
const UNKNOWN = { ip: '239.1.2.4', mac: '01:00:5e:01:02:04' };
const LINK_GROUP = { ip: '224.0.0.251', mac: '01:00:5e:00:00:fb' };
const IPV6_GROUP = { ip: 'ff05::1:2', mac: '33:33:00:01:00:02' };

class Fixture {
  readonly #tap: Tap;
  readonly #memory = new NativeMemory(2048);
  readonly listener: PodAgent;
  readonly idle: PodAgent;
  #lastMark = 0;

  constructor(t: TestContext, tap: Tap, [listener, idle]: readonly [string, string]) {
    this.#tap = tap;
    const agentOf = (netns: string) =>
      new PodAgent({ onClose: (undo) => t.after(undo) }, netns, { device: 'ethwe' });
    [this.listener, this.idle] = [agentOf(listener), agentOf(idle)];
  }

  write(frame: Uint8Array): void {
    this.#memory.bytes.set(frame);
    assert.equal(this.#tap.write(this.#memory.bytes.subarray(0, frame.length)), frame.length);
  }

  /** Drains the TAP device, and returns the marks of the frames read. */
  read(): Set<number | null> {
    const marks = new Set<number | null>();
    for (;;) {
      const bytes = this.#tap.read(this.#memory, 0, 2048);
      if (bytes <= 0) return marks;
      marks.add(markOf(this.#memory.bytes.subarray(0, bytes)));
    }
  }

  frameTo(group: { readonly ip: string; readonly mac: string }, mark: number): Buffer {
    const isIpv6 = group.ip.includes(':');
    const ips = { from: isIpv6 ? linkLocal(OTHER_HOST) : '10.2.1.9', to: group.ip };
    const datagram = udp(ips, [5000, 5000], marked(mark));
    const packet = isIpv6 ? ipv6(ips, Protocol.udp, datagram) : ipv4(ips, Protocol.udp, datagram);
    const type = isIpv6 ? EtherType.ipv6 : EtherType.ipv4;
    return ethernet({ from: OTHER_HOST, to: group.mac }, type, packet);
  }

  /**
   * Sends a frame to the group from a remote host, and returns whether each of the two workloads
   * received it.
   */
  async reached(group: { readonly ip: string; readonly mac: string }): Promise<[boolean, boolean]> {
    const mark = ++this.#lastMark;
    const last = ++this.#lastMark;
    this.write(this.frameTo(group, mark));
    this.write(this.frameTo(LINK_GROUP, last));
    const both = [this.listener, this.idle] as const;
    for (const agent of both) {
      await waitFor('the flooded marker frame', LIMIT_MS, async () =>
        (await agent.seen()).has(last),
      );
    }
    return [(await both[0].seen()).has(mark), (await both[1].seen()).has(mark)];
  }

  /** Waits until a workload's frame to the group reaches the TAP device. */
  async leaves(group: { readonly ip: string; readonly mac: string }): Promise<void> {
    const mark = ++this.#lastMark;
    await this.idle.frames([this.frameTo(group, mark)]);
    await waitFor('the frame at the router', LIMIT_MS, () => this.read().has(mark));
  }
}

test('the bridge forwards IPv4 multicast only to group members, and floods IPv6 multicast', async (t) => {
  if (!requireNetns(t) || !requireTun(t) || !requireTool(t, 'nft')) return;
  const rig = await HostFixture.create(t);
  const workloads = [await rig.addNetns('listener'), await rig.addNetns('idle')] as const;
  const network = await rig.up();
  const tap = withNetns(`/run/netns/${rig.host}`, () => Tap.open({ name: 'vethwe-tap' }));
  t.after(() => tap.close());
  await network.attachTap();
  for (const [index, netns] of workloads.entries()) {
    await network.interfaceManager.attach(netns, [`10.2.1.${index + 1}/24`], {
      multicastRoute: true,
    });
  }
  const join = ['addr', 'add', `${GROUP.ip}/32`, 'dev', 'ethwe', 'autojoin'];
  await run('ip', '-n', workloads[0], ...join);
  const fixture = new Fixture(t, tap, workloads);
  await Promise.all([fixture.listener.ready, fixture.idle.ready]);

  const snoops = async () =>
    /mcast_snooping 1/.test(await rig.ip('-d', 'link', 'show', 'dev', 'weave'));
  const nowMs = systemClock.nowMs;
  const reconcileAfter = async (elapsedMs: number): Promise<void> => {
    const mock = t.mock.method(systemClock, 'nowMs', () => nowMs() + elapsedMs);
    doubtAllFacts();
    await network.reconcile();
    mock.mock.restore();
  };
  await reconcileAfter(240_000);
  assert.equal(await snoops(), false, 'the kernel may have just disabled snooping');
  await reconcileAfter(300_000);
  assert.equal(await snoops(), true);
  assert.deepEqual(
    await fixture.reached(UNKNOWN),
    [true, true],
    'multicast is flooded until the first IGMP query',
  );

  const query = ipv4({ from: '0.0.0.0', to: '224.0.0.1' }, Protocol.igmp, igmpQuery('0.0.0.0', 1));
  const macs = { from: OTHER_HOST, to: '01:00:5e:00:00:01' };
  fixture.write(ethernet(macs, EtherType.ipv4, query));
  await waitFor(
    'multicast filtering to start',
    LIMIT_MS,
    async () => !(await fixture.reached(UNKNOWN))[0],
  );
  // The listener's report may arrive just after the bridge has started to filter.
  await waitFor('the membership', LIMIT_MS, async () => (await fixture.reached(GROUP))[0]);
  assert.deepEqual(await fixture.reached(GROUP), [true, false]);
  assert.deepEqual(await fixture.reached(UNKNOWN), [false, false]);
  await fixture.leaves(UNKNOWN);

  // A workload cannot end another's membership with a forged query that only the bridge processes.
  const mac = '02:00:00:00:00:08';
  const ends = { from: '10.2.1.2', to: '10.2.1.77' };
  const forged = ipv4(ends, Protocol.igmp, igmpQuery(GROUP.ip, 1), { ttl: 1 });
  await fixture.idle.frames([ethernet({ from: mac, to: GROUP.mac }, EtherType.ipv4, forged)]);
  await holdFor(500);
  assert.deepEqual(await fixture.reached(GROUP), [true, false]);

  // An MLD query from a workload does not enable IPv6 filtering, even with a VLAN 0 tag.
  const mldPacket = mldQuery(linkLocal(mac));
  const toAll = { from: mac, to: '33:33:00:00:00:01' };
  await fixture.idle.frames(
    [[], [0]].map((tags) => ethernet(toAll, EtherType.ipv6, mldPacket, tags)),
  );
  await holdFor(300);
  assert.deepEqual(await fixture.reached(IPV6_GROUP), [true, true]);
});
