/**
 * Tests that the nodes of a Kubernetes cluster found one network, and never give out an address
 * twice, whatever happens to their disks, their names, the mesh and etcd.
 *
 * @safety
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { NETWORK } from '../../../features/kubernetes/node/cluster-record.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { FoundingWorld, permitsFounding, type SimulatedNode } from '../world/founding-world.ts';
import { listSeeds, SeededRandom } from '../world/seeded-random.ts';

const SECOND = 1_000;
const MINUTE = 60_000;
/** The longest time between two reads of the ConfigMap by a node that has no question. */
const RESYNC_MS = 10 * MINUTE;

type Trio = [SimulatedNode, SimulatedNode, SimulatedNode];

/** Advances time, and fails as soon as two pods have the same address. */
const run = (world: FoundingWorld, durationMs: number): Promise<void> =>
  world.run(durationMs, () => assert.deepEqual(world.listDuplicates(), []));

/** Adds pods to every node that starts pods, and returns how many of them got an address. */
async function addPods(world: FoundingWorld, count = 3): Promise<number[]> {
  const before = world.nodes.map(({ host }) => host.workloads.size);
  for (const node of world.nodes) for (let i = 0; i < count; i++) node.addPod();
  await run(world, 10 * SECOND);
  return world.nodes.map(({ host }, index) => host.workloads.size - (before[index] ?? 0));
}

async function startCluster(nodeCount: number, seed = 1): Promise<FoundingWorld> {
  const world = new FoundingWorld(nodeCount, new SeededRandom(seed));
  for (const node of world.nodes) node.start();
  await run(world, 30 * SECOND);
  assert.deepEqual(await addPods(world), Array(nodeCount).fill(3));
  assert.equal(world.networks.size, 1);
  return world;
}

const findFounder = ({ nodes }: FoundingWorld): SimulatedNode | undefined =>
  nodes.find(({ host }) => host.disk?.ring.seeds.includes(host.name));

test('nodes that start together found one network, and then stop asking the API server', async () => {
  const world = await startCluster(5);
  const before = world.requestCount;
  await run(world, 2 * MINUTE);
  assert.equal(world.requestCount, before);
});

test('nodes that cannot reach each other found only one network', async () => {
  const world = new FoundingWorld(4, new SeededRandom(1));
  world.split(({ name }) => name < 'node-3');
  for (const node of world.nodes) node.start();
  await run(world, MINUTE);
  assert.deepEqual((await addPods(world)).sort(), [0, 0, 3, 3]);
  world.ipam.heal();
  await run(world, 10 * SECOND);
  assert.deepEqual(await addPods(world), [3, 3, 3, 3]);
});

test('a node that is cut off leaves the founding to those that reach each other', async () => {
  const world = new FoundingWorld(3, new SeededRandom(1));
  const [lonely, ...others] = world.nodes as Trio;
  world.split((node) => node === lonely);
  lonely.start();
  await run(world, 5 * SECOND);
  for (const node of others) node.start();
  await run(world, MINUTE);
  assert.deepEqual(await addPods(world), [0, 3, 3]);
});

for (const hasNewPeerName of [false, true]) {
  const names = hasNewPeerName ? 'new' : 'their old';
  test(`two reinstalled nodes with ${names} peer names wait for the third`, async () => {
    const world = await startCluster(3);
    const [first, second, third] = world.nodes as Trio;
    world.split((node) => node === third);
    for (const node of [first, second]) {
      node.reinstall(hasNewPeerName);
      node.start();
    }
    await run(world, RESYNC_MS);
    assert.deepEqual(await addPods(world), [0, 0, 3]);
    assert.match(first.waitReason ?? '', /open TCP and UDP port 6783.* Only if no node has/);
    world.ipam.heal();
    await run(world, MINUTE);
    assert.deepEqual(await addPods(world), [3, 3, 3]);
    assert.equal(third.host.status().owners.length, 3, 'the former peers own nothing');
  });

  test(`a reinstalled donor with ${hasNewPeerName ? 'a new' : 'its old'} peer name does not reuse what only a cut-off node knows it gave`, async () => {
    const world = new FoundingWorld(3, new SeededRandom(1));
    const [donor, witness, recipient] = world.nodes as Trio;
    donor.start();
    await run(world, 30 * SECOND);
    witness.start();
    await run(world, 30 * SECOND);
    await addPods(world);
    world.split((node) => node === witness);
    recipient.start();
    await run(world, 30 * SECOND);
    assert.deepEqual(await addPods(world), [3, 3, 3]);
    donor.reinstall(hasNewPeerName);
    world.split((node) => node === recipient);
    donor.start();
    await run(world, 2 * MINUTE);
    // Ask for the whole range, so that every free address is handed out.
    for (let i = 0; i < 512; i++) donor.addPod();
    await run(world, 2 * MINUTE);
    if (!hasNewPeerName) assert.match(donor.waitReason ?? '', /unreachable.*: node-3; open/);
    world.ipam.heal();
    await run(world, MINUTE);
    assert.equal(donor.waitReason, null);
  });
}

