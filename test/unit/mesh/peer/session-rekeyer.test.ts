/**
 * Tests session rekeying: which key each side uses to encrypt and decrypt, for various message
 * orderings.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { concatBytes, encodeUtf8 } from '../../../../lib/core/bytes.ts';
import { X25519KeyPair } from '../../../../lib/core/crypto/nacl.ts';
import { MessageCipher } from '../../../../lib/core/crypto/noise.ts';
import { systemRandom } from '../../../../lib/sys/random.ts';
import type { SessionCiphers } from '../../../../mesh/peer/frame-codec.ts';
import {
  REKEY_INTERVAL_MS,
  type RekeyAction,
  SessionRekeyer,
} from '../../../../mesh/peer/session-rekeyer.ts';

const ASK = 0;
const ANSWER = 1;
const CONFIRM = 2;
const INITIATOR_KEY = new X25519KeyPair(new Uint8Array(32).fill(1));
const RESPONDER_KEY = new X25519KeyPair(new Uint8Array(32).fill(2));
const firstCipher = (isInitiator: boolean): MessageCipher =>
  new MessageCipher(new Uint8Array(32).fill(isInitiator ? 3 : 4));

/** One side of a session. Messages are delivered only when the test calls `read`. */
class Endpoint {
  readonly seals: SessionCiphers;
  readonly machine: SessionRekeyer;
  /** Encrypted messages waiting to be read by the other side, in order. */
  readonly sent: Uint8Array[] = [];
  readonly actions: RekeyAction[] = [];

  constructor(initiator: boolean, handshakeHash = new Uint8Array(32)) {
    this.seals = { sealer: firstCipher(initiator), opener: firstCipher(!initiator) };
    const [own, other] = initiator
      ? [INITIATOR_KEY, RESPONDER_KEY]
      : [RESPONDER_KEY, INITIATOR_KEY];
    this.machine = new SessionRekeyer(
      {
        isInitiator: initiator,
        localStatic: own,
        remoteStatic: other.publicKey,
        handshakeHash,
        ciphers: this.seals,
        random: systemRandom,
      },
      {
        send: (payload) => this.sendMessage(payload),
        onAction: (action) => this.actions.push(action),
      },
      0,
    );
  }

  sendMessage(payload: Uint8Array): void {
    this.sent.push(this.seals.sealer.seal(payload));
  }

  /** Decrypts and handles the next message from the other side. */
  read(from: Endpoint, nowMs = 0): Uint8Array {
    const message = this.seals.opener.open(from.sent.shift() as Uint8Array);
    assert.ok(message, 'sealed with an unexpected key');
    if (message[0] !== 'x'.charCodeAt(0)) this.machine.handleMessage(message, nowMs);
    return message;
  }

  get types(): string[] {
    return this.actions.map(({ type }) => type);
  }

  get newKey(): string {
    const given = this.actions.flatMap((action) =>
      action.type === 'renew-key' ? [action.key] : [],
    );
    return (given.at(-1) ?? new Uint8Array(0)).toHex();
  }
}

const ends = (): [Endpoint, Endpoint] => [new Endpoint(true), new Endpoint(false)];

function exchange(
  initiatorSide: Endpoint,
  responderSide: Endpoint,
  epoch: number,
  nowMs: number,
): void {
  initiatorSide.machine.handleTimeout(nowMs);
  responderSide.read(initiatorSide, nowMs);
  responderSide.machine.handleKeyReady(epoch, nowMs);
  initiatorSide.read(responderSide, nowMs);
  initiatorSide.machine.handleKeyReady(epoch, nowMs);
  responderSide.read(initiatorSide, nowMs);
}

test('both ends of a session derive the same new key every three minutes', () => {
  const [initiatorSide, responderSide] = ends();
  const seen = new Set<string>();
  for (let round = 1; round <= 3; round++) {
    const nowMs = round * REKEY_INTERVAL_MS;
    assert.equal(initiatorSide.machine.nextTimeoutMs(), nowMs);
    assert.equal(responderSide.machine.nextTimeoutMs(), Infinity);
    initiatorSide.machine.handleTimeout(nowMs - 1);
    assert.equal(initiatorSide.sent.length, 0);
    exchange(initiatorSide, responderSide, round + 1, nowMs);
    assert.equal(initiatorSide.newKey, responderSide.newKey);
    seen.add(initiatorSide.newKey);
    for (const end of [initiatorSide, responderSide]) assert.equal(end.actions.length, 2 * round);
  }
  assert.equal(seen.size, 3);
});

