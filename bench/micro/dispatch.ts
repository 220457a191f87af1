/**
 * Benchmarks the handling of a received frame after decryption. The frame is either written to the
 * local bridge or relayed to another neighbour.
 */

import { InboundFrameDispatcher } from '../../fastdp/inbound/frame-dispatcher.ts';
import { ReceivedDatagram } from '../../fastdp/inbound/received-datagram.ts';
import type { Link } from '../../fastdp/link/link.ts';
import {
  ENCAPSULATION_HEADER_BYTES,
  writeEncapsulationHeader,
} from '../../fastdp/packet/datagram-layout.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import {
  BENCH_LOCAL_PEER,
  BENCH_REMOTE_PEER,
  type DataPathFixture,
  makeDataPathFixture,
  makeFrame,
} from './rig.ts';
import type { BenchmarkStage } from './timing.ts';

const PACKETS = 64;
/** A third peer, which is the source of the relayed frames. */
const FAR = 0x8200_0000_0003 as PeerName;

function makeRecord(frame: Uint8Array, source: PeerName, destination: PeerName): Uint8Array {
  const record = new Uint8Array(ENCAPSULATION_HEADER_BYTES + frame.length);
  record.set(frame, writeEncapsulationHeader(record, 0, source, destination, frame.length));
  return record;
}

function createDispatcher(rig: DataPathFixture, localPeer: PeerName) {
  const deps = { ...rig, preciseMs: () => 0 };
  return new InboundFrameDispatcher({ localPeer, strictSource: false }, deps);
}

function makeDatagram(link: Link): ReceivedDatagram {
  return Object.assign(new ReceivedDatagram(), {
    link,
    sourceIp: 0x0a00_0001,
    sourcePort: 6783,
    nowMs: 1,
  });
}

export function createDispatchBenchmarks(): BenchmarkStage[] {
  const frame = makeFrame();
  const onwards = makeRecord(frame, FAR, BENCH_REMOTE_PEER);
  const inwards = makeRecord(frame, BENCH_LOCAL_PEER, BENCH_REMOTE_PEER);
  // Set up the relay case, in which the local peer receives frames from the peer FAR and forwards
  // them to BENCH_REMOTE_PEER.
  const onward = makeDataPathFixture('none');
  onward.routes.setTables({
    peers: new Set([BENCH_LOCAL_PEER, BENCH_REMOTE_PEER, FAR]),
    unicast: new Map([
      [BENCH_REMOTE_PEER, BENCH_REMOTE_PEER],
      [FAR, FAR],
    ]),
    broadcast: new Map(),
  });
  const passing = createDispatcher(onward, BENCH_LOCAL_PEER);
  const other = makeDataPathFixture('none', false).link;
  const fromOther = makeDatagram(other);
  const relay = (): void => {
    passing.beginDatagram(fromOther);
    for (let i = 0; i < PACKETS; i++)
      passing.handleRecord(onwards, ENCAPSULATION_HEADER_BYTES, frame.length);
    onward.datagramBuilder.sealAll();
    onward.datagramPort.flush();
  };
  const arriving = makeDataPathFixture('none', false);
  const ending = createDispatcher(arriving, BENCH_REMOTE_PEER);
  const fromHere = makeDatagram(arriving.link);
  const deliver = (): void => {
    ending.beginDatagram(fromHere);
    for (let i = 0; i < PACKETS; i++)
      ending.handleRecord(inwards, ENCAPSULATION_HEADER_BYTES, frame.length);
  };
  deliver();
  if (arriving.tap.frames !== PACKETS)
    throw new Error('benchmark frames were not delivered to the bridge');
  relay();
  if (onward.datagramPort.committed !== PACKETS)
    throw new Error('benchmark frames were not relayed');
  return [
    { name: 'relay a frame to a neighbour', packets: PACKETS, run: relay },
    { name: 'deliver to the local bridge', packets: PACKETS, run: deliver },
  ];
}