test('a founder that dies after winning finishes when it restarts', async () => {
  const world = new FoundingWorld(3, new SeededRandom(1));
  for (const node of world.nodes) node.start();
  while (world.networks.size === 0) await run(world, 5);
  const founder = world.nodes.find(({ saved }) => saved?.networkId === world.annotations[NETWORK]);
  assert.equal(findFounder(world), undefined, 'the answer is still on its way');
  founder?.stop();
  await run(world, MINUTE);
  assert.deepEqual(await addPods(world), [0, 0, 0]);
  founder?.start();
  await run(world, 20 * SECOND);
  assert.deepEqual(await addPods(world), [3, 3, 3]);
  assert.equal(world.networks.size, 1);
});

test('the printed command replaces a founder that is lost after winning', async () => {
  const world = new FoundingWorld(3, new SeededRandom(1));
  for (const node of world.nodes) node.start();
  while (world.networks.size === 0) await run(world, 5);
  const founder = world.nodes.find(({ saved }) => saved?.networkId === world.annotations[NETWORK]);
  founder?.powerOff();
  await run(world, MINUTE);
  world.followAdvice(world.nodes.find((node) => node !== founder)?.waitReason ?? '');
  await run(world, 20 * SECOND);
  assert.deepEqual((await addPods(world)).sort(), [0, 3, 3]);
  founder?.start();
  await run(world, 20 * SECOND);
  assert.deepEqual(await addPods(world), [3, 3, 3]);
});

for (const isRecordDeleted of [false, true]) {
  test(`after every disk ${isRecordDeleted ? 'and the ConfigMap are' : 'is'} emptied, only the printed command starts over`, async () => {
    const world = await startCluster(3);
    for (const node of world.nodes) node.loseDisk();
    if (isRecordDeleted) world.change({ configMap: null });
    for (const node of world.nodes) node.start();
    await run(world, RESYNC_MS);
    assert.deepEqual(await addPods(world), [0, 0, 0]);
    const advice = world.nodes[0]?.waitReason ?? '';
    world.followAdvice(advice);
    await run(world, 30 * SECOND);
    assert.deepEqual(await addPods(world), [3, 3, 3]);
    world.followAdvice(advice);
    world.nodes[0]?.reinstall(false);
    world.split(({ name }) => name === 'node-1');
    world.nodes[0]?.start();
    await run(world, MINUTE);
    assert.equal(world.networks.size, 2, 'pasting the command again has no effect');
  });
}

test('starting over by mistake, while a cut-off node has the network, loses nothing', async () => {
  const world = await startCluster(3);
  const [first, second, third] = world.nodes as Trio;
  world.split((node) => node === third);
  for (const node of [first, second]) {
    node.reinstall(false);
    node.start();
  }
  await run(world, MINUTE);
  world.followAdvice(first.waitReason ?? '');
  await run(world, MINUTE);
  assert.deepEqual(await addPods(world), [0, 0, 3]);
  world.ipam.heal();
  await run(world, RESYNC_MS + MINUTE);
  assert.equal(world.networks.size, 1);
  assert.equal(third.host.workloads.size, 6);
  assert.deepEqual(await addPods(world), [3, 3, 3]);
  for (const { saved } of world.nodes) assert.equal(saved?.networkId, world.annotations[NETWORK]);
});