test('old keys are wiped after a rekey', () => {
  const [initiatorSide, responderSide] = ends();
  const old = [3, 4, 3, 4].map((byte) => new Uint8Array(32).fill(byte));
  const [a, b, c, d] = old.map((key) => new MessageCipher(key));
  Object.assign(initiatorSide.seals, { sealer: a, opener: b });
  Object.assign(responderSide.seals, { opener: c, sealer: d });
  exchange(initiatorSide, responderSide, 2, REKEY_INTERVAL_MS);
  for (const key of old) assert.deepEqual(key, new Uint8Array(32));
});

test('neither side uses a new key before the other has installed it, regardless of delays', () => {
  const [initiatorSide, responderSide] = ends();
  const sendTraffic = (): void => {
    for (const end of [initiatorSide, responderSide]) end.sendMessage(encodeUtf8('x'));
  };
  sendTraffic();
  initiatorSide.machine.handleTimeout(REKEY_INTERVAL_MS);
  sendTraffic();
  responderSide.read(initiatorSide);
  assert.equal(responderSide.read(initiatorSide)[0], ASK);
  assert.deepEqual(responderSide.types, ['renew-key']);
  sendTraffic();
  initiatorSide.read(responderSide);
  initiatorSide.read(responderSide);
  assert.deepEqual(initiatorSide.actions, []);
  responderSide.machine.handleKeyReady(2, 0);
  sendTraffic();
  initiatorSide.read(responderSide);
  assert.equal(initiatorSide.read(responderSide)[0], ANSWER);
  initiatorSide.read(responderSide);
  assert.deepEqual([initiatorSide.types, responderSide.types], [['renew-key'], ['renew-key']]);
  sendTraffic();
  initiatorSide.machine.handleKeyReady(2, 0);
  sendTraffic();
  assert.deepEqual(initiatorSide.types, ['renew-key', 'use-new-key']);
  const read = Array.from({ length: 6 }, () => responderSide.read(initiatorSide)[0]);
  assert.equal(read.filter((step) => step === CONFIRM).length, 1);
  assert.deepEqual(responderSide.types, ['renew-key', 'use-new-key']);
  while (responderSide.sent.length > 0) initiatorSide.read(responderSide);
  while (initiatorSide.sent.length > 0) responderSide.read(initiatorSide);
});

test('closes the session on a malformed, out-of-order, premature or forged rekey message', () => {
  const initiatorSide = new Endpoint(true);
  initiatorSide.machine.handleTimeout(REKEY_INTERVAL_MS);
  const ask = firstCipher(true)
    .open(initiatorSide.sent[0] as Uint8Array)
    ?.subarray(5) as Uint8Array;
  const message = (step: number, epoch: number, rest: Uint8Array = ask): Uint8Array =>
    concatBytes(Uint8Array.of(step, 0, 0, 0, epoch), rest);
  const faults: [Endpoint, Uint8Array, string][] = [
    [new Endpoint(false), new Uint8Array(0), 'rekey-invalid'],
    [new Endpoint(false), Uint8Array.of(ASK as number, 0, 0), 'rekey-invalid'],
    [new Endpoint(false), message(0, 2, ask.subarray(0, 100)), 'handshake-short'],
    [new Endpoint(false), message(0, 3), 'rekey-invalid'],
    [new Endpoint(false), message(0, 2, new Uint8Array(ask.length)), 'public-key-invalid'],
    [new Endpoint(false, new Uint8Array(32).fill(9)), message(0, 2), 'handshake-forged'],
    [new Endpoint(false), message(1, 2), 'rekey-invalid'],
    [new Endpoint(false), message(2, 2, new Uint8Array(0)), 'rekey-invalid'],
    [new Endpoint(false), message(3, 2), 'rekey-invalid'],
    [new Endpoint(true), message(0, 2), 'rekey-invalid'],
    [new Endpoint(true), message(1, 2), 'rekey-invalid'],
    [new Endpoint(true), message(2, 2, new Uint8Array(0)), 'rekey-invalid'],
  ];
  for (const [{ machine }, payload, code] of faults) {
    assert.throws(
      () => machine.handleMessage(payload, 0),
      { code },
      payload.subarray(0, 8).toHex(),
    );
  }
  const [asking, asked] = ends();
  exchange(asking, asked, 2, REKEY_INTERVAL_MS);
  const soon = REKEY_INTERVAL_MS + 59_000;
  assert.throws(() => asked.machine.handleMessage(message(0, 3), soon), { code: 'rekey-invalid' });
});
