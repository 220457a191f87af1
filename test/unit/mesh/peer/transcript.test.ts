/**
 * Replays recorded sessions between two Weave Net 2 routers. A Connection stands in for each side
 * in turn and receives the other side's bytes at the recorded times.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { concatBytes, encodeUtf8 } from '../../../../lib/core/bytes.ts';
import { parsePeerName } from '../../../../lib/core/peer-name.ts';
import {
  CONTROL_TAG,
  decodeGossip,
  decodeOverlayControl,
  encodeGossip,
  encodeOverlayControl,
} from '../../../../mesh/gossip/control-message.ts';
import { FrameCodec } from '../../../../mesh/peer/frame-codec.ts';
import { decodeFeatures } from '../../../../mesh/peer/handshake-features.ts';
import { InputBuffer } from '../../../../mesh/peer/input-buffer.ts';
import { LegacyMessageCipher } from '../../../../mesh/peer/legacy/message-cipher.ts';
import { ConnectionRig } from '../../../sim/world/connection-rig.ts';
import { loadVectors } from '../../../support/vectors.ts';

type Side = 'outbound' | 'inbound';
interface Message {
  plaintext_hex: string;
  features?: Record<string, string>;
  tag?: number;
  channel?: string;
  source?: string;
}
interface Transcript {
  outbound_address: string;
  inbound_address: string;
  password?: string;
  session_key?: string;
  outbound_private_key?: string;
  inbound_private_key?: string;
  tcp: { at_ms: number; sender: Side; hex?: string; event?: string }[];
  messages: Record<Side, Message[]>;
}

const HEARTBEAT_HEX = '00';
const other = (side: Side): Side => (side === 'outbound' ? 'inbound' : 'outbound');

for (const file of ['transcript-plain.json', 'transcript-password.json']) {
  const transcript = loadVectors<Transcript>(file);
  for (const side of ['outbound', 'inbound'] as const) {
    for (const maxVersion of [2, 3] as const) {
      test(`a connection offering protocol ${maxVersion} can stand in for the ${side} side of the Weave Net 2 session in ${file}`, () =>
        replay(transcript, side, maxVersion));
    }
    test(`decoding and re-encoding the ${side} TCP stream of ${file} gives identical bytes`, () =>
      reencode(transcript, side));
  }
}

function replay(transcript: Transcript, side: Side, maxVersion: 2 | 3): void {
  const rig = rigFor(transcript, side, maxVersion).start();
  for (const event of transcript.tcp) {
    rig.advanceTo(event.at_ms);
    if (event.sender === side || event.hex === undefined) continue;
    const isHandshake = rig.connection.state !== 'running';
    rig.feed(Uint8Array.fromHex(event.hex));
    if (isHandshake) rig.writes.length = 0;
  }
  assert.equal(rig.connection.state, 'running');
  const theirs = transcript.messages[other(side)];
  assert.deepEqual(Object.fromEntries(rig.introduction!.features), theirs[0]!.features);
  const key = rig.introduction!.sessionKey;
  assert.equal(key === null ? undefined : key.toHex(), transcript.session_key);

  const delivered = rig.messages.map(({ tag, payload }) =>
    concatBytes(Uint8Array.of(tag), payload).toHex(),
  );
  const expected = theirs.slice(1).map((message) => message.plaintext_hex);
  assert.deepEqual(
    delivered,
    expected.filter((hex) => hex !== HEARTBEAT_HEX),
  );
  assert.equal(rig.connection.counters.messagesIn, expected.length);
  // The recording lasts 41 s, so the local side sends exactly one heartbeat.
  assert.equal(rig.writes.length, 1);

  rig.connection.handleSocketClosed(
    Object.assign(new Error('read ECONNRESET'), { code: 'ECONNRESET' }),
  );
  rig.collect();
  assert.match(rig.reason!.text, /^read tcp .*: read: connection reset by peer$/);
}

function rigFor(transcript: Transcript, side: Side, maxVersion: 2 | 3): ConnectionRig {
  const features = transcript.messages[side][0]!.features!;
  const privateKey = transcript[`${side}_private_key`];
  return new ConnectionRig({
    maxVersion,
    outbound: side === 'outbound',
    localAddr: transcript[`${side}_address`],
    remoteAddr: transcript[`${other(side)}_address`],
    connectionId: BigInt(features['ConnID']!),
    ...(privateKey === undefined ? {} : { privateKey }),
    password: transcript.password === undefined ? null : encodeUtf8(transcript.password),
    identity: {
      name: parsePeerName(features['Name']!),
      nickname: features['NickName']!,
      uid: BigInt(features['UID']!),
      shortId: Number(features['ShortID']),
    },
  });
}

/**
 * Decrypts, decodes, re-encodes and re-encrypts each message, and checks that the result equals the
 * recorded stream.
 */
function reencode(transcript: Transcript, side: Side): void {
  const stream = Uint8Array.fromHex(
    transcript.tcp.flatMap((event) => (event.sender === side ? [event.hex ?? ''] : [])).join(''),
  );
  const key =
    transcript.session_key === undefined ? null : Uint8Array.fromHex(transcript.session_key);
  const sender = side === 'outbound';
  const codec = new FrameCodec(
    key && {
      sealer: new LegacyMessageCipher(key, sender),
      opener: new LegacyMessageCipher(key, sender),
    },
    1 << 20,
  );
  const introBytes = 7 + (key === null ? 1 : 33);
  const input = new InputBuffer();
  input.append(stream.subarray(introBytes));
  const again: Uint8Array[] = [];
  transcript.messages[side].forEach((message, index) => {
    const plaintext = codec.decode(input)!;
    assert.equal(plaintext.toHex(), message.plaintext_hex);
    if (index === 0) {
      assert.deepEqual(Object.fromEntries(decodeFeatures(plaintext)), message.features);
      again.push(codec.encode(plaintext));
    } else {
      again.push(codec.encode(recode(plaintext, message)));
    }
  });
  assert.equal(input.length, 0);
  assert.deepEqual(concatBytes(...again), stream.subarray(introBytes));
}

function recode(plaintext: Uint8Array, expected: Message): Uint8Array {
  const tag = plaintext[0]!;
  const payload = plaintext.subarray(1);
  if (tag === CONTROL_TAG.gossip || tag === CONTROL_TAG.gossipBroadcast) {
    const gossip = decodeGossip(tag, payload);
    assert.equal(gossip.channel, expected.channel);
    return concatBytes(Uint8Array.of(tag), encodeGossip(gossip));
  }
  if (tag === CONTROL_TAG.overlayControl) {
    const encoded = encodeOverlayControl(decodeOverlayControl(payload)!);
    return concatBytes(Uint8Array.of(tag), encoded);
  }
  assert.equal(plaintext.toHex(), HEARTBEAT_HEX);
  return plaintext;
}
