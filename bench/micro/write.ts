/** Benchmarks learning a frame's source MAC address and writing the frame to a fake TAP device. */

import { writeFrame } from '../../fastdp/inbound/write.js';
import { Frame, parseFrame } from '../../fastdp/packet/frame.js';
import { LOCAL, makeDataPathFixture, makeFrame } from './rig.js';
import type { BenchmarkStage } from './timing.js';

const PACKETS = 1000;

export function writeStages(): BenchmarkStage[] {
  const rig = makeDataPathFixture('none', false);
  const frame = makeFrame();
  const info = parseFrame(new Frame(), frame, 0, frame.length);
  // Mark the destination MAC as local, so that the frame is not flooded to other peers.
  rig.macs.learnLocal(info.destinationMac, 0);
  const run = (): void => {
    for (let i = 0; i < PACKETS; i++) {
      writeFrame(rig, info, LOCAL, rig.link, 1);
    }
  };
  return [{ name: 'write', packets: PACKETS, run }];
}
