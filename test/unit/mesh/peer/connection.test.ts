/**
 * Tests the connection state machine: deadlines, heartbeats, size limits, admission and close
 * reasons.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { concatBytes, encodeUtf8, equalBytes } from '../../../../lib/core/bytes.ts';
import { MAX_CONTROL_FRAME_BYTES } from '../../../../lib/core/limits.ts';
import { parsePeerName } from '../../../../lib/core/peer-name.ts';
import { systemRandom } from '../../../../lib/sys/random.ts';
import { CONTROL_TAG } from '../../../../mesh/gossip/control-message.ts';
import { createLocalCloseReason } from '../../../../mesh/peer/close-reasons.ts';
import {
  ConnectionRig,
  type ConnectionRigOptions,
  exchange,
} from '../../../sim/world/connection-rig.ts';

function pair(
  outbound: ConnectionRigOptions = {},
  inbound: ConnectionRigOptions = {},
): [ConnectionRig, ConnectionRig] {
  const a = new ConnectionRig(outbound).start();
  const b = new ConnectionRig({
    outbound: false,
    localAddr: '192.0.2.2:6783',
    remoteAddr: '192.0.2.1:40000',
    connectionId: 0xffff_ffff_ffff_fffen,
    privateKey: '22'.repeat(32),
    identity: {
      name: parsePeerName('82:00:00:00:00:02'),
      nickname: 'beta',
      uid: 22n,
      shortId: null,
    },
    ...inbound,
  }).start();
  return [a, b];
}

/** Returns two connected peers, the first of which is still waiting for an admission decision. */
function holdingPair(): [ConnectionRig, ConnectionRig] {
  const [a, b] = pair({ autoAdmit: false });
  exchange(a, b);
  assert.ok(a.connection.isAwaitingAdmission);
  assert.equal(b.connection.state, 'running');
  return [a, b];
}

const password = encodeUtf8('open sesame');
const modes: { name: string; options: ConnectionRigOptions }[] = [
  { name: 'plain', options: {} },
  { name: 'with password', options: { password } },
  { name: 'with password, protocol 3', options: { password, maxVersion: 3 } },
  { name: 'no password, protocol 3', options: { maxVersion: 3 } },
  { name: 'empty password', options: { password: new Uint8Array(0) } },
];

for (const { name, options } of modes) {
  test(`two peers complete the handshake and exchange messages (${name})`, () => {
    const [a, b] = pair({ ...options, extraFeatures: { Zebra: '1' } }, options);
    exchange(a, b);
    assert.deepEqual([a.connection.state, b.connection.state], ['running', 'running']);
    assert.equal(a.introduction!.connectionUid, 0xffff_ffff_ffff_ffffn);
    assert.equal(b.introduction!.connectionUid, 0xffff_ffff_ffff_ffffn);
    assert.equal(b.introduction!.features.get('Zebra'), '1');
    assert.equal(a.introduction!.shortId, null);
    const large = new Uint8Array(300_000).fill(7);
    assert.ok(a.connection.send(CONTROL_TAG.gossip, large));
    assert.ok(b.connection.send(CONTROL_TAG.overlayControl, Uint8Array.of(0, 1)));
    a.collect();
    b.collect();
    exchange(a, b);
    assert.equal(b.messages.length, 1);
    assert.ok(equalBytes(b.messages[0]!.payload, large));
    assert.deepEqual(a.messages, [
      { type: 'message', tag: CONTROL_TAG.overlayControl, payload: Uint8Array.of(0, 1) },
    ]);
  });
}

test('every connection between the same two peers gets a different session key', () => {
  const random = systemRandom;
  for (const maxVersion of [2, 3] as const) {
    const keys = new Set<string>();
    for (let round = 0; round < 3; round++) {
      const [a, b] = pair({ password, maxVersion, random }, { password, maxVersion, random });
      exchange(a, b);
      const [ours, theirs] = [a, b].map((end) => end.introduction?.sessionKey ?? new Uint8Array());
      assert.equal((ours as Uint8Array).toHex(), (theirs as Uint8Array).toHex());
      keys.add((ours as Uint8Array).toHex());
    }
    assert.equal(keys.size, 3, `protocol ${maxVersion}`);
  }
});

test('both peers report `wrong-password` when their passwords differ', () => {
  const [a, b] = pair({ password }, { password: encodeUtf8('other') });
  exchange(a, b);
  for (const rig of [a, b]) {
    assert.equal(rig.reason?.code, 'wrong-password');
    assert.match(rig.reason.text, /^Unable to decrypt TCP msg/);
  }
});

for (const version of [2, 3] as const) {
  test(`both peers report the mismatch when only one has a password (protocol ${version})`, () => {
    const [a, b] = pair({ password, maxVersion: version });
    exchange(a, b);
    assert.equal(a.reason?.code, 'password-only-local');
    assert.equal(b.reason?.code, 'password-only-remote');
  });
}

