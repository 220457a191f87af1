/**
 * Compares allocator behaviour with the transcripts in `test/golden/ipam/`. A transcript lists
 * every message and allocation with its time, followed by each host's final status.
 *
 * @suite short
 */
import { test } from 'node:test';
import type { IpamInitMode } from '../../../ipam/allocator-types.ts';
import type { Mac } from '../../../lib/core/mac.ts';
import { type NumericIpv4Cidr, parseIpv4, parseIpv4Cidr } from '../../../lib/core/numeric-ipv4.ts';
import { formatPeerName, type PeerName } from '../../../lib/core/peer-name.ts';
import { assertGolden, showStatus } from '../../support/golden.ts';
import { ipamCheckLines } from '../../support/ipam-advice.ts';
import type { IpamHost } from '../world/ipam-host.ts';
import { IpamWorld, type IpamWorldOptions } from '../world/ipam-world.ts';
import { SeededRandom } from '../world/seeded-random.ts';

const SECOND = 1_000;
const MINUTE = 60 * SECOND;

const IPAM: IpamWorldOptions = {
  hosts: 3,
  universe: parseIpv4Cidr('10.32.0.0/27'),
  init: () => ({ mode: 'consensus', peers: null }),
  reclaimAfterMs: null,
  loss: 0,
  maxDelayMs: 1,
};

function endOf(world: IpamWorld): string[] {
  const { journal, nowMs } = world;
  const states = world.up.flatMap((host) => [
    ...showStatus(`host${host.name}`, host.status()),
    ...showStatus(`host${host.name}`, host.allocator?.counters ?? {}),
    ...ipamCheckLines(host.allocator, nowMs),
  ]);
  return [...(journal ?? []), ...states];
}

test('a simulation of IPAM consensus, exhaustion, release and takeover matches the golden transcript', () => {
  const world = new IpamWorld({ ...IPAM, apart: true }, new SeededRandom(3));
  world.journal = [];
  const [a, b, c] = world.hosts as IpamHosts;
  for (const host of world.hosts) world.start(host);
  a.allocate();
  world.heal();
  world.run(5 * SECOND);
  for (let i = 0; i < 11; i++) for (const host of world.hosts) host.allocate();
  world.run(10 * SECOND);
  for (const workload of [...a.workloads.values()].slice(0, 5)) a.release(workload);
  world.run(10 * SECOND);
  world.restart(b);
  world.run(5 * SECOND);
  world.kill(c);
  world.run(MINUTE);
  a.takeOver(3 as PeerName);
  world.run(30 * SECOND);
  b.leave();
  world.run(10 * SECOND);
  assertGolden('ipam/life', endOf(world));
});

test('a simulated merge of two networks with duplicate addresses matches the golden transcript', () => {
  const options = { ...IPAM, hosts: 4, apart: true, targets: () => 0, reclaimAfterMs: 5 * MINUTE };
  const world = new IpamWorld(options, new SeededRandom(4));
  world.journal = [];
  for (const host of world.hosts) world.start(host);
  world.link(1 as PeerName, 2 as PeerName);
  world.link(3 as PeerName, 4 as PeerName);
  for (const host of world.hosts) for (let i = 0; i < 3; i++) host.allocate();
  world.run(20 * SECOND);
  world.link(2 as PeerName, 3 as PeerName);
  world.run(40 * SECOND);
  const lines = endOf(world);
  world.journal = [];
  for (const host of world.hosts) {
    for (const workload of [...host.workloads.values()]) host.release(workload);
  }
  world.run(MINUTE);
  const [first] = world.hosts;
  if (first !== undefined) world.suspend(first);
  world.run(7 * MINUTE, 20 * SECOND);
  if (first !== undefined) world.wake(first);
  world.heal();
  world.run(2 * MINUTE);
  assertGolden('ipam/meeting', [...lines, ...endOf(world)]);
});

