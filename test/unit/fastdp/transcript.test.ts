/**
 * Replays recorded Weave Net 2 sessions with the data plane standing in for one of the two routers.
 * The data plane must deliver the same frames, acknowledge the same probes and send the same first
 * datagram.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DataPlane } from '../../../fastdp/data-plane.ts';
import { parseIp } from '../../../lib/core/ip.ts';
import { SocketAddress } from '../../../lib/core/socket-address.ts';
import { aead, FakeDatagrams, FakeTap, plainSecretbox } from '../../sim/world/data-planes.ts';
import { loadVectors } from '../../support/vectors.ts';
import { nameFromHex, type VectorFrame, vectorFrameBytes } from './bytes.ts';

interface Datagram {
  readonly at_ms: number;
  readonly sender: string;
  readonly hex?: string;
  readonly frames: readonly VectorFrame[];
}

interface Transcript {
  readonly session_key?: string;
  readonly udp: readonly Datagram[];
}

const NAMES = { outbound: '820000000002', inbound: '820000000001' } as const;
const ADDRESSES = { outbound: '198.51.100.2', inbound: '198.51.100.1' } as const;

function run(transcript: Transcript, here: 'outbound' | 'inbound') {
  const there = here === 'outbound' ? 'inbound' : 'outbound';
  const heartbeat = transcript.udp.find(({ frames }) => frames[0]?.kind === 'heartbeat');
  const datagrams = new FakeDatagrams();
  const tap = new FakeTap();
  const localPeer = nameFromHex(NAMES[here]);
  const remotePeer = nameFromHex(NAMES[there]);
  const plane = new DataPlane(
    { localPeer },
    { datagramPort: datagrams, tap, secretbox: plainSecretbox, aesGcm: aead },
  );
  plane.prepare({
    connId: 1,
    localPeer,
    remotePeer,
    connectionUid: BigInt(heartbeat?.frames[0]?.connection_uid as string),
    outbound: here === 'outbound',
    localIp: ADDRESSES[here],
    remoteIp: ADDRESSES[there],
    remotePort: here === 'outbound' ? 6783 : null,
    cipher: transcript.session_key === undefined ? 'none' : 'nacl',
    sessionKey:
      transcript.session_key === undefined ? null : Uint8Array.fromHex(transcript.session_key),
  });
  plane.confirm(1, 0);
  plane.setForwarding({
    peers: new Set([localPeer, remotePeer]),
    unicast: new Map([[remotePeer, remotePeer]]),
    broadcast: new Map([[localPeer, [remotePeer]]]),
  });
  const controls: string[] = [];
  const expected: Uint8Array[] = [];
  const from = SocketAddress.of({ ip: parseIp(ADDRESSES[there]), port: 6783 });
  for (const datagram of transcript.udp.filter(({ sender }) => sender === there)) {
    expected.push(
      ...datagram.frames
        .filter(({ kind }) => kind === 'ethernet')
        .map((frame) => vectorFrameBytes(frame)),
    );
    // Large probes are recorded only as a hash. They can be skipped without affecting the replay.
    if (datagram.hex === undefined) continue;
    const bytes = Uint8Array.fromHex(datagram.hex);
    plane.handleDatagram(bytes, 0, bytes.length, from, datagram.at_ms);
    plane.flush(datagram.at_ms);
    for (let event = plane.pollEvent(); event !== null; event = plane.pollEvent()) {
      if (event.type === 'control') controls.push(`${event.subTag} ${event.data.toHex()}`);
    }
  }
  return { plane, datagrams, tap, controls, expected };
}

for (const file of ['transcript-plain.json', 'transcript-password.json']) {
  for (const here of ['outbound', 'inbound'] as const) {
    test(`the data plane reproduces the ${here} side of the Weave Net 2 session recorded in ${file}`, () => {
      const transcript = loadVectors<Transcript>(file);
      const { plane, datagrams, tap, controls, expected } = run(transcript, here);
      assert.ok(expected.length > 10);
      assert.deepEqual(tap.frames, expected);
      const mtu = transcript.session_key === undefined ? '059e' : '0586';
      assert.deepEqual(controls, ['1 ', `3 ${mtu}`]);
      const first = transcript.udp.find(({ sender }) => sender === here);
      assert.equal(datagrams.sent[0]?.bytes.toHex(), first?.hex);
      const { drops } = plane.status(50_000);
      assert.equal(
        Object.values(drops).reduce((sum, count) => sum + count),
        0,
      );
    });
  }
}
