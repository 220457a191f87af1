/** Benchmarks encapsulation and encryption with each cipher, for full-size and 64-byte frames. */
import type { DataCipher } from '../../mesh/transport/overlay-transport.ts';
import {
  BENCH_CIPHERS,
  BENCH_LOCAL_PEER,
  BENCH_REMOTE_PEER,
  FRAME_BYTES,
  makeDataPathFixture,
  makeFrame,
} from './rig.ts';
import type { BenchmarkStage } from './timing.ts';

const PACKETS = 64;

function sealStage(cipher: DataCipher, frameBytes: number): BenchmarkStage {
  const { link, datagramBuilder, datagramPort } = makeDataPathFixture(cipher);
  const frame = { buffer: makeFrame(frameBytes), offset: 0, bytes: frameBytes };
  const route = { link, source: BENCH_LOCAL_PEER, destination: BENCH_REMOTE_PEER };
  const run = (): void => {
    for (let i = 0; i < PACKETS; i++) {
      datagramBuilder.append(route, true, frame);
    }
    datagramBuilder.sealAll();
    datagramPort.flush();
  };
  return { name: `seal ${cipher}, ${frameBytes} bytes`, packets: PACKETS, run };
}

export function createEncryptionBenchmarks(): BenchmarkStage[] {
  return BENCH_CIPHERS.flatMap((cipher) => [sealStage(cipher, FRAME_BYTES), sealStage(cipher, 64)]);
}
