/** New keys within a session: what each end seals and opens with, in whatever order things come. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { concatBytes, toHex, utf8 } from '../../../../core/bytes.js';
import { AgreementKey } from '../../../../core/crypto/agreement-key.js';
import { MessageCipher } from '../../../../core/crypto/noise.js';
import type { SessionSeals } from '../../../../mesh/peer/framing.js';
import {
  FRESH_KEYS_INTERVAL_MS,
  type KeyAction,
  Rekeying,
} from '../../../../mesh/peer/rekeying.js';
import { systemRandom } from '../../../../sys/random.js';

const [ASK, ANSWER, CONFIRM] = [0, 1, 2];
const CALLER = new AgreementKey(new Uint8Array(32).fill(1));
const CALLED = new AgreementKey(new Uint8Array(32).fill(2));
const firstCipher = (ofCaller: boolean): MessageCipher =>
  new MessageCipher(new Uint8Array(32).fill(ofCaller ? 3 : 4));

/** One end of a session, which reads nothing by itself. */
class End {
  readonly seals: SessionSeals;
  readonly machine: Rekeying;
  /** Sealed, in the order in which the other end gets them. */
  readonly sent: Uint8Array[] = [];
  readonly actions: KeyAction[] = [];

  constructor(initiator: boolean, binding = new Uint8Array(32)) {
    this.seals = { sealer: firstCipher(initiator), opener: firstCipher(!initiator) };
    const [own, other] = initiator ? [CALLER, CALLED] : [CALLED, CALLER];
    this.machine = new Rekeying(
      {
        initiator,
        own,
        theirs: other.publicKey,
        binding,
        seals: this.seals,
        random: systemRandom,
      },
      {
        send: (payload) => this.say(payload),
        onAction: (action) => this.actions.push(action),
      },
      0,
    );
  }

  say(payload: Uint8Array): void {
    this.sent.push(this.seals.sealer.seal(payload));
  }

  /** Reads the next message of the other end. */
  read(from: End, nowMs = 0): Uint8Array {
    const message = this.seals.opener.open(from.sent.shift() as Uint8Array);
    assert.ok(message, 'sealed with another key than expected');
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
    return toHex(given.at(-1) ?? new Uint8Array(0));
  }
}

const ends = (): [End, End] => [new End(true), new End(false)];

function exchange(caller: End, called: End, epoch: number, nowMs: number): void {
  caller.machine.handleTimeout(nowMs);
  called.read(caller, nowMs);
  called.machine.handleReady(epoch, nowMs);
  caller.read(called, nowMs);
  caller.machine.handleReady(epoch, nowMs);
  called.read(caller, nowMs);
}

test('every three minutes both ends get the same new key', () => {
  const [caller, called] = ends();
  const seen = new Set<string>();
  for (let round = 1; round <= 3; round++) {
    const nowMs = round * FRESH_KEYS_INTERVAL_MS;
    assert.deepEqual(caller.machine.nextTimeout(), { atMs: nowMs, reason: 'fresh keys' });
    assert.equal(called.machine.nextTimeout(), null);
    caller.machine.handleTimeout(nowMs - 1);
    assert.equal(caller.sent.length, 0);
    exchange(caller, called, round + 1, nowMs);
    assert.equal(caller.newKey, called.newKey);
    seen.add(caller.newKey);
    for (const end of [caller, called]) assert.equal(end.actions.length, 2 * round);
  }
  assert.equal(seen.size, 3);
});

test('keys that are replaced are wiped', () => {
  const [caller, called] = ends();
  const old = [3, 4, 3, 4].map((byte) => new Uint8Array(32).fill(byte));
  const [a, b, c, d] = old.map((key) => new MessageCipher(key));
  Object.assign(caller.seals, { sealer: a, opener: b });
  Object.assign(called.seals, { opener: c, sealer: d });
  exchange(caller, called, 2, FRESH_KEYS_INTERVAL_MS);
  for (const key of old) assert.deepEqual(key, new Uint8Array(32));
});

test('no key is used before the other end has it, however long messages and overlays take', () => {
  const [caller, called] = ends();
  const talk = (): void => {
    for (const end of [caller, called]) end.say(utf8('x'));
  };
  talk();
  caller.machine.handleTimeout(FRESH_KEYS_INTERVAL_MS);
  talk();
  called.read(caller);
  assert.equal(called.read(caller)[0], ASK);
  assert.deepEqual(called.types, ['renew-key']);
  talk();
  caller.read(called);
  caller.read(called);
  assert.deepEqual(caller.actions, []);
  called.machine.handleReady(2, 0);
  talk();
  caller.read(called);
  assert.equal(caller.read(called)[0], ANSWER);
  caller.read(called);
  assert.deepEqual([caller.types, called.types], [['renew-key'], ['renew-key']]);
  talk();
  caller.machine.handleReady(2, 0);
  talk();
  assert.deepEqual(caller.types, ['renew-key', 'use-new-key']);
  const read = Array.from({ length: 6 }, () => called.read(caller)[0]);
  assert.equal(read.filter((step) => step === CONFIRM).length, 1);
  assert.deepEqual(called.types, ['renew-key', 'use-new-key']);
  while (called.sent.length > 0) caller.read(called);
  while (caller.sent.length > 0) called.read(caller);
});

test('what is malformed, out of order, too early or of another session ends this one', () => {
  const caller = new End(true);
  caller.machine.handleTimeout(FRESH_KEYS_INTERVAL_MS);
  const ask = firstCipher(true)
    .open(caller.sent[0] as Uint8Array)
    ?.subarray(5) as Uint8Array;
  const message = (step: number, epoch: number, rest: Uint8Array = ask): Uint8Array =>
    concatBytes(Uint8Array.of(step, 0, 0, 0, epoch), rest);
  const faults: [End, Uint8Array, string][] = [
    [new End(false), new Uint8Array(0), 'fresh-keys'],
    [new End(false), Uint8Array.of(ASK as number, 0, 0), 'fresh-keys'],
    [new End(false), message(0, 2, ask.subarray(0, 100)), 'handshake-short'],
    [new End(false), message(0, 3), 'fresh-keys'],
    [new End(false), message(0, 2, new Uint8Array(ask.length)), 'public-key-invalid'],
    [new End(false, new Uint8Array(32).fill(9)), message(0, 2), 'handshake-forged'],
    [new End(false), message(1, 2), 'fresh-keys'],
    [new End(false), message(2, 2, new Uint8Array(0)), 'fresh-keys'],
    [new End(false), message(3, 2), 'fresh-keys'],
    [new End(true), message(0, 2), 'fresh-keys'],
    [new End(true), message(1, 2), 'fresh-keys'],
    [new End(true), message(2, 2, new Uint8Array(0)), 'fresh-keys'],
  ];
  for (const [{ machine }, payload, code] of faults) {
    assert.throws(() => machine.handleMessage(payload, 0), { code }, toHex(payload.subarray(0, 8)));
  }
  const [asking, asked] = ends();
  exchange(asking, asked, 2, FRESH_KEYS_INTERVAL_MS);
  const soon = FRESH_KEYS_INTERVAL_MS + 59_000;
  assert.throws(() => asked.machine.handleMessage(message(0, 3), soon), { code: 'fresh-keys' });
});
