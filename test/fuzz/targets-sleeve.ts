/**
 * Fuzzes the data plane, using datagrams and frames from Weave Net 2 as seeds. As in a real router,
 * state persists between inputs.
 */

import type { AeadFactory, Secretbox } from '../../core/crypto/datagram-ciphers.js';
import { type Family, parseIp } from '../../core/ip.js';
import type { PeerName } from '../../core/peer-name.js';
import { SocketAddress, type UnderlayPath } from '../../core/socket-address.js';
import { DataPlane } from '../../fastdp/data-plane.js';
import { writeEncapsulationHeader, writeU48 } from '../../fastdp/packet/datagram-layout.js';
import { writeEncryptedFrameHeader } from '../../fastdp/packet/sealed-frame.js';
import type { DatagramPort, SendFailure } from '../../fastdp/port-interfaces.js';
import type { DataCipher, OverlayConnectionParams } from '../../mesh/overlay.js';
import { loadVectors } from '../support/vectors.js';
import type { FuzzTarget } from './target.js';

interface Seeds {
  readonly packets: readonly { readonly encrypted: boolean; readonly packet_hex?: string }[];
  readonly classification: readonly { readonly frame_hex: string }[];
  readonly icmp_frag_needed: readonly { readonly offending_frame_base64: string }[];
  readonly fragmentation: readonly { readonly frame_base64: string }[];
}

const LOCAL = 0x8200_0000_0002 as PeerName;
const REMOTE = 0x8200_0000_0001 as PeerName;
const FAR = 0x8200_0000_0003 as PeerName;
/** A peer that is reached through REMOTE and has an end-to-end key. */
const BEHIND = 0x8200_0000_0004 as PeerName;
const FROM = SocketAddress.of({ ip: parseIp('198.51.100.1'), port: 6783 });
const ARENA_BYTES = 1 << 18;

const seeds = loadVectors<Seeds>('sleeve.json');
const hex = (text: string): Uint8Array => new Uint8Array(Buffer.from(text, 'hex'));
const base64 = (text: string): Uint8Array => new Uint8Array(Buffer.from(text, 'base64'));
const packetSeeds = seeds.packets.flatMap(({ encrypted, packet_hex }) =>
  encrypted || packet_hex === undefined ? [] : [hex(packet_hex)],
);
const frameSeeds = [
  ...seeds.classification.map(({ frame_hex }) => hex(frame_hex)),
  ...seeds.icmp_frag_needed.map(({ offending_frame_base64 }) => base64(offending_frame_base64)),
  ...seeds.fragmentation.map(({ frame_base64 }) => base64(frame_base64)),
];

/** A port that validates its arguments and discards the datagrams. */
class SinkPort implements DatagramPort {
  readonly families: readonly Family[] = [4];
  readonly arena = new Uint8Array(ARENA_BYTES);
  onSendFailure: (failure: SendFailure) => void = () => {};
  #reserved = 0;

  reserve(bytes: number): number {
    if (bytes < 6 || bytes > 65_507) throw new Error(`region of ${bytes} bytes`);
    this.#reserved = bytes;
    return 64;
  }

  commit(bytes: number, segmentBytes: number, { remote }: UnderlayPath): void {
    const isPossible = bytes <= this.#reserved && segmentBytes <= bytes && remote.port !== 0;
    if (!isPossible) throw new Error('bad commit');
  }

  flush(): void {}
}

/**
 * A fake secretbox that accepts any box starting with a zero byte, so that mutated input gets
 * through.
 */
const transparentBox: Secretbox = {
  library: 'none',
  seal: () => {},
  open: (buffer, offset) => buffer[offset] === 0,
};

/** A fake AEAD that accepts any datagram ending in a zero byte. */
const transparentAead: AeadFactory = {
  library: 'none',
  makeSealer: () => ({ seal: () => {}, sealBatch: () => {}, destroy: () => {} }),
  makeOpener: () => ({
    open: (buffer, offset, bytes) => buffer[offset + bytes - 1] === 0,
    openBatch: (buffer, offset, count, stride, bytes, lastBytes, results) => {
      for (let i = 0; i < count; i++) {
        const end = offset + i * stride + (i === count - 1 ? lastBytes : bytes);
        results[i] = buffer[end - 1] === 0 ? 1 : 0;
      }
    },
    destroy: () => {},
  }),
};

const peering: OverlayConnectionParams = {
  connId: 1,
  localPeer: LOCAL,
  remotePeer: REMOTE,
  connectionUid: 0xfedc_ba98_7654_3210n,
  outbound: true,
  localIp: '198.51.100.2',
  remoteIp: '198.51.100.1',
  remotePort: 6783,
  cipher: 'none',
  sessionKey: null,
};

