/**
 * Replays Weave Net 2 handshakes recorded with fixed keys, taking each side in turn. Weave Net 2
 * sends features in random order while v3 sorts them, so feature maps are compared after decoding.
 * Everything else is compared byte for byte.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { concatBytes, encodeUtf8 } from '../../../../lib/core/bytes.ts';
import { secretboxOpen, secretboxSeal } from '../../../../lib/core/crypto/nacl.ts';
import { parsePeerName } from '../../../../lib/core/peer-name.ts';
import { decodeFeatures } from '../../../../mesh/peer/handshake-features.ts';
import { LegacyMessageCipher } from '../../../../mesh/peer/legacy/message-cipher.ts';
import { ConnectionRig } from '../../../sim/world/connection-rig.ts';
import { loadVectors } from '../../../support/vectors.ts';

interface End {
  password: string;
  private_key?: string;
  session_key?: string;
  version?: 1 | 2;
  writes_hex: string[];
  features_sent: Record<string, string>;
  features_seen: Record<string, string> | null;
  messages_after_intro: string[];
  messages_received: string[];
  error: string;
}
interface Case {
  name: string;
  outbound: End;
  inbound: End;
}
interface SealedRun {
  sender_is_outbound: boolean;
  session_key: string;
  messages: { nonce: string; plaintext: string; sealed: string }[];
}

const vectors = loadVectors<{ cases: Case[]; sealed_frames: SealedRun[] }>('handshakes.json');

/**
 * Expected close code for each Weave Net 2 error message. Other errors in the vectors depend on a
 * race; see the vectors' README.
 */
const CODES: Record<string, string> = {
  'Unable to decrypt TCP msg': 'wrong-password',
  'password specified, but peer requested an unencrypted connection': 'password-only-local',
  'no password specificed, but peer requested an encrypted connection': 'password-only-remote',
  'remote version range [1,1] is incompatible with ours [2,2]': 'version-mismatch',
};

function rigFor(end: End, outbound: boolean): ConnectionRig {
  const sent = end.features_sent;
  return new ConnectionRig({
    outbound,
    connectionId: BigInt(sent['ConnID']!),
    ...(end.private_key === undefined ? {} : { privateKey: end.private_key }),
    password: end.password === '' ? null : encodeUtf8(end.password),
    maxVersion: 2,
    identity: {
      name: parsePeerName(sent['Name']!),
      nickname: sent['NickName']!,
      uid: BigInt(sent['UID']!),
      shortId: Number(sent['ShortID']),
    },
    transportNames: sent['Overlays']!.split(' '),
  });
}

/** Decodes the feature map that follows the protocol header, encryption flag and public key. */
function sentFeatures(
  stream: Uint8Array,
  end: End,
  outbound: boolean,
): ReadonlyMap<string, string> {
  const frame = stream.subarray(7 + (end.password === '' ? 1 : 33));
  const length = new DataView(frame.buffer, frame.byteOffset).getUint32(0);
  const body = frame.subarray(4, 4 + length);
  if (end.session_key === undefined) return decodeFeatures(body);
  const opened = new LegacyMessageCipher(Uint8Array.fromHex(end.session_key), outbound).open(body);
  assert.ok(opened !== null);
  return decodeFeatures(opened);
}

for (const item of vectors.cases) {
  for (const outbound of [true, false]) {
    const [self, other] = outbound ? [item.outbound, item.inbound] : [item.inbound, item.outbound];
    // This router cannot take the place of an end that offers only protocol 1, or talks to one.
    if (self.version === 1 || Uint8Array.fromHex(self.writes_hex[0]!)[6] === 1) continue;
    for (const chunkBytes of [1, 7, 100_000]) {
      test(`the ${outbound ? 'outbound' : 'inbound'} side completes the recorded Weave Net 2 handshake "${item.name}" when fed ${chunkBytes}-byte chunks`, () => {
        replay(self, other, outbound, chunkBytes);
      });
    }
  }
}

