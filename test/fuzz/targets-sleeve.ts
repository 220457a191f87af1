/**
 * Fuzzes the data plane with each cipher, as an outsider, a neighbour, a relayed peer and a
 * workload. As in a real router, state persists between inputs.
 */
import assert from 'node:assert/strict';
import {
  GSO_TCPV4,
  GSO_TCPV6,
  GSO_UDP,
  VNET_FLAG_NEEDS_CHECKSUM,
  VNET_HEADER_BYTES,
  VnetHeaderOffset,
} from '../../fastdp/io/offload/vnet-header.ts';
import { readU16, WIRE_PEER_NAME_BYTES, writeU48 } from '../../fastdp/packet/datagram-layout.ts';
import { ByteWriter } from '../../lib/core/bytes.ts';
import { MAX_BATCH_DATAGRAMS } from '../../lib/core/crypto/datagram-ciphers.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import {
  loadAesGcmBackend,
  loadAndTestAegisBackend,
  loadChaChaBackend,
} from '../../lib/sys/crypto/load-aead.ts';
import { loadSecretbox } from '../../lib/sys/crypto/secretbox.ts';
import type { DataCipher } from '../../mesh/transport/overlay-transport.ts';
import { loadVectors } from '../support/vectors.ts';
import { buildIpFrame, type IpFrameSpec } from '../unit/fastdp/io/offload/frames.ts';
import { DataPlaneRig, frameRecord, RIG_PEERS, type RigCiphers } from './data-plane-rig.ts';
import { MAX_UDP_PAYLOAD_BYTES } from './guarded-ports.ts';
import type { FuzzTarget } from './target.ts';

interface Vectors {
  readonly packets: readonly { readonly encrypted: boolean; readonly packet_hex?: string }[];
  readonly classification: readonly { readonly frame_hex: string }[];
  readonly icmp_frag_needed: readonly { readonly offending_frame_base64: string }[];
  readonly fragmentation: readonly { readonly frame_base64: string }[];
}

const { remote: REMOTE, local: LOCAL, far: FAR, behind: BEHIND } = RIG_PEERS;
/** The largest plaintext that fits in a datagram with every cipher. */
const MAX_RECORDS_BYTES = MAX_UDP_PAYLOAD_BYTES - 32;
/** The largest frame that fits in a datagram once it is sealed and has a record header. */
const MAX_SEALED_FRAME_BYTES = MAX_RECORDS_BYTES - 50;
const BATCH_HEADER_BYTES = 4;
const SEALED_HEADER = Uint8Array.fromHex('02574e00000002574e00010088b5000000000001');

const concat = (...parts: Uint8Array[]): Uint8Array => new Uint8Array(Buffer.concat(parts));

/** Returns a copy of the frame from the workload of one peer to the workload of another. */
function between(source: PeerName, destination: PeerName, frame: Uint8Array): Uint8Array {
  const copy = concat(frame);
  writeU48(copy, 0, destination);
  writeU48(copy, 6, source);
  return copy;
}

const vectors = loadVectors<Vectors>('sleeve.json');
const frames = [
  ...vectors.classification.map(({ frame_hex }) => Uint8Array.fromHex(frame_hex)),
  ...vectors.icmp_frag_needed.map((each) => Buffer.from(each.offending_frame_base64, 'base64')),
  ...vectors.fragmentation.map(({ frame_base64 }) => Buffer.from(frame_base64, 'base64')),
  // A resend request.
  Uint8Array.fromHex(`${'00'.repeat(14)}574e53010000003c02000000000201`),
].map((frame) => concat(frame));
const PROTOCOLS = [{}, { udp: true }, { ipv6: true }, { ipv6: true, udp: true }];

/**
 * Encodes a batch of datagrams as one input, so that mutations also change the batch's shape:
 *
 *   datagram size u16 ‖ flags u8 ‖ number of the datagram to corrupt u8, or 0 ‖ content
 *
 * Flag 01 selects the router's receive slots instead of a buffer that fits exactly.
 */
function encodeBatch(parts: readonly Uint8Array[], flags = 0, corrupt = 0): Uint8Array {
  return concat(new ByteWriter().u16be(parts[0]!.length).u8(flags).u8(corrupt).finish(), ...parts);
}

function decodeBatch(input: Uint8Array) {
  const size = Math.min(readU16(input, 0) || 1, MAX_RECORDS_BYTES);
  const end = Math.min(input.length, BATCH_HEADER_BYTES + 2 * MAX_BATCH_DATAGRAMS * size);
  const parts: Uint8Array[] = [];
  for (let at = BATCH_HEADER_BYTES; at < end; at += size) parts.push(input.subarray(at, at + size));
  return { parts, isExactFit: ((input[2] ?? 0) & 1) === 0, corruptIndex: (input[3] ?? 0) - 1 };
}