test('rejects an all-zero public key', () => {
  const weak = new ConnectionRig({ password }).start();
  weak.feed(concatBytes(encodeUtf8('weave'), Uint8Array.of(1, 2, 1), new Uint8Array(32)));
  assert.equal(weak.reason?.code, 'public-key-invalid');
});

test('an unknown encryption flag closes the session', () => {
  const rig = new ConnectionRig().start().feed(Uint8Array.fromHex('7765617665010202'));
  assert.equal(rig.reason?.code, 'encryption-flag');
});

test('a peer that offers only protocol 1 is refused with advice to upgrade it', () => {
  for (const { options } of modes) {
    const rig = new ConnectionRig(options).start().feed(encodeUtf8('weave\x01\x01'));
    assert.equal(rig.reason?.code, 'version-mismatch');
    assert.match(rig.reason.text, /protocol 1 is not supported, so upgrade the peer/);
  }
});

test('the reserved tags 1 to 3 are counted as unknown and not delivered', () => {
  const [a, b] = pair({});
  exchange(a, b);
  for (const tag of [1, 2, 3]) a.connection.send(tag, Uint8Array.of(0, 1));
  a.collect();
  exchange(a, b);
  assert.deepEqual(b.messages, []);
  assert.equal(b.connection.counters.messagesIn, 3);
});

test('a peer that does not send the protocol header is refused', () => {
  const rig = new ConnectionRig().start().feed(encodeUtf8('GET / HTTP/1.1\r\n'));
  assert.equal(rig.reason?.code, 'not-weave');
});

test('a connection closes if the protocol header takes over 10 s to arrive, even if bytes keep trickling in', () => {
  const rig = new ConnectionRig().start();
  rig.advanceTo(9_000).feed(encodeUtf8('wea')).advanceTo(9_999);
  assert.notEqual(rig.connection.state, 'closed');
  rig.advanceTo(10_000);
  assert.equal(rig.reason?.code, 'protocol-header-timeout');
  assert.match(rig.reason.text, /^read tcp 192.0.2.1:40000->192.0.2.2:6783: i\/o timeout/);
  assert.equal(rig.connection.nextTimeoutMs(), Infinity);
});

test('a connection closes if the handshake is not complete within 60 s of the protocol header', () => {
  const rig = new ConnectionRig().start();
  rig.advanceTo(5_000).feed(encodeUtf8('weave\x01\x02')).advanceTo(60_000).feed(Uint8Array.of(0));
  rig.advanceTo(64_999);
  assert.notEqual(rig.connection.state, 'closed');
  rig.advanceTo(65_000);
  assert.equal(rig.reason?.code, 'handshake-timeout');
});

test('a session sends a heartbeat every 30 s and closes after 60 s of silence from the peer', () => {
  const [a, b] = pair();
  exchange(a, b);
  a.advanceTo(29_999);
  assert.equal(a.writes.length, 0);
  a.advanceTo(30_000);
  assert.equal(a.written.toHex(), '0000000100');
  a.advanceTo(59_999);
  assert.notEqual(a.connection.state, 'closed');
  a.advanceTo(60_000);
  assert.equal(a.reason?.code, 'message-timeout');
});

test('a session that carries only heartbeats stays open', () => {
  const [a, b] = pair();
  exchange(a, b);
  for (let nowMs = 10_000; nowMs <= 600_000; nowMs += 10_000) {
    a.advanceTo(nowMs);
    b.advanceTo(nowMs);
    exchange(a, b);
  }
  assert.equal(a.connection.state, 'running');
  assert.equal(a.connection.counters.messagesIn, 20);
});

test('a slowly arriving large message extends the 60 s read timeout, up to a maximum of ten minutes', () => {
  const [a, b] = pair();
  exchange(a, b);
  a.feed(Uint8Array.fromHex('000fffff'));
  let nowMs = 0;
  while (a.connection.state === 'running' && nowMs < 1_000_000) {
    nowMs += 25_000;
    a.advanceTo(nowMs);
    a.feed(Uint8Array.of(0));
  }
  assert.equal(nowMs, 600_000);
  assert.equal(a.reason?.code, 'message-timeout');
});

test('only one heartbeat is sent after the process resumes from a suspend', () => {
  const [a, b] = pair();
  exchange(a, b);
  a.feed(Uint8Array.fromHex('000fffff'));
  a.nowMs = 50_000;
  a.feed(Uint8Array.of(0));
  a.nowMs = 100_000;
  a.connection.handleTimeout(a.nowMs);
  a.collect();
  assert.equal(a.writes.length, 1);
  const dueMs = a.connection.nextTimeoutMs();
  assert.ok(dueMs > 100_000 && dueMs !== Infinity);
});

test('empty messages and messages with unknown tags are counted but not delivered', () => {
  const [a, b] = pair();
  exchange(a, b);
  a.feed(Uint8Array.fromHex('00000000' + '000000010a' + '00000002ff01' + '0000000200aa'));
  assert.equal(a.messages.length, 0);
  assert.equal(a.connection.counters.messagesIn, 4);
});

