/**
 * The bridge sends IPv4 groups only to ports that listen; the test asks for them, as routers do.
 *
 *   listener, idle ── bridge weave ── TAP device: the test
 */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { Tap } from '../../../sys/ethernet/tap.js';
import { Memory } from '../../../sys/memory.js';
import { withNetns } from '../../../sys/netns.js';
import { PodAgent } from '../../support/policies/kernel/agent.js';
import { requireNetns, requireTool, requireTun } from '../../support/requirements.js';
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
} from '../../support/traffic/frames.js';
import { holdFor, waitFor } from '../../support/wait.js';
import { HostRig, run } from './rig.js';

const LIMIT_MS = 5000;
const OTHER_HOST = '02:00:00:00:00:09';
const GROUP = { ip: '239.1.2.3', mac: '01:00:5e:01:02:03' };
const UNKNOWN = { ip: '239.1.2.4', mac: '01:00:5e:01:02:04' };
const LINK_GROUP = { ip: '224.0.0.251', mac: '01:00:5e:00:00:fb' };
const IPV6_GROUP = { ip: 'ff05::1:2', mac: '33:33:00:01:00:02' };

class Stage {
  readonly #tap: Tap;
  readonly #memory = new Memory(2048);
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
    assert.equal(this.#tap.write(this.#memory.address, frame.length), frame.length);
  }

  /** @returns marks of what has come out of the bridge. */
  read(): Set<number | null> {
    const marks = new Set<number | null>();
    for (;;) {
      const bytes = this.#tap.read(this.#memory.address, 2048);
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

  /** @returns whether frames of another host reach the two workloads. */
  async reached(group: { readonly ip: string; readonly mac: string }): Promise<[boolean, boolean]> {
    const [mark, last] = [++this.#lastMark, ++this.#lastMark];
    this.write(this.frameTo(group, mark));
    this.write(this.frameTo(LINK_GROUP, last));
    const both = [this.listener, this.idle] as const;
    for (const agent of both) {
      await waitFor('a frame for all', LIMIT_MS, async () => (await agent.seen()).has(last));
    }
    return [(await both[0].seen()).has(mark), (await both[1].seen()).has(mark)];
  }

  /** Whether what a workload sends reaches other hosts. */
  async leaves(group: { readonly ip: string; readonly mac: string }): Promise<void> {
    const mark = ++this.#lastMark;
    await this.idle.frames([this.frameTo(group, mark)]);
    await waitFor('the frame at the router', LIMIT_MS, () => this.read().has(mark));
  }
}

test('IPv4 groups reach the ports that listen, all others all ports', async (t) => {
  if (!requireNetns(t) || !requireTun(t) || !requireTool(t, 'nft')) return;
  const rig = await HostRig.create(t);
  const workloads = [await rig.addNetns('listener'), await rig.addNetns('idle')] as const;
  const network = await rig.up();
  const tap = withNetns(`/run/netns/${rig.host}`, () => Tap.open({ name: 'vethwe-tap' }));
  t.after(() => tap.close());
  await network.attachTap();
  for (const [index, netns] of workloads.entries()) {
    await network.weaveAttach.attach(netns, [`10.2.1.${index + 1}/24`], { multicastRoute: true });
  }
  const join = ['addr', 'add', `${GROUP.ip}/32`, 'dev', 'ethwe', 'autojoin'];
  await run('ip', '-n', workloads[0], ...join);
  const stage = new Stage(t, tap, workloads);
  await Promise.all([stage.listener.ready, stage.idle.ready]);

  const snoops = async () =>
    /mcast_snooping 1/.test(await rig.ip('-d', 'link', 'show', 'dev', 'weave'));
  await network.reconcile(0);
  await network.reconcile(299_999);
  assert.equal(await snoops(), false, 'the kernel may have just turned it off');
  await network.reconcile(300_000);
  assert.equal(await snoops(), true);
  assert.deepEqual(await stage.reached(UNKNOWN), [true, true], 'nobody has asked yet');

  const query = ipv4({ from: '0.0.0.0', to: '224.0.0.1' }, Protocol.igmp, igmpQuery('0.0.0.0', 1));
  const macs = { from: OTHER_HOST, to: '01:00:5e:00:00:01' };
  stage.write(ethernet(macs, EtherType.ipv4, query));
  await waitFor('the filter', LIMIT_MS, async () => !(await stage.reached(UNKNOWN))[0]);
  assert.deepEqual(await stage.reached(GROUP), [true, false]);
  assert.deepEqual(await stage.reached(UNKNOWN), [false, false]);
  await stage.leaves(UNKNOWN);

  // A workload can't end the membership of another one by a question that only the bridge hears.
  const mac = '02:00:00:00:00:08';
  const ends = { from: '10.2.1.2', to: '10.2.1.77' };
  const forged = ipv4(ends, Protocol.igmp, igmpQuery(GROUP.ip, 1), { ttl: 1 });
  await stage.idle.frames([ethernet({ from: mac, to: GROUP.mac }, EtherType.ipv4, forged)]);
  await holdFor(500);
  assert.deepEqual(await stage.reached(GROUP), [true, false]);

  // A workload that asks for IPv6 groups does not make the bridge filter them. An empty VLAN tag
  // changes nothing.
  const question = mldQuery(linkLocal(mac));
  const toAll = { from: mac, to: '33:33:00:00:00:01' };
  await stage.idle.frames([[], [0]].map((tags) => ethernet(toAll, EtherType.ipv6, question, tags)));
  await holdFor(300);
  assert.deepEqual(await stage.reached(IPV6_GROUP), [true, true]);
});