/** Returns the frame records of consecutive segments, which the receiver can coalesce. */
function flow(protocol: Partial<IpFrameSpec>, to: PeerName, count: number): Uint8Array[] {
  return Array.from({ length: count }, (_, id) => {
    const payload = new Uint8Array(id === count - 1 ? 13 : 40);
    const { bytes } = buildIpFrame({ ...protocol, id, sequence: 40 * id, payload });
    return frameRecord(REMOTE, to, between(REMOTE, to, bytes));
  });
}

function gsoFrame(protocol: Partial<IpFrameSpec>, to: PeerName, bytes: number, size: number) {
  const frame = buildIpFrame({ ...protocol, payload: new Uint8Array(bytes) });
  const tcpType = protocol.ipv6 ? GSO_TCPV6 : GSO_TCPV4;
  const header = Buffer.alloc(VNET_HEADER_BYTES);
  header[VnetHeaderOffset.flags] = VNET_FLAG_NEEDS_CHECKSUM;
  header[VnetHeaderOffset.gsoType] = protocol.udp ? GSO_UDP : tcpType;
  header.writeUInt16LE(size, VnetHeaderOffset.gsoSize);
  header.writeUInt16LE(frame.transportAt, VnetHeaderOffset.checksumStart);
  header.writeUInt16LE(frame.checksumAt - frame.transportAt, VnetHeaderOffset.checksumOffset);
  return concat(header, between(LOCAL, to, frame.bytes));
}

const batchSeeds = [
  ...vectors.packets.flatMap(({ encrypted, packet_hex: hex }) =>
    encrypted || hex === undefined
      ? []
      : encodeBatch([Uint8Array.fromHex(hex).slice(WIRE_PEER_NAME_BYTES)]),
  ),
  ...frames.map((frame) => encodeBatch([frameRecord(BEHIND, LOCAL, frame)])),
  ...[LOCAL, FAR].flatMap((to) => [
    ...frames.map((frame) => encodeBatch([frameRecord(REMOTE, to, frame)])),
    encodeBatch([frameRecord(REMOTE, to, new Uint8Array(MAX_RECORDS_BYTES - 14).fill(2))]),
    // Sealed frames, which travel in header-only datagrams. The larger ones are relayed in pieces.
    ...[16, 1400, 5000, 64_000].map((bytes) => {
      const record = frameRecord(REMOTE, to, concat(SEALED_HEADER, new Uint8Array(bytes)));
      return encodeBatch([record, record], 0, 2);
    }),
    ...PROTOCOLS.flatMap((protocol) => [
      encodeBatch(flow(protocol, to, 2)),
      encodeBatch(flow(protocol, to, 5), 0, 3),
      encodeBatch(flow(protocol, to, MAX_BATCH_DATAGRAMS)),
      encodeBatch(flow(protocol, to, MAX_BATCH_DATAGRAMS + 6), 1),
    ]),
  ]),
];

/** Batches with a neighbour's name, the current epoch and fresh counters, but no valid tags. */
const forgedSeeds = [16, 31, 32, 64, 82, 200].flatMap((bytes) =>
  [1, 3, MAX_BATCH_DATAGRAMS].flatMap((count) =>
    // The second epoch field marks a header-only datagram.
    [1, 0x8001].map((epoch) => {
      const header = new ByteWriter().u48be(REMOTE).u16be(epoch).u64be(1_000_000n).finish();
      return encodeBatch(new Array(count).fill(concat(header, new Uint8Array(bytes - 16))));
    }),
  ),
);

const captureSeeds = [
  ...frames.map((frame) => concat(new Uint8Array(VNET_HEADER_BYTES), frame)),
  ...[REMOTE, BEHIND].flatMap((to) => [
    ...frames.map((frame) => concat(new Uint8Array(VNET_HEADER_BYTES), between(LOCAL, to, frame))),
    ...PROTOCOLS.flatMap((protocol) => [
      gsoFrame(protocol, to, 100, 48),
      gsoFrame(protocol, to, 3000, 1000),
      gsoFrame(protocol, to, 65_000, 1000),
    ]),
  ]),
];

/** Runs of pieces with plausible positions. The attack overwrites their first six bytes. */
const pieceSeeds = [9, 16, 100, 1472].flatMap((bytes) =>
  [[0x40], [0, 1, 0x42], [0x42, 0, 1], [0, 0x81, 0x41, 0x80], [62, 63, 0x80], [0x7f, 3, 3]].map(
    (positions) =>
      encodeBatch(
        positions.map((position) =>
          new ByteWriter()
            .u48be(0)
            .u16be(position)
            .bytes(new Uint8Array(bytes - 8))
            .finish(),
        ),
      ),
  ),
);

/** The records of whole GSO frames, for a local workload and for an unknown one. */
const wholeFrameSeeds = [LOCAL, 0x0200_0000_0099 as PeerName].flatMap((to) =>
  PROTOCOLS.flatMap((protocol) =>
    [1, 3000, 60_000].map((bytes) => {
      const frame = buildIpFrame({ ...protocol, payload: new Uint8Array(bytes) }).bytes;
      const size = frameRecord(REMOTE, LOCAL, new ByteWriter().u16be(1000).finish());
      return concat(size, frameRecord(REMOTE, LOCAL, between(REMOTE, to, frame)));
    }),
  ),
);