function replay(self: End, other: End, outbound: boolean, chunkBytes: number): void {
  const rig = rigFor(self, outbound).start();
  const input = Uint8Array.fromHex(other.writes_hex.join(''));
  for (let at = 0; at < input.length; at += chunkBytes) {
    rig.feed(input.subarray(at, at + chunkBytes));
  }
  if (self.features_seen === null) {
    rig.connection.handleSocketClosed(null);
    rig.collect();
    checkFailure(rig, self);
    return;
  }
  assert.equal(rig.connection.state, 'running');
  const { introduction } = rig;
  assert.ok(introduction !== null);
  assert.deepEqual(Object.fromEntries(introduction.features), self.features_seen);
  assert.equal(introduction.version, self.version);
  const expectedKey = self.session_key === undefined ? null : self.session_key;
  assert.equal(introduction.sessionKey?.toHex() ?? null, expectedKey);
  checkMessages(rig, self);
  checkWrites(rig, self, outbound);
}

/** Checks the delivered messages. Heartbeats are counted but not delivered. */
function checkMessages(rig: ConnectionRig, self: End): void {
  const delivered = rig.messages.map(({ tag, payload }) =>
    concatBytes(Uint8Array.of(tag), payload).toHex(),
  );
  assert.deepEqual(
    delivered,
    self.messages_received.filter((message) => message !== '00'),
  );
  assert.equal(rig.connection.counters.messagesIn, self.messages_received.length);
}

function checkWrites(rig: ConnectionRig, self: End, outbound: boolean): void {
  const theirs = Uint8Array.fromHex(self.writes_hex.join(''));
  const introBytes = rig.written.length;
  assert.deepEqual(
    new Map([...sentFeatures(rig.written, self, outbound)].sort()),
    new Map([...sentFeatures(theirs, self, outbound)].sort()),
  );
  // The bytes before and after the feature map must match, except for the minimum version.
  const headBytes = 7 + (self.password === '' ? 1 : 33);
  assert.deepEqual(rig.written.subarray(0, headBytes), theirs.subarray(0, headBytes).with(5, 2));
  for (const message of self.messages_after_intro) {
    const bytes = Uint8Array.fromHex(message);
    rig.connection.send(bytes[0]!, bytes.subarray(1));
  }
  rig.collect();
  const later = rig.written.subarray(introBytes).toHex();
  assert.ok(later.length > 0);
  assert.ok(theirs.toHex().endsWith(later));
}

function checkFailure(rig: ConnectionRig, self: End): void {
  assert.equal(rig.introduction, null);
  assert.equal(rig.connection.state, 'closed');
  assert.ok(rig.reason !== null);
  const code = CODES[self.error];
  // If the recorded side only saw its peer disconnect, the replay may find the underlying error
  // instead, so accept any code.
  if (code !== undefined) assert.equal(rig.reason.code, code);
  assert.ok(rig.reason.text.length > 0);
}

for (const run of vectors.sealed_frames) {
  test(`encrypted control messages from the ${run.sender_is_outbound ? 'outbound' : 'inbound'} side match the Weave Net 2 vectors`, () => {
    const key = Uint8Array.fromHex(run.session_key);
    const sealer = new LegacyMessageCipher(key, run.sender_is_outbound);
    const opener = new LegacyMessageCipher(key, run.sender_is_outbound);
    for (const message of run.messages) {
      const plaintext = Uint8Array.fromHex(message.plaintext);
      assert.equal(sealer.seal(plaintext).toHex(), message.sealed);
      assert.deepEqual(opener.open(Uint8Array.fromHex(message.sealed)), plaintext);
      assert.deepEqual(
        secretboxOpen(
          secretboxSeal(plaintext, Uint8Array.fromHex(message.nonce), key),
          Uint8Array.fromHex(message.nonce),
          key,
        ),
        plaintext,
      );
    }
    assert.equal(opener.open(new Uint8Array(40)), null);
  });
}
