/** Benchmarks learning a frame's source MAC address and writing the frame to a fake TAP device. */

import { deliverInboundFrame } from '../../fastdp/inbound/deliver-frame.ts';
import { Frame, parseFrame } from '../../fastdp/packet/frame.ts';
import { BENCH_LOCAL_PEER, makeDataPathFixture, makeFrame } from './rig.ts';
import type { BenchmarkStage } from './timing.ts';

const PACKETS = 1000;

export function createTapWriteBenchmarks(): BenchmarkStage[] {
  const rig = makeDataPathFixture('none', false);
  const frame = makeFrame();
  const info = parseFrame(new Frame(), frame, 0, frame.length);
  // Mark the destination MAC as local, so that the frame is not flooded to other peers.
  rig.macs.learnLocal(info.destinationMac, 0);
  const run = (): void => {
    for (let i = 0; i < PACKETS; i++) {
      deliverInboundFrame(rig, info, BENCH_LOCAL_PEER, rig.link, 1, false, true);
    }
  };
  return [{ name: 'write', packets: PACKETS, run }];
}
