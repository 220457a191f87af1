/**
 * Tests connection admission in a simulated mesh: passwords, ciphers, protocol versions,
 * self-connections, overlays and trusted subnets.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { encodeUtf8, equalBytes } from '../../../lib/core/bytes.ts';
import { parseCidr } from '../../../lib/core/ip.ts';
import { CIPHERS } from '../../../mesh/peer/negotiate-cipher.ts';
import { converge, isFullMesh } from '../world/expect.ts';
import { forSeeds, SeededRandom } from '../world/seeded-random.ts';
import { SimNetwork } from '../world/sim-network.ts';
import type { SimNode, SimNodeOptions } from '../world/sim-node.ts';

const MINUTE = 60_000;

function pair(
  random: SeededRandom,
  left: Partial<SimNodeOptions>,
  right: Partial<SimNodeOptions>,
): { network: SimNetwork; a: SimNode; b: SimNode } {
  const network = new SimNetwork(random);
  const a = network.addNode({ ...left, name: 1 as SimNode['name'] });
  const b = network.addNode({ ...right, name: 2 as SimNode['name'] });
  b.connect([a]);
  return { network, a, b };
}

const only = (node: SimNode) => {
  const { connections } = node.status();
  assert.equal(connections.length, 1, JSON.stringify(connections));
  return connections[0] as (typeof connections)[number];
};

test('v3 peers detect each other as v3 even when they use protocol 2 on a network without a password', () => {
  forSeeds(2990, 1, (random) => {
    for (const maxVersion of [2, 3] as const) {
      const { network, a } = pair(random, { password: null }, { password: null, maxVersion });
      network.runUntil(
        () => a.status().connections[0]?.state === 'established',
        MINUTE,
        'connection',
      );
      const { protocolVersion, isLegacy } = only(a);
      assert.deepEqual([protocolVersion, isLegacy], [2, maxVersion === 2]);
    }
  });
});

for (const [what, left, right, text] of [
  ['different passwords', 'one', 'two', /Unable to decrypt TCP msg/],
  ['a password on the responder only', 'one', null, /password/],
  ['a password on the initiator only', null, 'two', /password/],
] as const) {
  test(`a connection with ${what} is refused, and both peers report the reason`, () => {
    forSeeds(3000, 4, (random) => {
      const passwordOf = (value: string | null) => (value === null ? null : encodeUtf8(value));
      const { network, a, b } = pair(
        random,
        { password: passwordOf(left) },
        { password: passwordOf(right) },
      );
      network.run(20_000);
      for (const node of [a, b]) {
        const { state, outbound, lastError } = only(node);
        assert.ok(['failed', 'retrying'].includes(state), state);
        assert.equal(outbound, node === b);
        assert.match(lastError?.text ?? '', text);
        assert.equal(node.mesh.topology.peers.size, 1, 'no peer was admitted');
      }
      // The error clears once the password is corrected.
      const corrected = network.restart(b, { password: passwordOf(left) });
      corrected.connect([a]);
      network.runUntil(
        () => only(a).state === 'established',
        MINUTE,
        'connection with the right password',
      );
    });
  });
}

test('peers with the same password encrypt the session and derive the same overlay key', () => {
  forSeeds(3100, 3, (random) => {
    const password = encodeUtf8('wfvAwt7sj');
    const { network, a, b } = pair(random, { password }, { password });
    network.runUntil(() => isFullMesh([a, b]), MINUTE, 'connection');
    assert.equal(only(a).encrypted, true);
    const [keyA, keyB] = [a, b].map((node) => {
      const [link] = node.overlays[0]?.links.values() ?? [];
      return link?.peering.sessionKey ?? new Uint8Array(0);
    }) as [Uint8Array, Uint8Array];
    assert.equal(keyA.length, 32);
    assert.ok(equalBytes(keyA, keyB) && keyA.some((byte) => byte !== 0));
  });
});

test("frames are unencrypted only if both peers trust each other's subnet", () => {
  const trustedSubnets = [parseCidr('10.0.0.0/24')];
  for (const mutual of [true, false]) {
    forSeeds(3200, 2, (random) => {
      const password = encodeUtf8('p');
      const trusting = { password, trustedSubnets };
      const { network, a, b } = pair(random, trusting, mutual ? trusting : { password });
      network.runUntil(() => isFullMesh([a, b]), MINUTE, 'connection');
      assert.equal(only(a).encrypted, true, 'the TCP session stays encrypted');
      for (const node of [a, b]) {
        const [link] = node.overlays[0]?.links.values() ?? [];
        assert.equal(link?.peering.sessionKey === null, mutual);
      }
    });
  }
});

test('peers negotiate the best cipher that both support, even over protocol 2', () => {
  const password = encodeUtf8('p');
  for (const [left, right, cipher] of [
    [{}, {}, 'aes-256-gcm'],
    [{ ciphers: CIPHERS }, { ciphers: CIPHERS }, 'aegis-256'],
    // The second host does not support AEGIS.
    [{ ciphers: CIPHERS }, {}, 'aes-256-gcm'],
    // Weave Net 2 advertises no ciphers and supports only NaCl.
    [{ ciphers: ['nacl'] }, {}, 'nacl'],
    [{ maxVersion: 2 }, {}, 'nacl'],
    [{ ciphers: ['nacl'], maxVersion: 2 }, {}, 'nacl'],
    [{ maxVersion: 2 }, { maxVersion: 2 }, 'nacl'],
    [{ ciphers: ['aes-256-gcm'] }, {}, 'aes-256-gcm'],
  ] as const) {
    forSeeds(3250, 2, (random) => {
      const { network, a, b } = pair(random, { password, ...left }, { password, ...right });
      network.runUntil(() => isFullMesh([a, b]), MINUTE, 'connection');
      for (const node of [a, b]) {
        const [link] = node.overlays[0]?.links.values() ?? [];
        assert.equal(link?.peering.cipher, cipher);
      }
    });
  }
});

test('a peer with no common cipher is refused, and both peers report the reason', () => {
  forSeeds(3270, 3, (random) => {
    const password = encodeUtf8('p');
    const strict = { password, ciphers: ['aes-256-gcm'] } as const;
    const old = { password, ciphers: ['nacl'] } as const;
    const { network, a, b } = pair(random, strict, old);
    network.run(20_000);
    assert.match(only(a).lastError?.text ?? '', /theirs: nacl; ours: aes-256-gcm/);
    assert.match(only(b).lastError?.text ?? '', /theirs: aes-256-gcm; ours: nacl/);
    for (const node of [a, b]) {
      assert.equal(only(node).lastError?.code, 'no-common-cipher');
      assert.equal(node.mesh.topology.peers.size, 1, 'no peer was admitted');
    }
    const corrected = network.restart(b, { password });
    corrected.connect([a]);
    network.runUntil(
      () => only(a).state === 'established',
      MINUTE,
      'connection with a common cipher',
    );
    // Without a password, cipher settings are ignored.
    const clear = pair(random, { ciphers: ['aes-256-gcm'] }, { ciphers: ['nacl'] });
    clear.network.runUntil(() => isFullMesh([clear.a, clear.b]), MINUTE, 'connection');
  });
});

test('peers negotiate the best common protocol version, with and without a password', () => {
  for (const [password, left, right, version] of [
    [encodeUtf8('p'), {}, {}, 3],
    [encodeUtf8('p'), { maxVersion: 2 }, {}, 2],
    [encodeUtf8('p'), {}, { maxVersion: 2 }, 2],
    [encodeUtf8('p'), { minVersion: 3 }, {}, 3],
    [null, {}, {}, 2],
  ] as const) {
    forSeeds(3320, 2, (random) => {
      const { network, a, b } = pair(random, { password, ...left }, { password, ...right });
      network.runUntil(() => isFullMesh([a, b]), MINUTE, 'connection');
      assert.deepEqual([only(a).protocolVersion, only(b).protocolVersion], [version, version]);
    });
  }
});

test('peers without a common protocol version are refused', () => {
  forSeeds(3350, 2, (random) => {
    const password = encodeUtf8('p');
    const { network, a, b } = pair(
      random,
      { password, maxVersion: 2 },
      { password, minVersion: 3 },
    );
    network.run(5_000);
    assert.match(only(b).lastError?.text ?? '', /version/);
    assert.equal(a.mesh.topology.peers.size, 1);
  });
});

test('a router that is told to dial its own address retries only a few times an hour', () => {
  forSeeds(3500, 2, (random) => {
    const network = new SimNetwork(random);
    const [node] = network.addNodes(1) as [SimNode];
    node.connect([node]);
    network.run(MINUTE / 4);
    const { state, lastError } = only(node);
    assert.deepEqual([state, lastError?.text], ['failed', 'cannot connect to ourself']);
    network.run(60 * MINUTE);
    assert.equal(node.status().terminationCount, 0);
    const attempts = node.status().counters['dial-attempts'] ?? 0;
    assert.ok(attempts > 8 && attempts < 25, `${attempts}`);
  });
});

test("peers connect normally after a 10 s network fault that looped each peer's connections back to itself", () => {
  forSeeds(3550, 4, (random) => {
    const password = encodeUtf8('p');
    const { network, a, b } = pair(random, { password }, { password });
    network.reflectsConnections = true;
    network.run(10_000);
    assert.equal(only(b).lastError?.text, 'cannot connect to ourself');
    network.reflectsConnections = false;
    network.runUntil(() => isFullMesh([a, b]), MINUTE, 'connection');
  });
});

test('peers use the best working transport, and refuse to connect if they have no transport in common', () => {
  forSeeds(3600, 2, (random) => {
    const refused = pair(random, { overlays: ['awsvpc'] }, { overlays: ['sleeve'] });
    refused.network.run(5_000);
    const texts = [refused.a, refused.b].map((node) => only(node).lastError?.text ?? '');
    assert.ok(texts.some((text) => text.startsWith('no overlays in common with peer')));

    const both = { overlays: ['fastdp', 'sleeve'] };
    const { network, a, b } = pair(random, both, both);
    network.runUntil(() => isFullMesh([a, b]), MINUTE, 'connection');
    network.run(2_000);
    assert.equal(only(a).overlay, 'fastdp');
    assert.equal(only(a).overlayReason, 'fastdp is the best working transport.');
    const [connId] = a.overlays[0]?.links.keys() ?? [];
    a.overlays[0]?.onEvent({ type: 'failed', connId: connId as number, code: 'x', reason: 'gone' });
    network.run(1_000);
    assert.equal(only(a).overlay, 'sleeve');
    assert.match(only(a).overlayReason ?? '', /fastdp failed: gone/);
    assert.equal(only(a).state, 'established');
    a.overlays[1]?.onEvent({ type: 'failed', connId: connId as number, code: 'y', reason: 'lost' });
    network.run(200);
    const ended = a.status();
    assert.equal(ended.counters['connections-ended-y'], 1);
  });
});

test('an inbound connection waiting in the accept queue does not replace a newer established connection', () => {
  forSeeds(3650, 6, (random) => {
    const network = new SimNetwork(random);
    const [a, b] = network.addNodes(2, { password: encodeUtf8('p') }) as [SimNode, SimNode];
    const localAddr = `${b.ip}:6783`;
    for (let i = 0; i < 100; i++) {
      const stranger = { connId: 1e6 + i, remoteAddr: `10.9.0.${i}:1024`, localAddr };
      b.input((nowMs) => b.mesh.handleAccepted(stranger, nowMs));
    }
    a.connect([b]);
    network.run(200);
    b.connect([a]);
    network.runUntil(() => isFullMesh([a, b]), 2_000, 'connection without delay');
    network.run(8_000);
    assert.equal(b.status().counters['connections-ended-lost-by-peer'], undefined);
  });
});

test('the initiator of a protocol 2 handshake does not send its list of open connections', () => {
  for (const maxVersion of [2, 3] as const) {
    const network = new SimNetwork(new SeededRandom(1));
    const node = network.addNode({ name: 1 as SimNode['name'], maxVersion });
    const written: Uint8Array[] = [];
    const write = (bytes: Uint8Array): boolean => written.push(bytes) > 0;
    node.sockets.set(7, { write, close: () => {}, breakOff: () => {} });
    const socket = { connId: 7, remoteAddr: '10.0.0.2:6783', localAddr: '10.0.0.1:1024' };
    node.input((nowMs) => node.mesh.handleDialed(socket, true, nowMs));
    const hello = Uint8Array.of(...encodeUtf8('weave'), 1, 2, 0);
    node.input((nowMs) => node.mesh.handleBytes(7, hello, nowMs));
    const text = Buffer.concat(written).toString('latin1');
    assert.match(text, /Overlays/);
    // Some Weave Net 2 versions limit how much they read before authentication.
    assert.equal(text.includes('Connections'), maxVersion === 3);
  }
});

test('a connection closes with a heartbeat timeout when UDP is blocked', () => {
  forSeeds(3700, 2, (random) => {
    const { network, a, b } = pair(random, {}, {});
    network.blockUdp(a, b);
    network.run(90_000);
    for (const node of [a, b]) {
      // The peers have already reconnected, and the new session will fail in the same way.
      const { state, lastError } = only(node);
      assert.equal(state, 'pending');
      assert.ok(lastError !== null);
    }
    const codes = [a, b].map((node) => Object.keys(node.status().counters));
    assert.ok(codes.flat().includes('connections-ended-heartbeat-timeout'));
  });
});

test('weave connect --replace and weave forget update the peer list without closing open connections', () => {
  forSeeds(3800, 2, (random) => {
    const network = new SimNetwork(random);
    const [a, b, c] = network.addNodes(3, { discovery: false }) as [SimNode, SimNode, SimNode];
    a.connect([b]);
    network.run(5_000);
    assert.deepEqual(a.targets, [b.ip]);
    a.connect([c], true);
    network.run(5_000);
    assert.deepEqual(a.targets, [c.ip]);
    assert.equal(a.sockets.size, 2);
    a.input((nowMs) => a.mesh.forget([c.ip], nowMs));
    network.run(5_000);
    assert.deepEqual(a.targets, []);
    assert.equal(a.sockets.size, 2);
    c.kill();
    network.run(5_000);
    assert.equal(a.sockets.size, 1);
    assert.equal(a.status().connections.length, 1, 'a forgotten target is not dialled');
  });
});

test('stopping the mesh closes all sessions cleanly and rejects new connections', () => {
  forSeeds(3900, 2, (random) => {
    const { network, a, b } = pair(random, {}, {});
    converge(network, [a, b], MINUTE);
    a.input((nowMs) => a.mesh.stop(nowMs));
    network.run(500);
    assert.equal(a.sockets.size, 0);
    assert.equal(b.mesh.topology.peers.size, 1);
    network.run(MINUTE);
    assert.equal(a.mesh.topology.peers.size, 1, 'inbound connections are refused');
    assert.ok((a.status().counters['connections-rejected-accept-rate'] ?? 0) > 0);
  });
});

test('a router discards its session keys and reconnects when its running VM is cloned', () => {
  forSeeds(3980, 6, (random) => {
    const network = new SimNetwork(random);
    const nodes = network.addNodes(4, { password: encodeUtf8('p') });
    for (const node of nodes.slice(1)) node.connect([nodes[0] as SimNode]);
    network.runUntil(() => isFullMesh(nodes), MINUTE, 'full mesh');
    const copied = nodes[random.below(4)] as SimNode;
    const keys = (): string[] =>
      [...(copied.overlays[0]?.links.values() ?? [])].map(({ peering }) =>
        Buffer.from(peering.sessionKey ?? []).toString('hex'),
      );
    const before = keys();
    assert.equal(before.length, 3);
    copied.input((nowMs) => copied.mesh.handleCloned(nowMs));
    assert.deepEqual(keys(), [], 'the old keys are no longer in use');
    network.runUntil(() => isFullMesh(nodes), 5_000, 'full mesh with new keys');
    assert.ok(keys().every((key) => !before.includes(key)));
  });
  const network = new SimNetwork(new SeededRandom(1));
  const [a, b] = network.addNodes(2) as [SimNode, SimNode];
  a.connect([b]);
  network.runUntil(() => isFullMesh([a, b]), MINUTE, 'connection without a password');
  a.input((nowMs) => a.mesh.handleCloned(nowMs));
  assert.ok(isFullMesh([a, b]), 'clone detection does not close unencrypted connections');
});