const OLD_NETWORKS: Record<string, (world: FoundingWorld) => Promise<void>> = {
  'was founded by a clock that was ahead': async (world) => {
    world.clockErrorMs = -120 * MINUTE;
  },
  'predates identities': async (world) => {
    const { [NETWORK]: _, ...annotations } = world.annotations;
    world.writeConfigMap(annotations);
    for (const node of world.nodes) {
      node.stop();
      node.saved = { ...node.saved, networkId: undefined };
      node.start();
    }
    await run(world, 30 * SECOND);
  },
};

for (const [age, prepare] of Object.entries(OLD_NETWORKS)) {
  test(`a node that was down while the cluster started over discards a network that ${age}`, async () => {
    const world = await startCluster(3);
    await prepare(world);
    const [old, ...others] = world.nodes as Trio;
    old.powerOff();
    for (const node of others) node.reinstall(true);
    for (const node of others) node.start();
    await run(world, 30 * SECOND);
    world.followAdvice(others[0].waitReason ?? '');
    await run(world, 30 * SECOND);
    assert.deepEqual(await addPods(world), [0, 3, 3]);
    world.split((node) => node === old);
    old.start();
    await run(world, RESYNC_MS + MINUTE);
    assert.deepEqual(await addPods(world), [0, 3, 3]);
    assert.equal(others[0].host.workloads.size, 6);
  });
}

test('a blank node of a second network founds nothing when the ConfigMap is deleted', async () => {
  const world = await startCluster(3);
  const [first] = world.nodes as Trio;
  world.isSecondNetwork = true;
  world.change({ configMap: null, setUpNodes: [] });
  world.split((node) => node === first);
  first.reinstall(true);
  first.start();
  await run(world, MINUTE);
  assert.equal(world.networks.size, 1);
});

test('nodes that have the ring restore a deleted record, and a blank node founds nothing', async () => {
  const world = await startCluster(3);
  const id = world.annotations[NETWORK];
  const [first] = world.nodes as Trio;
  world.change({ configMap: null });
  world.split((node) => node === first);
  first.reinstall(true);
  first.start();
  await run(world, RESYNC_MS + MINUTE);
  assert.equal(world.annotations[NETWORK], id);
  assert.equal(world.networks.size, 1);
});

test('a restore of etcd to an earlier network does not destroy the present one', async () => {
  const world = await startCluster(3);
  const backup = world.etcd;
  for (const node of world.nodes) node.reinstall(true);
  for (const node of world.nodes) node.start();
  await run(world, 30 * SECOND);
  world.followAdvice(world.nodes[0]?.waitReason ?? '');
  await run(world, 30 * SECOND);
  await addPods(world);
  const id = world.annotations[NETWORK];
  world.change(backup);
  for (const node of world.nodes) node.stop();
  for (const node of world.nodes) node.start();
  await run(world, MINUTE);
  assert.equal(world.annotations[NETWORK], id);
  for (const { host } of world.nodes) assert.equal(host.workloads.size, 3);
});

test('a restore to before the founding lets a blank, cut-off node found again, which heals', async () => {
  const world = await startCluster(3);
  const founder = findFounder(world) as SimulatedNode;
  world.change({ configMap: null, setUpNodes: [] });
  world.split((node) => node === founder);
  founder.reinstall(true);
  founder.start();
  // The blank node looks before the others have restored their Nodes' conditions.
  await world.run(5 * SECOND, () => world.change({ setUpNodes: [] }));
  await world.run(30 * SECOND);
  for (let i = 0; i < 500; i++) founder.addPod();
  await world.run(10 * SECOND);
  assert.notDeepEqual(world.listDuplicates(), [], 'this is the case that cannot be prevented');
  await world.run(RESYNC_MS + MINUTE);
  assert.deepEqual(world.listDuplicates(), [], 'the earlier network ends, even while cut off');
});

async function pauseLastSurvivor(): Promise<{ world: FoundingWorld; survivor: SimulatedNode }> {
  const world = await startCluster(2);
  const [survivor, other] = world.nodes as Trio;
  other.powerOff();
  await run(world, 20 * SECOND);
  world.ipam.wake(survivor.host);
  return { world, survivor };
}

