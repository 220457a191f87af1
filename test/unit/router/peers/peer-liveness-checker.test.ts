/** Tests which hosts the liveness check probes, and the RTTs that it reports. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { formatPeerName, type PeerName } from '../../../../lib/core/peer-name.ts';
import type { Mesh } from '../../../../mesh/mesh.ts';
import { PeerLivenessChecker } from '../../../../router/peers/peer-liveness-checker.ts';
import { fake } from '../../../support/context.ts';

type Channel = Parameters<Mesh['registerChannel']>[0];

test('a check reports the RTT of a neighbour from a ping, and of a relayed host from an echo', async () => {
  const [neighbour, relayed] = [2, 3] as [PeerName, PeerName];
  let nowMs = 1_000;
  const channels: Channel[] = [];
  // The router's own channel also plays the relayed host, 27 ms away in each direction.
  const unicast = (peer: PeerName, payload: Uint8Array): boolean => {
    queueMicrotask(() => {
      nowMs += 27;
      channels[0]?.onGossipUnicast?.(payload, peer, nowMs);
    });
    return true;
  };
  const mesh = fake<Mesh>({
    nextHops: new Map([neighbour, relayed].map((peer) => [peer, neighbour])),
    listPeers: () => [neighbour, relayed].map((name) => fake({ name })),
    sendsDirectlyTo: (peer: PeerName) => peer === neighbour,
    topology: { self: { name: 1 as PeerName } },
    records: { publishesRecords: () => true },
    registerChannel: (channel: Channel) => {
      channels.push(channel);
      return fake({ unicast });
    },
  });
  const checker = new PeerLivenessChecker(
    mesh,
    fake({ ping: async () => 12 }),
    fake({ nowMs: () => nowMs }),
  );
  assert.deepEqual(await checker.check(), {
    silent: [],
    roundTripsMs: { [formatPeerName(neighbour)]: 12, [formatPeerName(relayed)]: 54 },
  });
});

test("a check tests a dead host that regains a route through another's idle link", async () => {
  const [self, neighbour, dead] = [1, 2, 3] as [PeerName, PeerName, PeerName];
  const nextHops = new Map([[neighbour, neighbour]]);
  const mesh = fake<Mesh>({
    nextHops,
    listPeers: () => [self, neighbour, dead].map((name) => fake({ name })),
    sendsDirectlyTo: (peer: PeerName) => peer === neighbour,
    probeLink: () => {},
    topology: { self: { name: self } },
    records: { publishesRecords: () => true },
    // The neighbour tests its link only when it is asked to.
    registerChannel: () => fake({ unicast: () => true, broadcast: () => nextHops.delete(dead) }),
  });
  const ping = async (): Promise<number> => {
    nextHops.set(dead, neighbour);
    return 12;
  };
  const checker = new PeerLivenessChecker(mesh, fake({ ping }), fake({ nowMs: () => 0 }));
  assert.deepEqual((await checker.check()).silent, []);
  assert.equal(nextHops.has(dead), false);
});
