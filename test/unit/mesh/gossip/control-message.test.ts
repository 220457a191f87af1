/** Tests encoding and decoding of control messages against Weave Net 2 test vectors. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { concatBytes } from '../../../../lib/core/bytes.ts';
import { DecodeError } from '../../../../lib/core/errors.ts';
import { formatPeerName, type PeerName } from '../../../../lib/core/peer-name.ts';
import {
  CONTROL_TAG,
  decodeGossip,
  decodeOverlayControl,
  encodeGossip,
  encodeOverlayControl,
} from '../../../../mesh/gossip/control-message.ts';
import { fc } from '../../../support/fast-check.ts';
import { loadVectors } from '../../../support/vectors.ts';

interface Case {
  name: string;
  hex: string;
  tag: number;
  channel?: string;
  source?: string;
  destination?: string;
  payload_hex?: string;
  forwarder_index?: number;
  overlay_tag?: number;
}

/** Weave Net 2 uses these tags only with peers that announce no `Overlays`. */
const RESERVED_TAGS = [1, 2, 3];

const { cases } = loadVectors<{ cases: Case[] }>('protocol-messages.json');

function tagged(tag: number, payload: Uint8Array): string {
  return concatBytes(Uint8Array.of(tag), payload).toHex();
}

for (const item of cases.filter(({ tag }) => !RESERVED_TAGS.includes(tag))) {
  test(`decodes and re-encodes the Weave Net 2 control message "${item.name}"`, () => {
    const message = Uint8Array.fromHex(item.hex);
    const payload = message.subarray(1);
    assert.equal(message[0], item.tag);
    if (item.tag === CONTROL_TAG.gossipUnicast) {
      const decoded = decodeGossip(item.tag, payload);
      assert.ok(decoded.kind === 'unicast');
      assert.equal(formatPeerName(decoded.destination), item.destination);
      checkGossip(decoded, item);
      assert.equal(tagged(item.tag, encodeGossip(decoded)), item.hex);
    } else if (item.tag === CONTROL_TAG.gossip || item.tag === CONTROL_TAG.gossipBroadcast) {
      const decoded = decodeGossip(item.tag, payload);
      checkGossip(decoded, item);
      assert.equal(tagged(item.tag, encodeGossip(decoded)), item.hex);
    } else if (item.tag === CONTROL_TAG.overlayControl) {
      checkOverlayControl(item, payload);
    } else {
      assert.equal(item.tag, CONTROL_TAG.heartbeat);
      assert.equal(payload.length, 0);
    }
  });
}

function checkGossip(
  decoded: { channel: string; source: PeerName; payload: Uint8Array },
  item: Case,
): void {
  assert.equal(decoded.channel, item.channel);
  assert.equal(formatPeerName(decoded.source), item.source);
  if (item.payload_hex !== undefined) assert.equal(decoded.payload.toHex(), item.payload_hex);
}

function checkOverlayControl(item: Case, payload: Uint8Array): void {
  const decoded = decodeOverlayControl(payload);
  assert.ok(decoded !== null);
  assert.equal(decoded.forwarderIndex, item.forwarder_index);
  assert.equal(decoded.subTag, item.overlay_tag);
  assert.equal(decoded.data.toHex(), item.payload_hex);
  assert.equal(tagged(item.tag, encodeOverlayControl(decoded)), item.hex);
}

test('ignores the malformed overlay control messages that crash Weave Net 2', () => {
  assert.equal(decodeOverlayControl(new Uint8Array(0)), null);
  assert.equal(decodeOverlayControl(Uint8Array.of(0)), null);
});

test('rejects a gossip message whose source peer name exceeds 48 bits', () => {
  const payload = Uint8Array.fromHex('040c000178' + '0a0600f901000000000000' + '040a000100');
  assert.throws(() => decodeGossip(CONTROL_TAG.gossip, payload), DecodeError);
});

test('any gossip unicast survives an encode and decode round trip', async () => {
  const name = fc.integer({ min: 0, max: 2 ** 48 - 1 }).map((value) => value as PeerName);
  await fc.assert(
    fc.property(
      fc.string(),
      name,
      name,
      fc.uint8Array(),
      (channel, source, destination, payload) => {
        const message = { kind: 'unicast', channel, source, destination, payload };
        assert.deepEqual(decodeGossip(CONTROL_TAG.gossipUnicast, encodeGossip(message)), message);
      },
    ),
  );
});
