/**
 * Benchmarks the first steps of receiving a datagram: looking up the sender, checking for replay,
 * and decrypting.
 */

import { findSenderLink } from '../../fastdp/inbound/find-sender-link.ts';
import { openDatagram } from '../../fastdp/inbound/open-datagram.ts';
import { ReceivedDatagram } from '../../fastdp/inbound/received-datagram.ts';
import type { DataCipher } from '../../mesh/transport/overlay-transport.ts';
import {
  BENCH_CIPHERS,
  BENCH_LOCAL_PEER,
  BENCH_REMOTE_PEER,
  FRAME_BYTES,
  makeDataPathFixture,
  makeFrame,
  secretbox,
} from './rig.ts';
import type { BenchmarkStage } from './timing.ts';

const PACKETS = 64;
const SLOT_BYTES = 2048;

function openStage(cipher: DataCipher): BenchmarkStage {
  const sender = makeDataPathFixture(cipher);
  const receiver = makeDataPathFixture(cipher, false);
  const frame = { buffer: makeFrame(), offset: 0, bytes: FRAME_BYTES };
  const route = { link: sender.link, source: BENCH_LOCAL_PEER, destination: BENCH_REMOTE_PEER };
  const datagram = new ReceivedDatagram();
  const received = new Uint8Array(PACKETS * SLOT_BYTES);
  const sizes = new Int32Array(PACKETS);
  // Encrypt a new set of datagrams before each timed iteration, because replay protection would
  // reject datagrams that have been received before.
  const prepare = (): void => {
    const { datagramBuilder, datagramPort } = sender;
    for (let i = 0; i < PACKETS; i++) {
      datagramBuilder.append(route, true, frame);
      datagramBuilder.sealAll();
      const { lastOffset, lastBytes } = datagramPort;
      received.set(
        datagramPort.sendBuffer.subarray(lastOffset, lastOffset + lastBytes),
        i * SLOT_BYTES,
      );
      sizes[i] = lastBytes;
    }
    datagramPort.flush();
  };
  const run = (): void => {
    for (let i = 0; i < PACKETS; i++) {
      datagram.buffer = received;
      datagram.offset = i * SLOT_BYTES;
      datagram.bytes = sizes[i] as number;
      const link = findSenderLink(receiver.routes, datagram);
      if (link == null)
        throw new Error('no peer connection was found for the sender of the benchmark datagram');
      const reason = openDatagram(link, datagram, secretbox);
      if (reason !== 0) throw new Error(`failed to decrypt a datagram: drop reason ${reason}`);
    }
  };
  return { name: `open ${cipher}, ${FRAME_BYTES} bytes`, packets: PACKETS, prepare, run };
}

export function createDecryptionBenchmarks(): BenchmarkStage[] {
  return BENCH_CIPHERS.map(openStage);
}