/** The special frames in which a relayed peer seals whole GSO frames. */
const wrappedGsoSeeds = PROTOCOLS.flatMap((protocol) =>
  [LOCAL, 0x0200_0000_0099 as PeerName].map((to) => {
    const frame = buildIpFrame({ ...protocol, payload: new Uint8Array(3000) }).bytes;
    return concat(Uint8Array.fromHex(`${'00'.repeat(14)}574e470103e8`), between(BEHIND, to, frame));
  }),
);

export interface DataPlaneAttack {
  readonly seeds: Uint8Array[];
  run(rig: DataPlaneRig, input: Uint8Array, isEncrypted: boolean): void;
}

export const DATA_PLANE_ATTACKS = {
  'forged-datagrams': {
    seeds: forgedSeeds,
    run(rig, input) {
      const { parts, isExactFit } = decodeBatch(input);
      assert.equal(rig.send(parts, isExactFit), 0, 'a forged datagram was accepted');
    },
  },
  datagrams: {
    seeds: batchSeeds,
    run(rig, input, isEncrypted) {
      const { parts, isExactFit, corruptIndex } = decodeBatch(input);
      // A full-size datagram after the short last one must start a new GSO message.
      const datagrams = [...parts, ...parts.slice(1, 2)].map((records) =>
        rig.sealDatagram(records),
      );
      const corrupt = datagrams[corruptIndex];
      if (corrupt) {
        const isHeaderOnly = corrupt[6] === 0x80;
        corrupt[input.length % (isHeaderOnly ? 50 : corrupt.length)]! ^= 0x10;
      }
      const accepted = rig.send(datagrams, isExactFit);
      if (isEncrypted) assert.equal(accepted, datagrams.length - (corrupt ? 1 : 0));
    },
  },
  // An attacker on the path has seen the alias.
  'forged-pieces': {
    seeds: pieceSeeds,
    run(rig, input) {
      const { parts, isExactFit } = decodeBatch(input);
      const pieces = parts.map((part) => concat(rig.alias, part.subarray(WIRE_PEER_NAME_BYTES)));
      assert.equal(rig.send(pieces, isExactFit), 0, 'a forged datagram was accepted');
    },
  },
  'whole-frame': {
    seeds: wholeFrameSeeds,
    run(rig, input) {
      const pieces = rig.cut(rig.sealDatagram(input.subarray(0, 64_000)), 1472);
      const first = input.length % pieces.length;
      const accepted = rig.send([...pieces.slice(first), ...pieces.slice(0, first)]);
      assert.equal(accepted, rig.alias.some((byte) => byte !== 0) ? 1 : 0);
    },
  },
  'sealed-frame': {
    seeds: [...frames, ...wrappedGsoSeeds],
    run(rig, input) {
      const record = rig.sealFrame(input.subarray(0, MAX_SEALED_FRAME_BYTES));
      // A relay can truncate a sealed frame before it forwards the original.
      const truncated = frameRecord(BEHIND, LOCAL, record.subarray(14, 14 + (input.length % 64)));
      rig.send([rig.sealDatagram(truncated), rig.sealDatagram(record)]);
    },
  },
  'captured-frame': { seeds: captureSeeds, run: (rig, input) => rig.capture(input) },
  control: {
    seeds: [[1], [2], [3, 0x05, 0x86], [4, 192, 0, 2, 1, 26, 127]].map((b) => Uint8Array.from(b)),
    run: (rig, input) => rig.control(input[0] ?? 0, input.subarray(1)),
  },
} satisfies Record<string, DataPlaneAttack>;

/** The cipher libraries that a router would choose on this machine. */
export const ROUTER_CIPHERS: RigCiphers = {
  secretbox: await loadSecretbox(),
  aesGcm: loadAesGcmBackend(),
  chaCha: loadChaChaBackend(),
  aegis: loadAndTestAegisBackend(),
};

function createTarget(name: string, attack: DataPlaneAttack, cipher: DataCipher): FuzzTarget {
  const isAvailable = cipher !== 'aegis-256' || ROUTER_CIPHERS.aegis !== null;
  let rig: DataPlaneRig | undefined;
  return {
    name: `sleeve-${name}-${cipher}`,
    seeds: attack.seeds,
    ...(!isAvailable && { skip: 'AEGIS-256 is not built; `npm test -- --all-tools` builds it' }),
    run(input) {
      rig ??= new DataPlaneRig(cipher, ROUTER_CIPHERS);
      attack.run(rig, input, cipher !== 'none');
      rig.settle();
    },
  };
}

const CIPHERS = ['none', 'nacl', 'aes-256-gcm', 'aegis-256', 'chacha20-poly1305'] as const;

export const targets: FuzzTarget[] = Object.entries(DATA_PLANE_ATTACKS).flatMap(([name, attack]) =>
  CIPHERS.map((cipher) => createTarget(name, attack, cipher)),
);
