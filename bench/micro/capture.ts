/** Benchmarks parsing a captured frame and learning its source MAC address. */

import { parseCapturedFrame } from '../../fastdp/outbound/parse-captured-frame.ts';
import { Frame } from '../../fastdp/packet/frame.ts';
import { makeDataPathFixture, makeFrame } from './rig.ts';
import type { BenchmarkStage } from './timing.ts';

const PACKETS = 1000;

export function createCaptureBenchmarks(): BenchmarkStage[] {
  const { macs } = makeDataPathFixture('none');
  const info = new Frame();
  const frame = makeFrame();
  const run = (): void => {
    for (let i = 0; i < PACKETS; i++) parseCapturedFrame(info, frame, 0, frame.length, macs, 1);
  };
  return [{ name: 'capture', packets: PACKETS, run }];
}
