/** Tests that a router neither relays nor requests again the state that it is still downloading. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { Gossip } from '../../../../mesh/gossip/gossip.ts';
import type { GossipData } from '../../../../mesh/gossip/gossip-channel.ts';

const [SOURCE, OTHER, LEGACY] = [2, 3, 4] as [PeerName, PeerName, PeerName];
const payload = Uint8Array.of(1);
const update: GossipData = { encode: () => [payload], merge: () => update };

function startDownload() {
  const routes = {
    unicastHop: () => undefined,
    broadcastHops: () => [],
    randomNeighbours: () => [OTHER, LEGACY],
  };
  const gossip = new Gossip(1 as PeerName, {
    routes: () => routes,
    poorlyConnectedNeighbours: () => [],
    connIdOf: (peer) => peer,
    onError: () => assert.fail(),
  });
  let size = 0;
  const digestSync = {
    partCount: () => size,
    digests: () => new Map([[1, 1n]]),
    stateOf: () => update,
  };
  const sender = gossip.register({
    name: 'state',
    digestSync,
    onGossip: () => {
      size++;
      return update;
    },
  });
  const receive = (nowMs: number): void => {
    gossip.handleTimeout(nowMs);
    gossip.handleMessage(
      SOURCE,
      { kind: 'gossip', channel: 'state', source: SOURCE, payload },
      nowMs,
    );
  };
  gossip.addConnection(SOURCE, true, 0);
  for (let count = 0; count < 100; count++) receive(0);
  gossip.addConnection(OTHER, true, 0);
  gossip.addConnection(LEGACY, false, 0);
  return { gossip, sender, receive };
}

test('during the initial gossip sync, updates are relayed only to legacy peers and digest exchanges are deferred', () => {
  const { gossip, sender, receive } = startDownload();
  receive(100);
  sender.compareDigests(null);
  assert.equal(gossip.takeNextMessage(OTHER), null);
  assert.equal(gossip.takeNextMessage(LEGACY)?.channel, 'state');
  assert.equal(gossip.nextTimeoutMs(100), 600);
  gossip.handleTimeout(600);
  assert.equal(gossip.takeNextMessage(OTHER)?.channel, 'digests');
  assert.equal(gossip.nextTimeoutMs(600), Infinity);
});

test('gossip relaying resumes after 30 seconds even if the initial sync never finishes', () => {
  const { gossip, receive } = startDownload();
  for (let nowMs = 0; nowMs < 31_000; nowMs += 10) receive(nowMs);
  assert.deepEqual(
    [gossip.takeNextMessage(OTHER)?.channel, gossip.takeNextMessage(OTHER)?.channel],
    ['digests', 'state'],
  );
});

test('an urgent gossip update is sent without waiting for the initial sync to finish', () => {
  const { gossip, sender } = startDownload();
  sender.sendToRandomNeighbours({ ...update, isUrgent: true });
  assert.equal(gossip.takeNextMessage(OTHER)?.channel, 'state');
});