function makePlane(cipher: DataCipher): DataPlane {
  const tap = {
    write: (buffer: Uint8Array, offset: number, bytes: number) => {
      if (bytes < 14 || offset + bytes > buffer.length) throw new Error('bad injection');
      return true;
    },
  };
  const deps = {
    datagrams: new SinkPort(),
    tap,
    secretbox: transparentBox,
    aead: transparentAead,
  };
  const plane = new DataPlane({ localPeer: LOCAL, maxMacs: 256 }, deps);
  connect(plane, cipher, 0);
  plane.setForwarding({
    peers: new Set([LOCAL, REMOTE, FAR, BEHIND]),
    unicast: new Map([
      [REMOTE, REMOTE],
      [FAR, FAR],
      [BEHIND, REMOTE],
    ]),
    sealed: new Set([BEHIND]),
    broadcast: new Map([
      [LOCAL, [REMOTE, FAR]],
      [REMOTE, [FAR]],
      [FAR, [REMOTE]],
    ]),
  });
  return plane;
}

/**
 * Reconnects both neighbours, whose links would otherwise time out after a minute without
 * heartbeats.
 */
function connect(plane: DataPlane, cipher: DataCipher, nowMs: number): void {
  const sessionKey = cipher === 'none' ? null : new Uint8Array(32);
  for (const connId of [1, 2]) {
    const remotePeer = connId === 1 ? REMOTE : FAR;
    plane.stop(connId);
    plane.prepare({ ...peering, connId, remotePeer, cipher, sessionKey });
    plane.confirm(connId, nowMs);
    plane.handleControl(connId, 1, new Uint8Array(0), nowMs);
  }
  const key = { cipher: 'aes-256-gcm', key: new Uint8Array(32), epoch: 0 } as const;
  plane.setPairKey(BEHIND, { ...key, isReady: true }, nowMs);
}

/**
 * Returns a function that feeds each input to the same data plane, advances the clock and drains
 * events.
 */
function driver(
  cipher: DataCipher,
  use: (plane: DataPlane, input: Uint8Array, nowMs: number) => void,
): (input: Uint8Array) => void {
  const plane = makePlane(cipher);
  let nowMs = 0;
  return (input) => {
    nowMs += 1;
    if (nowMs % 10_000 === 0) connect(plane, cipher, nowMs);
    use(plane, input, nowMs);
    plane.flush(nowMs);
    if ((plane.nextTimeout()?.atMs ?? Number.POSITIVE_INFINITY) <= nowMs) {
      plane.handleTimeout(nowMs);
    }
    while (plane.pollEvent() !== null) {
      // Discard the events so that the queue doesn't grow.
    }
  };
}

const sealedSeeds = packetSeeds.map((packet) => {
  const sealed = new Uint8Array(packet.length + 24);
  sealed.set(packet.subarray(0, 6));
  sealed.set(packet.subarray(6), 30);
  return sealed;
});

/**
 * The seed packets in AES-GCM format, alternating between two key epochs, with distinct sequence
 * numbers.
 */
const gcmSeeds = packetSeeds.map((packet, index) => {
  const sealed = new Uint8Array(packet.length + 26);
  sealed.set(packet.subarray(0, 6));
  sealed[7] = index & 1;
  sealed[15] = index;
  sealed.set(packet.subarray(6), 16);
  return sealed;
});

/** The seed frames as sealed end to end by BEHIND, with distinct sequence numbers. */
const relayedSeeds = frameSeeds.map((frame, index) => {
  const sealed = new Uint8Array(6 + 14 + 20 + frame.length + 16);
  writeU48(sealed, 0, REMOTE);
  const at = writeEncapsulationHeader(sealed, 6, BEHIND, LOCAL, sealed.length - 20);
  writeEncryptedFrameHeader(sealed, at, 0);
  sealed[at + 19] = index;
  sealed.set(frame, at + 20);
  return sealed;
});

export const targets: FuzzTarget[] = [
  {
    name: 'relayed-frame-sealed',
    seeds: relayedSeeds,
    run: driver('none', (plane, input, nowMs) => {
      const copy = input.slice();
      plane.handleDatagram(copy, 0, copy.length, FROM, nowMs);
    }),
  },
  {
    name: 'sleeve-datagram-plain',
    seeds: packetSeeds,
    run: driver('none', (plane, input, nowMs) => {
      const copy = input.slice();
      plane.handleDatagram(copy, 0, copy.length, FROM, nowMs);
    }),
  },
  {
    name: 'sleeve-datagram-sealed',
    seeds: sealedSeeds,
    run: driver('nacl', (plane, input, nowMs) => {
      const copy = input.slice();
      plane.handleDatagram(copy, 0, copy.length, FROM, nowMs);
    }),
  },
  {
    name: 'aes-256-gcm-datagram',
    seeds: gcmSeeds,
    run: driver('aes-256-gcm', (plane, input, nowMs) => {
      const copy = input.slice();
      plane.handleDatagram(copy, 0, copy.length, FROM, nowMs);
    }),
  },
  {
    name: 'sleeve-captured-frame',
    seeds: frameSeeds,
    run: driver('none', (plane, input, nowMs) => {
      plane.handleFrame(input, 0, input.length, nowMs);
    }),
  },
  {
    name: 'sleeve-control',
    seeds: [new Uint8Array([1]), new Uint8Array([2]), new Uint8Array([3, 0x05, 0x86])],
    run: driver('none', (plane, input, nowMs) => {
      plane.handleControl(1, input[0] ?? 0, input.subarray(1), nowMs);
    }),
  },
];
