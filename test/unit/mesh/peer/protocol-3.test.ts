/**
 * Tests the protocol 3 handshake between v3 peers, including wrong passwords, tampering and
 * replays.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { concatBytes, encodeUtf8 } from '../../../../lib/core/bytes.ts';
import { formatNetworkPassword } from '../../../../lib/core/crypto/network-password.ts';
import type { Random } from '../../../../lib/core/random.ts';
import { systemRandom } from '../../../../lib/sys/random.ts';
import { CONTROL_TAG } from '../../../../mesh/gossip/control-message.ts';
import { ConnectionRig, type ConnectionRigOptions } from '../../../sim/world/connection-rig.ts';
import { searchSize } from '../../../support/thoroughness.ts';

const made = (byte: number): Uint8Array =>
  encodeUtf8(formatNetworkPassword(new Uint8Array(16).fill(byte), new Uint8Array(32).fill(7)));
/** A generated password with a random PSK, and a guessable password chosen by a user. */
const PASSWORDS = { made: made(5), own: encodeUtf8('open sesame') };

const end = (
  outbound: boolean,
  password: Uint8Array,
  options: ConnectionRigOptions = {},
): ConnectionRig =>
  new ConnectionRig({
    outbound,
    password,
    maxVersion: 3,
    random: systemRandom,
    ...options,
  }).start();

/**
 * Delivers the writes of both peers until neither has more to send. `alter` may modify each write,
 * and `index` counts the writes of each peer from 0. Returns the writes delivered from each peer.
 */
function connect(
  ends: readonly [ConnectionRig, ConnectionRig],
  alter: (bytes: Uint8Array, from: number, index: number) => Uint8Array = (bytes) => bytes,
): [Uint8Array[], Uint8Array[]] {
  const log: [Uint8Array[], Uint8Array[]] = [[], []];
  for (let isSilent = false; !isSilent;) {
    isSilent = true;
    for (const from of [0, 1] as const) {
      for (const bytes of ends[from].writes.splice(0)) {
        isSilent = false;
        const passed = alter(bytes, from, log[from].length);
        log[from].push(passed);
        const to = ends[1 - from] as ConnectionRig;
        if (to.reason === null) to.feed(passed);
      }
    }
  }
  return log;
}

const codes = (ends: readonly ConnectionRig[]): (string | undefined)[] =>
  ends.map(({ reason }) => reason?.code);
const hasSession = ({ introduction, reason }: ConnectionRig): boolean =>
  introduction !== null && reason === null;

for (const [kind, password] of Object.entries(PASSWORDS)) {
  test(`peers that share a ${kind === 'made' ? 'generated' : 'user-chosen'} password establish an authenticated session`, () => {
    const ends = [end(true, password), end(false, password)] as const;
    connect(ends);
    const [a, b] = ends.map(({ introduction }) => introduction ?? assert.fail('no session'));
    assert.deepEqual(
      [a?.version, a?.sessionKey, a?.handshakeHash],
      [3, b?.sessionKey, b?.handshakeHash],
    );
    assert.equal(a?.connectionUid, b?.connectionUid);
    assert.equal(a?.hostKey?.length, 64);
    for (const [from, to] of [ends, [ends[1], ends[0]]] as const) {
      from.connection.send(CONTROL_TAG.gossip, Uint8Array.of(1, 2, 3));
      from.collect();
      connect(ends);
      assert.deepEqual(to.messages.at(-1)?.payload, Uint8Array.of(1, 2, 3));
    }
  });
}

test('both peers report a password mismatch for any mix of generated and user-chosen passwords', () => {
  const passwords = [made(5), made(6), encodeUtf8('open sesame'), encodeUtf8('swordfish')];
  for (const a of passwords) {
    for (const b of passwords) {
      const ends = [end(true, a), end(false, b)] as const;
      connect(ends);
      if (a !== b) assert.deepEqual(codes(ends), ['wrong-password', 'wrong-password']);
    }
  }
});

