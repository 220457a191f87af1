/**
 * Tests that a home finds a server again, which it was never told to dial, after a long outage.
 *
 * @suite release
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { ABSENT_NEIGHBOUR_EXPIRY_MS } from '../../../mesh/dial/known-neighbours.ts';
import { MembersWorld } from '../world/members-world.ts';
import { SeededRandom } from '../world/seeded-random.ts';

const MINUTE = 60_000;

test("the homes redial the first server's successor after more than a day", () => {
  const world = new MembersWorld(new SeededRandom(1));
  const [first, successor, home, cabin] = [
    world.launch(1),
    world.launch(2),
    world.launch(3),
    world.launch(4),
  ];
  for (const node of [successor, home, cabin]) node.connect([first]);
  // The home accepts no connections, and stays connected to the cabin, so it is never alone.
  world.closed.add(home.ip);
  world.run(MINUTE);
  first.kill();
  world.partition([successor], [home, cabin]);
  world.run(ABSENT_NEIGHBOUR_EXPIRY_MS + 10 * MINUTE);
  world.heal();
  world.closed.add(cabin.ip);
  world.run(MINUTE);
  assert.ok(home.mesh.canReach(successor.name));
});