test('the output of weave ipam check matches the golden transcript during and after each IPAM fault', () => {
  const consensus = (peers: number | null): IpamInitMode => ({ mode: 'consensus', peers });
  const lines: string[] = [];
  const recordStatus = (what: string, world: IpamWorld): void => {
    lines.push(`== ${what}`);
    for (const host of world.up) {
      const { summary, pauseReason: held } = host.status();
      lines.push(`host${host.name}: ${summary}, ${held}`);
      for (const text of ipamCheckLines(host.allocator, world.nowMs)) lines.push(`  ${text}`);
    }
  };
  const start = (options: Partial<IpamWorldOptions>): [IpamWorld, ...IpamHost[]] => {
    const world = new IpamWorld({ ...IPAM, ...options }, new SeededRandom(6));
    return [world, ...world.hosts];
  };
  const [alone, first] = start({ hosts: 1, init: () => consensus(3) });
  first?.allocate();
  alone.run(20 * SECOND);
  recordStatus('one of three that vote', alone);
  const [watching, observer] = start({ hosts: 1, init: () => ({ mode: 'observer' }) });
  observer?.allocate();
  watching.run(20 * SECOND);
  recordStatus('an observer', watching);
  const universeOf = (host: PeerName): NumericIpv4Cidr => parseIpv4Cidr(`10.32.0.0/${26 + host}`);
  const [unlike, ...differing] = start({ hosts: 2, universeOf });
  for (const host of differing) host.allocate();
  unlike.run(20 * SECOND);
  recordStatus('different ranges', unlike);

  const [world, a, b, c] = start({ reclaimAfterMs: 5 * MINUTE }) as [IpamWorld, ...IpamHosts];
  for (let i = 0; i < 9; i++) for (const host of world.hosts) host.allocate();
  world.run(3 * MINUTE);
  const unmanaged = { address: parseIpv4('10.32.0.30'), mac: 0x0a0b_0c0d_0e0f as Mac };
  b.allocator?.recordUnmanaged(unmanaged, world.nowMs);
  for (let i = 0; i < 4; i++) a.allocate();
  world.run(20 * SECOND);
  recordStatus('nearly full, and a stranger', world);
  world.cutOff(c);
  a.claim(parseIpv4('10.32.0.25'));
  c.allocate();
  world.run(3 * MINUTE, 20 * SECOND);
  recordStatus('cut off for three minutes', world);
  world.run(3 * MINUTE, 20 * SECOND);
  recordStatus('cut off for six', world);
  b.allocator?.forgetUnmanaged(unmanaged.address, world.nowMs);
  world.heal();
  world.run(MINUTE);
  recordStatus('healed', world);
  world.clone(b);
  world.run(10 * SECOND);
  recordStatus('b is there twice', world);
  assertGolden('ipam/check', lines);
});

test('a simulation of IPAM peer removal and of paused allocation after a restart matches the golden transcript', () => {
  const world = new IpamWorld(IPAM, new SeededRandom(7));
  world.journal = [];
  const note = (): void => {
    const held = world.up.map((host) => `host${host.name} ${host.status().pauseReason}`);
    world.journal?.push(`${world.nowMs} held: ${held.join(', ')}`);
  };
  const [a, b, c] = world.hosts as IpamHosts;
  for (const host of world.hosts) host.allocate();
  world.run(10 * SECOND);
  for (const name of [a.name, b.name, 9 as PeerName]) a.removeAsAdvised(formatPeerName(name));
  world.run(10 * SECOND);
  world.kill(c);
  world.run(SECOND);
  a.removeAsAdvised(formatPeerName(c.name));
  world.run(2 * MINUTE);
  a.removeAsAdvised(formatPeerName(c.name));
  b.removeAsAdvised(formatPeerName(c.name));
  world.run(MINUTE);
  world.stop(b);
  world.restart(a);
  for (let i = 0; i < 8; i++) {
    note();
    a.allocate();
    world.run(10 * SECOND);
  }
  world.start(b);
  note();
  world.run(10 * SECOND);
  note();
  world.kill(b);
  world.run(2 * MINUTE);
  a.takeOver(b.name);
  a.allocate();
  world.run(6 * MINUTE, 20 * SECOND);
  a.removeAsAdvised(formatPeerName(b.name));
  for (const { name } of [b, c]) a.takeOver(name, true);
  world.run(10 * SECOND);
  assertGolden('ipam/departures', endOf(world));
});

type IpamHosts = [IpamHost, IpamHost, IpamHost];
