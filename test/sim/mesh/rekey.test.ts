/** Tests rekeying, which happens every three minutes, on connections that are carrying traffic. */
import assert from 'node:assert/strict';
import { type TestContext, test } from 'node:test';
import { DataPlane } from '../../../fastdp/data-plane.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { REKEY_INTERVAL_MS } from '../../../mesh/peer/session-rekeyer.ts';
import type { TransportConnectionParams } from '../../../mesh/transport/overlay-transport.ts';
import { DataPath } from '../world/data-path.ts';
import {
  aead,
  computeForwardingTables,
  FakeDatagrams,
  FakeTap,
  plainSecretbox,
} from '../world/data-planes.ts';
import { MAC_A, MAC_B } from '../world/frames.ts';
import { forSeeds } from '../world/seeded-random.ts';
import { TwoHosts } from '../world/two-hosts.ts';
import { udp } from '../world/two-planes.ts';

const SECOND = 1_000;

/** Sends frames in both directions and returns the number of frames lost. */
function exchangeFrames(hosts: TwoHosts, durationMs: number, everyMs: number): number {
  const { a, b, network } = hosts;
  const before = a.received + b.received;
  let sent = 0;
  for (let ms = 0; ms < durationMs; ms += everyMs) {
    a.sleeve.capture(udp(200, true));
    b.sleeve.capture(udp(200, true, MAC_B, MAC_A));
    sent += 2;
    network.run(everyMs);
  }
  // Let the data plane threads process any frames that are still queued.
  network.run(SECOND);
  return sent - (a.received + b.received - before);
}

for (const cipher of ['aes-256-gcm', 'nacl'] as const) {
  test(`no frames are lost during a rekey despite delayed messages and threads (${cipher})`, () => {
    forSeeds(1, 4, (random) => {
      const lagMs = (): number => (random.chance(0.01) ? random.float() * 300 : 0);
      const hosts = new TwoHosts(random, false, 1, lagMs, [cipher]);
      const { a, b, network } = hosts;
      network.tcpDelayMs = random.pick([0, 20, 700, 5 * SECOND]);
      for (const epoch of [2, 3]) {
        network.run(REKEY_INTERVAL_MS - 15 * SECOND);
        assert.equal(
          exchangeFrames(hosts, 35 * SECOND, 10),
          0,
          `TCP takes ${network.tcpDelayMs} ms`,
        );
        for (const { sleeve } of [a, b]) {
          const { keyChanges, drops } = sleeve.plane.status(network.nowMs);
          assert.equal(keyChanges, epoch - 1);
          for (const reason of ['epoch-unknown', 'forged', 'replayed']) {
            assert.equal(drops[reason], 0, reason);
          }
        }
      }
    });
  });
}

/** Records the keys that are installed in the data planes, by epoch. */
function watchKeys(t: TestContext): Map<number, Uint8Array> {
  const keys = new Map<number, Uint8Array>();
  const { renewKey } = DataPath.prototype;
  type Given = Parameters<typeof renewKey>;
  t.mock.method(DataPath.prototype, 'renewKey', function spy(this: DataPath, ...given: Given) {
    keys.set(given[1], given[2].slice());
    renewKey.apply(this, given);
  });
  return keys;
}

test('peers reconnect and carry traffic after a connection breaks during a rekey', (t) => {
  const keys = watchKeys(t);
  const changes = new Set<string>();
  forSeeds(1, 20, (random) => {
    keys.clear();
    const hosts = new TwoHosts(random, false);
    const { network } = hosts;
    network.tcpDelayMs = 100;
    while (keys.size === 0) network.run(10);
    // The responder now has the key. Its reply and the confirmation take 100 ms each.
    network.run(random.below(250));
    const ends = [hosts.a, hosts.b];
    changes.add(ends.map(({ sleeve }) => sleeve.plane.status(0).keyChanges).join(' '));
    network.breakConnection();
    network.run(20 * SECOND);
    assert.equal(exchangeFrames(hosts, 5 * SECOND, 20), 0);
  });
  assert.deepEqual(
    [...changes].sort(),
    ['0 0', '0 1', '1 1'],
    'the connection broke before, during and after a rekey',
  );
});

test('an attacker with a memory dump of a router can decrypt traffic only until the next rekey', (t) => {
  const keys = watchKeys(t);
  let peering: TransportConnectionParams | undefined;
  const { prepare } = DataPath.prototype;
  t.mock.method(
    DataPath.prototype,
    'prepare',
    function spy(this: DataPath, given: TransportConnectionParams) {
      if (given.localPeer === 2)
        peering = { ...given, sessionKey: given.sessionKey?.slice() ?? null };
      prepare.call(this, given);
    },
  );
  forSeeds(1, 1, (random) => {
    const hosts = new TwoHosts(random, false);
    const { network } = hosts;
    const { plane } = hosts.b.sleeve;
    // The attacker's data plane receives every datagram that the router receives, but takes no part
    // in key exchanges.
    const tap = new FakeTap();
    const datagrams = new FakeDatagrams();
    const deps = {
      datagramPort: datagrams,
      tap,
      secretbox: plainSecretbox,
      aesGcm: aead,
      aegis: aead,
    };
    const copy = new DataPlane({ localPeer: 2 as PeerName }, deps);
    const { connId, localPeer, remotePeer } = peering as TransportConnectionParams;
    const peers = [localPeer, remotePeer];
    copy.setForwarding(computeForwardingTables(localPeer, peers, [[localPeer, remotePeer]]));
    copy.prepare(peering as TransportConnectionParams);
    copy.confirm(connId, network.nowMs);
    const handle = plane.handleDatagram.bind(plane);
    t.mock.method(plane, 'handleDatagram', (...args: Parameters<typeof handle>) => {
      const [buffer, ...rest] = args;
      copy.handleDatagram(buffer.slice(), ...rest);
      handle(...args);
    });
    const readFrames = (): number => {
      tap.frames.length = 0;
      assert.equal(exchangeFrames(hosts, 200, 20), 0);
      return tap.frames.length;
    };
    assert.equal(readFrames(), 10);
    network.run(REKEY_INTERVAL_MS);
    assert.equal(readFrames(), 0);
    // The attacker takes another memory dump, which contains the second key.
    copy.renewKey(connId, 2, keys.get(2) as Uint8Array);
    assert.equal(readFrames(), 10);
    for (const _ of [3, 4, 5]) {
      network.run(REKEY_INTERVAL_MS);
      assert.equal(readFrames(), 0);
    }
  });
});
