/**
 * A data plane with real ciphers and sockets, whose peers the fuzzer controls. The rig has their
 * keys, so it can encrypt mutated input, and check that every datagram it receives is authentic.
 *
 *   BEHIND ── REMOTE ── LOCAL ── FAR
 */
import assert from 'node:assert/strict';
import { DataPlaneCounters } from '../../fastdp/counters.ts';
import { DataPlane } from '../../fastdp/data-plane.ts';
import type { TapPort } from '../../fastdp/datagram-and-tap-ports.ts';
import { DropReason } from '../../fastdp/drop-reason.ts';
import { openDatagram } from '../../fastdp/inbound/open-datagram.ts';
import { PieceReassembler } from '../../fastdp/inbound/piece-reassembler.ts';
import { ReceivedDatagram } from '../../fastdp/inbound/received-datagram.ts';
import { GsoFrameSegmenter } from '../../fastdp/io/offload/gso-frame-segmenter.ts';
import { SegmentCoalescer } from '../../fastdp/io/offload/segment-coalescer.ts';
import { PairKeyring } from '../../fastdp/keys/peer-pair-keyring.ts';
import { Link, NONCE_SEQUENCE_OFFSET } from '../../fastdp/link/link.ts';
import { LinkControlMessageType } from '../../fastdp/link/reachability-monitor.ts';
import {
  NACL_SECRETBOX_OFFSET,
  NACL_SEQUENCE_NUMBER_OFFSET,
  readU48,
  writeU32,
  writeU48,
} from '../../fastdp/packet/datagram-layout.ts';
import { PartialChecksum } from '../../fastdp/packet/partial-checksum.ts';
import {
  cutIntoPieces,
  PIECE_HEADER_BYTES,
  pieceOverheadBytes,
} from '../../fastdp/packet/pieces.ts';
import {
  SEALED_FRAME_HEADER_BYTES,
  SEALED_FRAME_OVERHEAD_BYTES,
} from '../../fastdp/packet/sealed-frame.ts';
import { ByteWriter } from '../../lib/core/bytes.ts';
import type { AeadCiphers, Secretbox } from '../../lib/core/crypto/datagram-ciphers.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import type { UnderlayPath } from '../../lib/core/socket-address.ts';
import type {
  DataCipher,
  TransportConnectionParams,
} from '../../mesh/transport/overlay-transport.ts';
import { GuardedBuffer, GuardedPort } from './guarded-ports.ts';

export const RIG_PEERS = {
  remote: 0x8200_0000_0001 as PeerName,
  local: 0x8200_0000_0002 as PeerName,
  far: 0x8200_0000_0003 as PeerName,
  behind: 0x8200_0000_0004 as PeerName,
} as const;
const { remote: REMOTE, local: LOCAL, far: FAR, behind: BEHIND } = RIG_PEERS;

const CONNECTION_UID = 0xfedc_ba98_7654_3210n;
const KEY = new Uint8Array(32).fill(7);
/** Links fail if their probes get no reply, so the rig reconnects them at this interval. */
const RECONNECT_MS = 500;

export interface RigCiphers extends AeadCiphers {
  readonly secretbox: Secretbox;
}

export function frameRecord(source: PeerName, destination: PeerName, frame: Uint8Array) {
  const header = new ByteWriter().u48be(source).u48be(destination).u16be(frame.length);
  return header.bytes(frame).finish();
}

/** Returns a minimal broadcast frame from a workload of `peer`, whose MAC address is the name. */
const announcement = (peer: PeerName): Uint8Array =>
  new ByteWriter().u48be(0xffff_ffff_ffff).u48be(peer).bytes(new Uint8Array(48).fill(9)).finish();

const checkWrite = (buffer: Uint8Array, offset: number, bytes: number): void =>
  assert.ok(offset >= 0 && bytes > 0 && offset + bytes <= buffer.length, 'invalid TAP write');

interface Neighbour {
  readonly name: PeerName;
  readonly port: GuardedPort;
  /** The neighbour's end of the link. */
  readonly link: Link;
}

