/**
 * Benchmarks forwarding a frame without encryption. This covers the MAC table and route lookups,
 * the MTU check, and copying the frame into a datagram.
 */
import { SendTarget } from '../../fastdp/outbound/send-target.ts';
import { Frame, parseFrame } from '../../fastdp/packet/frame.ts';
import { BENCH_LOCAL_PEER, makeDataPathFixture, makeFrame } from './rig.ts';
import type { BenchmarkStage } from './timing.ts';

const PACKETS = 64;

export function createForwardingBenchmarks(): BenchmarkStage[] {
  const { forwarder, datagramBuilder, datagramPort } = makeDataPathFixture('none');
  const bytes = makeFrame();
  const frame = parseFrame(new Frame(), bytes, 0, bytes.length);
  const target = new SendTarget();
  target.source = BENCH_LOCAL_PEER;
  const run = (): void => {
    for (let i = 0; i < PACKETS; i++) {
      if (forwarder.forward(target, frame, 0) !== 0)
        throw new Error('the benchmark frame was dropped');
    }
    datagramBuilder.sealAll();
    datagramPort.flush();
  };
  return [{ name: 'forward a frame', packets: PACKETS, run }];
}