test('sending or receiving a control message above 10 MiB closes the session', () => {
  const [a, b] = pair();
  exchange(a, b);
  assert.ok(a.connection.send(CONTROL_TAG.gossip, new Uint8Array(MAX_CONTROL_FRAME_BYTES - 1)));
  a.collect();
  exchange(a, b);
  assert.equal(b.messages.length, 1);
  assert.ok(!a.connection.send(CONTROL_TAG.gossip, new Uint8Array(MAX_CONTROL_FRAME_BYTES)));
  a.collect();
  assert.equal(a.reason?.code, 'message-too-large');
  b.feed(Uint8Array.fromHex('00a00001'));
  assert.equal(b.reason?.code, 'frame-too-large');
});

test("the handshake fails if the peer's list of features exceeds the size limit", () => {
  const rig = new ConnectionRig().start().feed(Uint8Array.fromHex('7765617665010200' + '00010001'));
  assert.equal(rig.reason?.code, 'frame-too-large');
});

test('a replayed encrypted message closes the session', () => {
  const [a, b] = pair({ password }, { password });
  exchange(a, b);
  a.connection.send(CONTROL_TAG.gossip, Uint8Array.of(1));
  a.collect();
  const frame = a.writes[0]!;
  b.feed(frame);
  assert.equal(b.messages.length, 1);
  b.feed(frame);
  assert.equal(b.reason?.code, 'decrypt-failed');
});

test('no message from a peer is processed before the peer is admitted', () => {
  const [a, b] = holdingPair();
  b.connection.send(CONTROL_TAG.gossip, Uint8Array.of(9));
  b.collect();
  exchange(a, b);
  assert.equal(a.messages.length, 0);
  assert.ok(!a.connection.send(CONTROL_TAG.gossip, Uint8Array.of(1)));
  a.connection.admit(0);
  a.collect();
  assert.deepEqual(a.messages, [
    { type: 'message', tag: CONTROL_TAG.gossip, payload: Uint8Array.of(9) },
  ]);
});

test('a session awaiting admission closes after 60 s or when its input buffer overflows', () => {
  for (const flood of [false, true]) {
    const [a] = holdingPair();
    if (flood) {
      for (let i = 0; i < 11; i++) a.connection.handleBytes(new Uint8Array(1 << 20), 0);
      a.collect();
    } else {
      a.advanceTo(60_000);
    }
    assert.equal(a.reason?.code, flood ? 'input-overflow' : 'admission-timeout');
  }
});

test('a refused connection reports the refusal reason when it closes', () => {
  const [a] = holdingPair();
  const reason = {
    code: 'self',
    text: 'cannot connect to ourself',
    byUs: true,
  } as const;
  a.connection.refuse(reason);
  a.collect();
  assert.equal(a.reason, reason);
  a.connection.admit(0);
  assert.equal(a.connection.pollAction(), null);
});

test('closing a connection still sends queued output but discards unprocessed input', () => {
  const [a, b] = pair();
  exchange(a, b);
  a.connection.handleBytes(Uint8Array.fromHex('0000000204aa'), 0);
  a.connection.send(CONTROL_TAG.gossip, Uint8Array.of(1));
  a.connection.close(createLocalCloseReason('test', 'test'));
  a.connection.close(createLocalCloseReason('again', 'again'));
  a.collect();
  assert.equal(a.messages.length, 0);
  assert.equal(a.writes.length, 1);
  assert.equal(a.reason?.code, 'test');
  a.feed(Uint8Array.fromHex('0000000204aa')).advanceTo(1_000_000);
  assert.equal(a.messages.length, 0);
});

test('valid messages that precede an invalid one are still delivered', () => {
  const [a, b] = pair();
  exchange(a, b);
  a.feed(Uint8Array.fromHex('0000000204aa' + 'ffffffff'));
  assert.equal(a.messages.length, 1);
  assert.equal(a.reason?.code, 'frame-too-large');
});

test('the error for a closed socket says which phase the session was in', () => {
  const reset = Object.assign(new Error('read ECONNRESET'), { code: 'ECONNRESET' });
  const early = new ConnectionRig().start();
  early.connection.handleSocketClosed(reset);
  assert.match(early.collect().reason!.text, /read: connection reset by peer \(closed before/);

  const middle = new ConnectionRig().start().feed(encodeUtf8('weave\x01\x02'));
  middle.connection.handleSocketClosed(null);
  assert.match(middle.collect().reason!.text, /EOF \(closed during the handshake/);

  const [a, b] = pair();
  exchange(a, b);
  a.connection.handleSocketClosed(new Error('strange'));
  assert.equal(a.collect().reason!.code, 'socket-internal-error');
  b.feed(Uint8Array.fromHex('0000000100'));
  b.connection.handleSocketClosed(reset);
  assert.equal(b.collect().reason!.code, 'socket-econnreset');
  assert.equal(b.reason!.byUs, false);
});
