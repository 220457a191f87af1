/**
 * Checks that the data plane decodes Weave Net 2 datagrams and re-encodes them byte for byte, using
 * the test vectors and the recorded sessions.
 */
import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { test } from 'node:test';
import { DataPlaneCounters } from '../../../fastdp/counters.ts';
import { DropReason } from '../../../fastdp/drop-reason.ts';
import { openDatagram } from '../../../fastdp/inbound/open-datagram.ts';
import { Link } from '../../../fastdp/link/link.ts';
import { OutboundDatagramBuilder } from '../../../fastdp/outbound/datagram-builder.ts';
import { fragmentFrame } from '../../../fastdp/outbound/fragment.ts';
import { forEachEncapsulatedFrame } from '../../../fastdp/packet/datagram-layout.ts';
import { Frame, type FrameBytes, FrameKind, parseFrame } from '../../../fastdp/packet/frame.ts';
import { buildIcmpTooBig, MAX_ICMP_ERROR_FRAME_BYTES } from '../../../fastdp/packet/icmp-errors.ts';
import { formatMac, type Mac } from '../../../lib/core/mac.ts';
import { UNKNOWN_PEER } from '../../../lib/core/peer-name.ts';
import { aead, FakeDatagrams, plainSecretbox, UID } from '../../sim/world/data-planes.ts';
import { loadVectors } from '../../support/vectors.ts';
import {
  fromBase64,
  makeReceivedDatagram,
  nameFromHex,
  sleeveVectors,
  type VectorFrame,
  vectorFrameBytes,
} from './bytes.ts';

interface Shape {
  readonly sender: string;
  readonly key: string | null;
  readonly senderIsOutbound: boolean;
  readonly frames: readonly VectorFrame[];
  readonly df: boolean;
  readonly sequence: number;
}

function linkFor(senderIsOutbound: boolean, key: string | null, atSender: boolean): Link {
  const counters = new DataPlaneCounters();
  const outbound = senderIsOutbound === atSender;
  const link = new Link(
    {
      connId: 1,
      localPeer: UNKNOWN_PEER,
      remotePeer: nameFromHex('820000000002'),
      connectionUid: UID,
      outbound,
      localIp: '198.51.100.1',
      remoteIp: '198.51.100.2',
      remotePort: 6783,
      cipher: key === null ? 'none' : 'nacl',
      sessionKey: key === null ? null : Uint8Array.fromHex(key),
    },
    { traffic: counters.trafficOf(nameFromHex('820000000002')), aesGcm: aead },
  );
  return link;
}

/** Packs and seals the frames into a single datagram. */
function build(shape: Shape): Uint8Array {
  const datagrams = new FakeDatagrams();
  const counters = new DataPlaneCounters();
  const deps = { datagramPort: datagrams, secretbox: plainSecretbox, counters };
  const sealer = new OutboundDatagramBuilder({ localPeer: nameFromHex(shape.sender) }, deps);
  const link = linkFor(shape.senderIsOutbound, shape.key, true);
  link.nextDfSequence = shape.sequence;
  link.nextNonDfSequence = shape.sequence;
  for (const vector of shape.frames) {
    const frame = vectorFrameBytes(vector);
    const source = nameFromHex(vector.src_name);
    const destination = nameFromHex(vector.dst_name);
    const reason = sealer.append({ link, source, destination }, shape.df, {
      buffer: frame,
      offset: 0,
      bytes: frame.length,
    });
    assert.equal(reason, DropReason.none);
  }
  sealer.sealAll();
  datagrams.flush();
  assert.equal(datagrams.sent.length, 1);
  assert.equal(datagrams.sent[0]?.df, shape.df);
  return datagrams.sent[0]?.bytes as Uint8Array;
}

function open(shape: Shape, datagram: Uint8Array): Uint8Array[] {
  const link = linkFor(shape.senderIsOutbound, shape.key, false);
  const buffer = new Uint8Array(datagram.length + 11);
  buffer.set(datagram, 11);
  const reason = openDatagram(
    link,
    makeReceivedDatagram(buffer, 11, datagram.length),
    plainSecretbox,
  );
  assert.equal(reason, DropReason.none);
  const frames: Uint8Array[] = [];
  const at = 11 + link.overheadBytes;
  const split = forEachEncapsulatedFrame(buffer, at, buffer.length - at, {
    handleRecord: (bytes, offset, count) => frames.push(bytes.slice(offset, offset + count)),
  });
  assert.equal(split, DropReason.none);
  if (shape.key !== null) {
    const again = datagram.slice();
    const second = openDatagram(link, makeReceivedDatagram(again), plainSecretbox);
    assert.equal(second, DropReason.replayed);
  }
  return frames;
}

function sha256(bytes: Uint8Array): string {
  return createHash('sha256').update(bytes).digest('hex');
}

test('the data plane encodes and decodes every test vector packet exactly as Weave Net 2 does', () => {
  for (const packet of sleeveVectors.packets) {
    const shape: Shape = {
      sender: packet.sender_name,
      key: packet.session_key ?? null,
      senderIsOutbound: packet.sender_is_outbound ?? true,
      frames: packet.frames.map((frame) =>
        frame.frame_hex === undefined && frame.length === 22
          ? { ...frame, connection_uid: UID.toString() }
          : frame,
      ),
      df: packet.df ?? false,
      sequence: packet.sequence ?? 0,
    };
    const built = build(shape);
    assert.equal(built.length, packet.packet_length, packet.name);
    assert.equal(sha256(built), packet.packet_sha256, packet.name);
    if (packet.packet_hex !== undefined) assert.equal(built.toHex(), packet.packet_hex);
    assert.deepEqual(open(shape, built), shape.frames.map(vectorFrameBytes), packet.name);
  }
});

