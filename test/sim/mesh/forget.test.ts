/** Checks which hosts redial each other after a connected peer has been forgotten. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { isFullMesh } from '../world/expect.ts';
import { SeededRandom } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import type { SimNode } from '../world/sim-node.ts';

const MINUTE = 60_000;

/** Connects two hosts, applies a change, and returns whether they reconnect after an outage. */
function reconnectsAfter(change: (dialer: SimNode, listener: SimNode) => void): boolean {
  const network = new SimNetwork(new SeededRandom(1));
  const [dialer, listener] = network.addNodes(2) as [SimNode, SimNode];
  dialer.connect([listener]);
  network.run(MINUTE);
  change(dialer, listener);
  network.run(MINUTE);
  assert.ok(isFullMesh([dialer, listener]), 'the connection stays open');
  network.cut(dialer, listener);
  network.run(5 * MINUTE);
  network.heal();
  network.run(10 * MINUTE);
  return isFullMesh([dialer, listener]);
}

const forgetAsUser = (node: SimNode, peer: SimNode): void =>
  node.input((nowMs) => node.mesh.forgetMutually([peer.ip], nowMs));
const dropTarget = (node: SimNode, peer: SimNode): void =>
  node.input((nowMs) => node.mesh.forget([peer.ip], nowMs));

test('neither host redials after the user has forgotten a connected peer', () => {
  assert.equal(reconnectsAfter(forgetAsUser), false);
});

test('former neighbours reconnect if a target was removed automatically', () => {
  assert.ok(reconnectsAfter(dropTarget));
});

test('a forgotten peer still dials its own configured target', () => {
  assert.ok(reconnectsAfter((dialer, listener) => forgetAsUser(listener, dialer)));
});

test('connecting to a forgotten peer makes it an ordinary neighbour again', () => {
  const change = (dialer: SimNode, listener: SimNode): void => {
    forgetAsUser(dialer, listener);
    dialer.connect([listener]);
    dropTarget(dialer, listener);
  };
  assert.ok(reconnectsAfter(change));
});