export class DataPlaneRig {
  readonly plane: DataPlane;
  /** Counts that show how far the inputs got. */
  readonly reached = {
    groBatches: 0,
    coalescedFrames: 0,
    gsoFrames: 0,
    wholeFrames: 0,
    datagramsSent: 0,
  };
  readonly #cipher: DataCipher;
  readonly #ciphers: RigCiphers;
  readonly #port = new GuardedPort();
  readonly #toLocal: UnderlayPath = { remote: this.#port.address, source: null };
  readonly #buffer = new GuardedBuffer();
  readonly #segmenter = new GsoFrameSegmenter();
  readonly #reassembler = new PieceReassembler(new DataPlaneCounters());
  readonly #tap = this.#createTap();
  readonly #pairKeys: PairKeyring;
  #remote: Neighbour;
  #far: Neighbour;
  #nowMs = 0;

  constructor(cipher: DataCipher, ciphers: RigCiphers) {
    this.#cipher = cipher;
    this.#ciphers = ciphers;
    const tap: TapPort = {
      write: (...frame) => this.#tap.write(...frame),
      writeGsoFrame: ({ buffer, offset, headerBytes, payloadBytes }) => {
        this.reached.wholeFrames++;
        checkWrite(buffer, offset, headerBytes + payloadBytes);
        return true;
      },
    };
    const deps = { ...ciphers, datagramPort: this.#port, tap };
    this.plane = new DataPlane({ localPeer: LOCAL, maxMacs: 256 }, deps);
    this.plane.setForwarding({
      peers: new Set([LOCAL, REMOTE, FAR, BEHIND]),
      unicast: new Map([
        [REMOTE, REMOTE],
        [FAR, FAR],
        [BEHIND, REMOTE],
      ]),
      sealed: new Set([BEHIND]),
      sealingPolicy: { legacyPeers: new Set([FAR]), exemptsUnknownMacs: false },
      broadcast: new Map([
        [LOCAL, [REMOTE, FAR]],
        [REMOTE, [FAR]],
        [FAR, [REMOTE]],
      ]),
    });
    this.#pairKeys = new PairKeyring({ localPeer: BEHIND, remotePeer: LOCAL }, ciphers);
    this.#remote = this.#connect(REMOTE, new GuardedPort());
    this.#far = this.#connect(FAR, new GuardedPort());
    this.#introduceWorkloads();
  }

  /** Returns an authentic datagram from a neighbour, by default REMOTE. */
  sealDatagram(records: Uint8Array, { name, link } = this.#remote): Uint8Array {
    const { bytes } = this.#buffer.take(link.overheadBytes + records.length);
    writeU48(bytes, 0, name);
    bytes.set(records, link.headerBytes);
    link.sendKeys?.seal(bytes, 0, records.length);
    if (link.secretboxKeys !== null) {
      const nonce = link.sendNonce;
      writeU32(nonce, NONCE_SEQUENCE_OFFSET + 4, link.nextNonDfSequence++);
      bytes.set(nonce.subarray(NONCE_SEQUENCE_OFFSET), NACL_SEQUENCE_NUMBER_OFFSET);
      this.#ciphers.secretbox.seal(bytes, NACL_SECRETBOX_OFFSET, records.length, nonce, KEY);
    }
    return bytes.slice();
  }

  /** The alias of REMOTE, or zeros if its cipher has none. */
  get alias(): Uint8Array {
    return this.#remote.link.pieces?.sendAlias ?? new Uint8Array(6);
  }

  /** Cuts a datagram from REMOTE into pieces. */
  cut(datagram: Uint8Array, pieceBytes: number): Uint8Array[] {
    const { length } = datagram;
    const all = new Uint8Array(length + pieceOverheadBytes(length, pieceBytes));
    all.set(datagram, PIECE_HEADER_BYTES);
    const number = this.#remote.link.pieces?.takeDatagramNumber() ?? 0;
    cutIntoPieces(all, 0, length, pieceBytes, this.alias, number);
    return Array.from({ length: Math.ceil(all.length / pieceBytes) }, (_, i) =>
      all.subarray(i * pieceBytes, (i + 1) * pieceBytes),
    );
  }

  /** Returns a frame record that BEHIND has encrypted end to end. */
  sealFrame(frame: Uint8Array): Uint8Array {
    const { bytes } = this.#buffer.take(SEALED_FRAME_OVERHEAD_BYTES + frame.length);
    bytes.set(frame, SEALED_FRAME_HEADER_BYTES);
    this.#pairKeys.seal(bytes, 0, frame.length);
    return frameRecord(BEHIND, LOCAL, bytes);
  }

  /**
   * Sends non-empty datagrams to the data plane. Those of equal size arrive as one GRO batch.
   * @param isExactFit See `GuardedPort.nextBatch`.
   * @returns The number of datagrams that the data plane decrypted and accepted.
   */
  send(datagrams: readonly Uint8Array[], isExactFit = true, { port } = this.#remote): number {
    const openedBefore = this.plane.status(this.#nowMs).datagramsOpened;
    for (const datagram of datagrams) {
      port.sendBuffer.set(datagram, port.reserve(datagram.length));
      port.commit(datagram.length, datagram.length, this.#toLocal, false, 0);
    }
    port.flush();
    for (let received = 0; received < datagrams.length;) received += this.#receive(isExactFit);
    return this.plane.status(this.#nowMs).datagramsOpened - openedBefore;
  }

  /** Passes a vnet header and a frame to the data plane, as the TAP device does. */
  capture(input: Uint8Array): void {
    const { bytes, view } = this.#buffer.copyOf(input);
    this.#segmenter.split(
      bytes,
      view,
      0,
      bytes.length,
      (...frame) => this.plane.handleFrame(...frame, this.#nowMs) !== DropReason.tooBigAnswered,
      (frame) => {
        const segments = this.plane.handleGsoFrame(frame, this.#nowMs);
        if (segments > 0) this.reached.gsoFrames++;
        return segments;
      },
    );
  }

  control(subTag: number, data: Uint8Array): void {
    this.plane.handleControl(this.#remote.link.connId, subTag, data, this.#nowMs);
  }

  /** Ends an input: sends what it caused, checks the result and advances the clock. */
  settle(): void {
    const { plane } = this;
    plane.flush(this.#nowMs++);
    if (plane.nextTimeoutMs() <= this.#nowMs) {
      plane.handleTimeout(this.#nowMs);
    }
    this.#checkSent(this.#remote);
    this.#checkSent(this.#far);
    let mustReconnect = this.#nowMs % RECONNECT_MS === 0;
    for (let event = plane.pollEvent(); event !== null; event = plane.pollEvent()) {
      mustReconnect ||= event.type === 'failed';
    }
    if (!mustReconnect) return;
    for (const { link } of [this.#remote, this.#far]) {
      plane.stop(link.connId);
      link.close();
    }
    this.#remote = this.#connect(REMOTE, this.#remote.port);
    this.#far = this.#connect(FAR, this.#far.port);
    this.#introduceWorkloads();
  }

  /** Runs one recvmmsg call as `DataPlaneLoop` does, and returns the number of datagrams. */
  #receive(isExactFit: boolean): number {
    this.#port.waitForDatagram();
    const batch = this.#port.nextBatch(isExactFit)!;
    this.#tap.setStableBuffer(batch.buffer);
    let datagrams = 0;
    const result = batch.receive(
      (buffer, offset, bytes, from, opened) => {
        datagrams++;
        this.plane.handleDatagram(buffer, offset, bytes, from, this.#nowMs, opened);
      },
      (buffer, offset, bytes, segmentBytes, from) => {
        const { plane } = this;
        this.reached.groBatches++;
        if (!plane.isRunOfPieces(buffer, offset, bytes, segmentBytes))
          return plane.openBatch(buffer, offset, bytes, segmentBytes);
        datagrams += Math.ceil(bytes / segmentBytes);
        plane.handleDatagram(buffer, offset, bytes, from, this.#nowMs, 0, 0, 0, segmentBytes);
        return null;
      },
    );
    assert.ok(result > 0, `recvmmsg returned ${result}`);
    this.#tap.flush();
    this.plane.flush(this.#nowMs);
    return datagrams;
  }

  #checkSent({ port, link }: Neighbour): void {
    for (let batch = port.nextBatch(false); batch !== null; batch = port.nextBatch(false)) {
      batch.receive((buffer, offset, bytes) => {
        this.reached.datagramsSent++;
        const datagram = Object.assign(new ReceivedDatagram(), { buffer, offset, bytes });
        datagram.pieceBytes = bytes;
        const isPiece = readU48(buffer, offset) === link.pieces?.receiveAlias;
        if (isPiece && this.#reassembler.add(link.connId, datagram) === 0) return;
        const reason = openDatagram(link, datagram, this.#ciphers.secretbox);
        assert.equal(reason, DropReason.none, 'a neighbour rejected a datagram');
      });
    }
  }

  #connect(name: PeerName, port: GuardedPort): Neighbour {
    const connId = name === REMOTE ? 1 : 2;
    const peering: TransportConnectionParams = {
      connId,
      localPeer: LOCAL,
      remotePeer: name,
      connectionUid: CONNECTION_UID,
      outbound: true,
      localIp: port.address.ip,
      remoteIp: port.address.ip,
      remotePort: port.address.port,
      cipher: this.#cipher,
      sessionKey: this.#cipher === 'none' ? null : KEY,
    };
    const link = new Link(
      { ...peering, localPeer: name, remotePeer: LOCAL, outbound: false },
      { ...this.#ciphers, traffic: new DataPlaneCounters().trafficOf(LOCAL) },
    );
    const neighbour = { name, port, link };
    this.plane.prepare(peering);
    this.plane.confirm(connId, this.#nowMs);
    const heartbeat = new ByteWriter().bytes(new Uint8Array(14)).u64be(CONNECTION_UID).finish();
    for (const frame of [heartbeat, announcement(name)]) {
      this.send([this.sealDatagram(frameRecord(name, LOCAL, frame), neighbour)], true, neighbour);
    }
    const { established } = LinkControlMessageType;
    this.plane.handleControl(connId, established, new Uint8Array(0), this.#nowMs);
    return neighbour;
  }

  /** Installs the end-to-end key, and lets the data plane learn the remaining MAC addresses. */
  #introduceWorkloads(): void {
    const cipher =
      this.#cipher === 'none' || this.#cipher === 'nacl' ? 'aes-256-gcm' : this.#cipher;
    const key = { cipher, key: KEY, epoch: 0, isReady: true } as const;
    this.plane.setPairKey(BEHIND, key, this.#nowMs);
    this.#pairKeys.install(key, this.#nowMs);
    this.send([this.sealDatagram(this.sealFrame(announcement(BEHIND)))]);
    const local = announcement(LOCAL);
    this.plane.handleFrame(local, 0, local.length, this.#nowMs);
  }

  /** Returns the TAP device's coalescer, with a bounds check in place of the writev call. */
  #createTap(): SegmentCoalescer {
    const checksum = new PartialChecksum();
    return new SegmentCoalescer(
      {
        writeSingle: (buffer, offset, bytes, mayBePartial) => {
          assert.ok(bytes >= 14, 'a frame has no Ethernet header');
          checkWrite(buffer, offset, bytes);
          if (mayBePartial) checksum.complete(buffer, offset, bytes);
          return true;
        },
        writeCoalesced: (
          buffer,
          {
            header,
            headerBytes,
            payloadOffsets: pieceOffsets,
            payloadBytes: pieceBytes,
            segmentCount: pieceCount,
          },
        ) => {
          this.reached.coalescedFrames++;
          checkWrite(header, 0, headerBytes);
          for (let i = 0; i < pieceCount; i++) checkWrite(buffer, pieceOffsets[i]!, pieceBytes[i]!);
          return true;
        },
      },
      true,
    );
  }
}