test('a 60,001-byte encrypted frame matches the Weave Net 2 vector byte for byte', () => {
  const big = sleeveVectors.big_encrypted_packet;
  const shape: Shape = {
    sender: '820000000001',
    key: big.session_key,
    senderIsOutbound: big.sender_is_outbound,
    frames: [{ src_name: '820000000001', dst_name: '820000000002', length: 60_001 }],
    df: false,
    sequence: Number(big.sequence),
  };
  const expected = fromBase64(big.packet_base64);
  assert.deepEqual(build(shape), expected);
  assert.deepEqual(open(shape, expected), [new Uint8Array(60_001)]);
});

test('the NaCl nonce encodes both the DF flag and the direction of the connection', () => {
  const key = '11'.repeat(32);
  const receiver = linkFor(true, key, false);
  for (const vector of sleeveVectors.df_and_polarity) {
    const datagram = build({
      sender: '820000000001',
      key,
      senderIsOutbound: vector.sender_is_outbound,
      frames: [{ src_name: '820000000001', dst_name: '820000000002', length: 22 }],
      df: vector.sequence_field_hex.startsWith('8'),
      sequence: Number.parseInt(vector.sequence_field_hex.slice(1), 16),
    });
    const reason = openDatagram(receiver, makeReceivedDatagram(datagram), plainSecretbox);
    const expected = vector.accepted
      ? DropReason.none
      : vector.decryption_failed
        ? DropReason.forged
        : DropReason.replayed;
    assert.equal(reason, expected, vector.sequence_field_hex);
  }
});

interface Transcript {
  readonly session_key?: string;
  readonly udp: readonly {
    readonly sender: string;
    readonly hex?: string;
    readonly sha256?: string;
    readonly length: number;
    readonly ip_df: boolean;
    readonly sequence?: number;
    readonly frames: readonly VectorFrame[];
  }[];
}

test('every datagram captured from Weave Net 2 sessions can be decoded and re-encoded', () => {
  for (const file of ['transcript-plain.json', 'transcript-password.json']) {
    const transcript = loadVectors<Transcript>(file);
    assert.ok(transcript.udp.length > 20);
    for (const datagram of transcript.udp) {
      const shape: Shape = {
        // No frame in these recordings is relayed, so the frame's source peer is also the
        // datagram's sender.
        sender: datagram.frames[0]?.src_name as string,
        key: transcript.session_key ?? null,
        senderIsOutbound: datagram.sender === 'outbound',
        frames: datagram.frames,
        df: datagram.ip_df,
        sequence: Number(datagram.sequence ?? 0),
      };
      const built = build(shape);
      if (datagram.hex === undefined) assert.equal(sha256(built), datagram.sha256);
      else assert.equal(built.toHex(), datagram.hex);
      assert.deepEqual(open(shape, built), datagram.frames.map(vectorFrameBytes));
    }
  }
});

const parse = (bytes: Uint8Array): Frame => parseFrame(new Frame(), bytes, 0, bytes.length);

test('the data plane classifies frames the same way as Weave Net 2', () => {
  for (const { name, frame_hex, result } of sleeveVectors.classification) {
    const frame = parse(Uint8Array.fromHex(frame_hex));
    const isPlainIpv4 = frame.kind === FrameKind.ipv4 && frame.vlanTagBytes === 0;
    const layers = frame.kind === FrameKind.tooShort ? 0 : isPlainIpv4 ? 2 : 1;
    assert.equal(layers, result.layers_decoded, name);
    assert.equal(frame.isControlFrame, result.special, name);
    assert.equal(isPlainIpv4 && frame.dontFragment, result.df, name);
    if (layers === 0) continue;
    assert.equal(formatMac(frame.sourceMac as Mac), result.src_mac, name);
    assert.equal(formatMac(frame.destinationMac as Mac), result.dst_mac, name);
  }
});

test('fragments oversized packets and builds ICMP errors exactly as Weave Net 2 does', () => {
  for (const { name, mtu, frame_base64, fragments_base64 } of sleeveVectors.fragmentation) {
    const fragments: Uint8Array[] = [];
    const into = { buffer: new Uint8Array(70_000), offset: 0, bytes: 0 };
    const handleFragment = ({ buffer, bytes }: FrameBytes): boolean =>
      fragments.push(buffer.slice(0, bytes)) > 0;
    assert.ok(fragmentFrame(parse(fromBase64(frame_base64)), mtu, into, { handleFragment }));
    assert.deepEqual(fragments, fragments_base64.map(fromBase64), name);
  }
  for (const vector of sleeveVectors.icmp_frag_needed) {
    const out = new Uint8Array(MAX_ICMP_ERROR_FRAME_BYTES);
    const bytes = buildIcmpTooBig(
      out,
      parse(fromBase64(vector.offending_frame_base64)),
      vector.mtu,
    );
    assert.equal(out.subarray(0, bytes).toHex(), vector.icmp_frame_hex, vector.name);
  }
});

test('the valid frames at the start of a malformed datagram are delivered, as in Weave Net 2', () => {
  for (const { name, body_hex, frames_delivered, error } of sleeveVectors.malformed) {
    let count = 0;
    const body = Uint8Array.fromHex(body_hex);
    const reason = forEachEncapsulatedFrame(body, 0, body.length, {
      handleRecord: () => void count++,
    });
    assert.equal(count, frames_delivered, name);
    assert.equal(reason !== DropReason.none, error !== '', name);
  }
});