test('the last node starts pods within seconds of a pause', async () => {
  const { world } = await pauseLastSurvivor();
  assert.deepEqual(await addPods(world), [3, 0]);
});

test('without the API server, a paused node waits and says why, and a running one goes on', async () => {
  const { world, survivor } = await pauseLastSurvivor();
  world.isApiDown = true;
  assert.deepEqual(await addPods(world), [0, 0]);
  const problems = survivor.host.allocator?.listProblems(world.ipam.nowMs) ?? [];
  assert.match(problems[0]?.message ?? '', /allocation is paused .* stopped or suspended/);
  assert.match(survivor.founding?.explainPause() ?? '', /or the API server to confirm/);
  await run(world, RESYNC_MS);
  assert.equal(survivor.founding?.explainPause(), null);
  assert.deepEqual(await addPods(world), [3, 0]);
});

test('a paused node whose ranges were taken over does not resume', async () => {
  const { world, survivor } = await pauseLastSurvivor();
  world.writeConfigMap({ ...world.annotations, 'kube-peers.weave.works/peers': '{"Peers":[]}' });
  assert.deepEqual(await addPods(world), [0, 0]);
  await run(world, 5 * MINUTE);
  assert.equal(survivor.host.workloads.size, 3);
});

/** Applies one random fault. Returns false if it was a restore that permits a second founding. */
function injectFault(world: FoundingWorld, isRestoreUnlimited: boolean): boolean {
  const { random, nodes } = world;
  const node = random.pick(nodes);
  const restart = (stop: () => void) => () => {
    stop();
    node.start();
  };
  let isSafe = true;
  random.pick([
    restart(() => node.stop()),
    restart(() => node.reinstall(false)),
    restart(() => node.reinstall(true)),
    () => world.split(() => random.chance(0.5)),
    () => world.split(() => random.chance(0.5)),
    () => world.ipam.heal(),
    () => {
      world.change({ configMap: null });
      isSafe = !permitsFounding(world.etcd);
    },
    () => {
      const backups = world.history.filter((etcd) => isRestoreUnlimited || !permitsFounding(etcd));
      if (backups.length > 0) world.change(random.pick(backups));
      isSafe = !permitsFounding(world.etcd);
    },
  ])();
  return isSafe;
}

test('random faults never cause a duplicate, except for a restore to before the founding', async (t) => {
  const seeds = listSeeds(1, Number(process.env['IPAM_SIM_SEEDS'] ?? searchSize(12, 500)));
  let unsafeCount = 0;
  for (const seed of seeds) {
    const random = new SeededRandom(seed);
    const world = new FoundingWorld(3 + random.below(3), random);
    let isSafe = true;
    const check = (): void => {
      if (isSafe) assert.deepEqual(world.listDuplicates(), [], `SIM_SEED=${seed}`);
    };
    world.lostAnswers = 0.2;
    for (const node of world.nodes) node.start();
    for (let step = 0; step < 25; step++) {
      await world.run(random.pick([0.5, 2, 10, 40]) * SECOND, check);
      for (let pods = random.below(40); pods > 0; pods--) random.pick(world.nodes).addPod();
      await world.run(SECOND, check);
      if (!injectFault(world, seed % 4 === 0) && world.networks.size > 0) isSafe = false;
    }
    world.lostAnswers = 0;
    world.ipam.heal();
    await world.run(RESYNC_MS + MINUTE, check);
    // The faults may have destroyed every disk.
    if (world.nodes.every(({ waitReason }) => waitReason !== null)) {
      world.followAdvice(world.nodes[0]?.waitReason ?? '');
      await world.run(MINUTE, check);
    }
    assert.deepEqual(world.listDuplicates(), [], `SIM_SEED=${seed}: not healed`);
    for (const { name, waitReason } of world.nodes)
      assert.equal(waitReason, null, `SIM_SEED=${seed}: ${name}: ${waitReason}`);
    unsafeCount += Number(!isSafe);
  }
  t.diagnostic(`${unsafeCount} of ${seeds.length} seeds went back to before the founding`);
});