test('a handshake probe verifies the password without starting a session', () => {
  const ends = [end(true, PASSWORDS.made, { isProbe: true }), end(false, PASSWORDS.made)] as const;
  connect(ends);
  assert.deepEqual(codes(ends), [undefined, 'handshake-probe']);
  assert.notEqual(ends[0].introduction, null);
});

test('flipping any handshake bit in transit prevents a session', () => {
  const step = searchSize(61, 1);
  for (const password of Object.values(PASSWORDS)) {
    for (const sender of [0, 1]) {
      let total = Infinity;
      // Skip the 7-byte protocol header, which the next test covers.
      for (let at = 7; at < total; at += step) {
        const ends = [end(true, password), end(false, password)] as const;
        let passed = 0;
        connect(ends, (bytes, from) => {
          if (from !== sender) return bytes;
          const place = at - passed;
          passed += bytes.length;
          if (place < 0 || place >= bytes.length) return bytes;
          const changed = bytes.slice();
          changed[place] = (changed[place] as number) ^ (1 << (at & 7));
          return changed;
        });
        // A corrupted length field can stall the handshake, so later bytes may never be sent.
        total = Math.min(total, Math.max(passed, at + 1));
        assert.ok(!ends.every(hasSession), `byte ${at} of end ${sender}`);
      }
    }
  }
});

test('tampering with the version range in the protocol header prevents a session', () => {
  for (const sender of [0, 1]) {
    const ends = [end(true, PASSWORDS.made), end(false, PASSWORDS.made)] as const;
    connect(ends, (bytes, from, index) =>
      from === sender && index === 0
        ? concatBytes(encodeUtf8('weave'), Uint8Array.of(3, 9))
        : bytes,
    );
    assert.ok(!ends.some(hasSession));
  }
});

test('rejects a replay of a recorded initiator handshake', () => {
  for (const password of Object.values(PASSWORDS)) {
    const [initiatorWrites] = connect([end(true, password), end(false, password)]);
    const responder = end(false, password);
    for (const bytes of initiatorWrites) if (responder.reason === null) responder.feed(bytes);
    assert.equal(responder.reason?.code, 'wrong-password');
  }
});

test('the handshake rejects low-order curve points in the initial greeting or the ephemeral key', () => {
  const zeros = new Uint8Array(32);
  const own = connectAltered(PASSWORDS.own, (_, index) => (index === 1 ? zeros : null));
  const fresh = connectAltered(PASSWORDS.made, (bytes, index) =>
    index === 2 ? concatBytes(bytes.subarray(0, 2), zeros, bytes.subarray(34)) : null,
  );
  assert.equal(own, 'public-key-invalid');
  assert.equal(fresh, 'wrong-password');
});

/** Runs a handshake with the initiator's writes altered, and returns the responder's close code. */
function connectAltered(
  password: Uint8Array,
  alter: (bytes: Uint8Array, index: number) => Uint8Array | null,
): string | undefined {
  const ends = [end(true, password), end(false, password)] as const;
  connect(ends, (bytes, from, index) => (from === 0 ? alter(bytes, index) : null) ?? bytes);
  return ends[1].reason?.code;
}

test('an initiator with the wrong password is rejected before the responder generates an ephemeral key', () => {
  for (const password of Object.values(PASSWORDS)) {
    let draws = 0;
    const bytes = (count: number): Uint8Array => {
      draws++;
      return systemRandom.bytes(count);
    };
    const random: Random = { ...systemRandom, bytes };
    const responder = end(false, password, { random });
    const [, responderWrites] = connect([end(true, made(6)), responder]);
    assert.equal(responder.reason?.code, 'wrong-password');
    assert.equal(draws, 1, 'random bytes are drawn only for the greeting');
    assert.deepEqual(
      responderWrites.map(({ length }) => length),
      [7, 32, 2],
    );
  }
});

test('immediately rejects an initiator whose first message has the wrong length', () => {
  const responder = end(false, PASSWORDS.made);
  responder.feed(concatBytes(encodeUtf8('weave'), Uint8Array.of(2, 3), new Uint8Array(34).fill(1)));
  assert.equal(responder.reason?.code, 'wrong-password');
});
