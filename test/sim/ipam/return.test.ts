/** Tests what a host does when it returns after an outage, and what it reports during one. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { formatProblem } from '../../../lib/core/problem.ts';
import { IpamRig } from '../world/ipam-rig.ts';

const ADMINS = [1, 2] as PeerName[];
const WORKERS = [3, 4] as PeerName[];

/** Starts two admins, and two workers that each have the workloads `db` and `web`. */
function start(ephemeralPeers = WORKERS): IpamRig {
  const rig = new IpamRig(ADMINS, { universe: '10.32.0.0/12', ephemeralPeers });
  for (const worker of WORKERS) {
    rig.add(worker, null);
    rig.introduce();
    rig.gossip();
    for (const ident of ['db', 'web']) rig.allocate(worker, ident);
    rig.pass(10_000);
  }
  return rig;
}

function setDown(rig: IpamRig, peers: readonly PeerName[]): void {
  rig.down.clear();
  for (const peer of peers) rig.down.add(peer);
  rig.introduce();
}

/** Takes over the workers' ranges, and reuses the address of each `db`. Returns those addresses. */
function takeOverWorkers(rig: IpamRig): string[] {
  const taken = WORKERS.map((worker) => rig.addressesOf(worker)[0] as string);
  setDown(rig, WORKERS);
  rig.pass(60_000);
  for (const worker of WORKERS) {
    rig.get(1).allocator.takeOver(`host${worker}`, { force: false, isDeleted: true }, rig.nowMs);
    rig.pass(10_000);
  }
  for (const address of taken) rig.claim(1, address, address);
  rig.pass(10_000);
  assert.deepEqual(rig.addressesOf(1), taken);
  return taken;
}

function restart(rig: IpamRig, worker: PeerName): void {
  rig.add(worker, rig.get(worker).disk);
}

function settle(rig: IpamRig): void {
  for (let i = 0; i < 10; i++) {
    rig.gossip();
    rig.pass(2_000);
  }
}

const problemsOf = (rig: IpamRig, peer: number): string =>
  rig.get(peer).allocator.listProblems(rig.nowMs).map(formatProblem).join('\n');

for (const kind of ['ephemeral', 'permanent']) {
  test(`a returning ${kind} host sends no traffic until a slow vote on its ranges has ended`, () => {
    const rig = start(kind === 'ephemeral' ? WORKERS : []);
    const [taken] = takeOverWorkers(rig);
    rig.down.delete(3 as PeerName);
    restart(rig, 3 as PeerName);
    // The second admin is in the topology, but its messages are lost for three seconds.
    for (let i = 0; i < 30; i++) {
      for (const peer of [1, 3]) rig.get(peer).allocator.handlePeersChanged(rig.nowMs);
      rig.pass(100, false);
      rig.down.add(2 as PeerName);
      rig.gossip();
      rig.down.delete(2 as PeerName);
      assert.ok(rig.get(3).allocator.isCheckingConflicts || rig.get(3).strays.length > 0);
    }
    rig.introduce();
    settle(rig);
    assert.deepEqual(rig.get(3).strays, [taken]);
  });
}

for (const delayMs of [3_000, 60_000]) {
  test(`expired hosts that meet each other ${delayMs} ms before an admin are renumbered`, () => {
    const rig = start();
    const taken = takeOverWorkers(rig);
    setDown(rig, ADMINS);
    for (const worker of WORKERS) restart(rig, worker);
    rig.introduce();
    rig.gossip();
    rig.pass(delayMs);
    assert.equal(rig.get(3).allocator.isCheckingConflicts, delayMs < 5_000);
    setDown(rig, []);
    settle(rig);
    assert.deepEqual(
      WORKERS.flatMap((worker) => rig.get(worker).strays),
      taken,
    );
  });
}

test('a host that has lost its ranges gets a reserve for the next outage', () => {
  for (const ephemeralPeers of [WORKERS, []]) {
    const rig = start(ephemeralPeers);
    takeOverWorkers(rig);
    setDown(rig, [4 as PeerName]);
    settle(rig);
    setDown(rig, [...ADMINS, 4 as PeerName]);
    assert.match(rig.allocate(3, 'late') ?? 'pending', /^10\./);
  }
});

test('a refused subnet is not reported again in the next outage', () => {
  const rig = start();
  setDown(rig, ADMINS);
  rig.allocate(3, 'new', '10.47.7.0/24');
  rig.pass(20_000);
  assert.match(problemsOf(rig, 3), /no address can be allocated in 10.47.7.0\/24/);
  setDown(rig, []);
  settle(rig);
  setDown(rig, ADMINS);
  rig.pass(20_000);
  assert.doesNotMatch(problemsOf(rig, 3), /10.47.7.0/);
});
