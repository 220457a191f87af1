/** Checks which records of other hosts survive a restart, and that they do no harm. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { decodeUtf8, encodeUtf8 } from '../../../lib/core/bytes.ts';
import { decodeSignedRecords, HOST_RECORD_TYPE } from '../../../mesh/records/signed-record.ts';
import { type MemberNode, MembersWorld } from '../world/members-world.ts';
import { SeededRandom } from '../world/seeded-random.ts';
import type { SimNode } from '../world/sim-node.ts';

const MINUTE = 60_000;
const NETWORKS = HOST_RECORD_TYPE.dockerNetworks;

function publish(node: SimNode, text: string, number = 0, type: number = NETWORKS): void {
  node.input(() => node.mesh.records.publish(type, number, encodeUtf8(text)));
  (node.network as MembersWorld).run(2_000);
}

const read = (node: SimNode, origin: SimNode): string =>
  node.mesh.records
    .recordsFrom(origin.name, NETWORKS)
    .map(({ content }) => decodeUtf8(content))
    .join('');

/** Starts three hosts, of which `home` has published `db`. */
function start() {
  const world = new MembersWorld(new SeededRandom(1));
  const [admin, server, home] = world.build(1, 2) as [MemberNode, MemberNode, MemberNode];
  publish(home, 'db');
  const reboot = (node: MemberNode, saved = node.mesh.listRecordsToSave()): MemberNode => {
    const again = world.reboot(node);
    again.input(() => again.mesh.restoreRecords(saved));
    return again;
  };
  return { world, admin, server, home, reboot };
}

test("only an offline host's containers and networks survive restarts", () => {
  const { world, admin, server, home, reboot } = start();
  for (const type of Object.values(HOST_RECORD_TYPE)) publish(home, '', 9, type);
  const saved = server.mesh.listRecordsToSave();
  for (const node of [admin, home]) node.kill();
  const again = reboot(reboot(server, saved));
  world.run(MINUTE);
  assert.equal(read(again, home), 'db');
  const restored = saved.map((hex) => Uint8Array.fromHex(hex)).flatMap(decodeSignedRecords);
  const kept = Object.entries(HOST_RECORD_TYPE).filter(([, type]) =>
    restored.some(({ recordType }) => recordType === type),
  );
  // In particular, the names from which access rules take their addresses are gone.
  assert.deepEqual(Object.keys(Object.fromEntries(kept)), ['containers', 'dockerNetworks']);
});

test('a saved record yields to a newer one, and to a saved deletion', () => {
  for (const newer of ['cache', '']) {
    const { world, admin, server, home, reboot } = start();
    server.kill();
    publish(home, newer);
    home.kill();
    const nodes = [reboot(admin), reboot(server)] as const;
    assert.equal(read(nodes[1], home), 'db');
    nodes[1].connect([nodes[0]]);
    world.run(MINUTE);
    for (const node of nodes) assert.equal(read(node, home), newer);
  }
});

test('saved records do not bring back a host that was removed before or during the restart', () => {
  const { world, admin, server, home, reboot } = start();
  const stale = admin.mesh.listRecordsToSave();
  for (const node of [server, home]) node.kill();
  admin.input(() =>
    admin.members.prepareRotation({ keepsMember: ({ name }) => name !== home.name }).apply(),
  );
  const nodes = [reboot(admin, stale), reboot(server)] as const;
  assert.deepEqual([read(nodes[0], home), read(nodes[1], home)], ['', 'db']);
  nodes[1].connect([nodes[0]]);
  world.run(MINUTE);
  for (const node of nodes) assert.equal(read(node, home), '');
});

test('nothing is saved of a host that an admin has dropped with `weave rmpeer`', () => {
  const { world, admin, server, home, reboot } = start();
  home.kill();
  world.run(2 * MINUTE);
  admin.input((nowMs) => assert.ok(admin.mesh.removePeer(home.name, nowMs)));
  world.run(5_000);
  assert.equal(read(reboot(server), home), '');
});

test('routers with equal saved records are not in sync until the absent member returns', () => {
  const { world, admin, server, home, reboot } = start();
  home.kill();
  const nodes = [reboot(admin), reboot(server)] as const;
  const pollCompletion = (): boolean[] => {
    for (let tick = 0; tick < 120; tick++, world.run(500))
      for (const node of nodes) node.input((nowMs) => node.mesh.catchUp.poll(nowMs));
    return nodes.map(({ mesh }) => mesh.catchUp.isComplete);
  };
  nodes[1].connect([nodes[0]]);
  assert.deepEqual(pollCompletion(), [false, false]);
  reboot(home).connect(nodes);
  assert.deepEqual(pollCompletion(), [true, true]);
});

test('a host with too many records is not saved, and displaces no other host', () => {
  const { admin, server, home } = start();
  for (let number = 0; number < 70; number++) publish(admin, 'x'.repeat(32_000), number);
  assert.equal(read(server, admin).length, 70 * 32_000);
  const saved = server.mesh
    .listRecordsToSave()
    .map((hex) => Uint8Array.fromHex(hex))
    .flatMap(decodeSignedRecords);
  assert.deepEqual(
    saved.map(({ origin }) => origin),
    [home.name],
  );
});
