/** Benchmarks fragmenting a large IPv4 packet that does not have the DF bit set. */

import { type FragmentSink, fragmentFrame } from '../../fastdp/outbound/fragment.ts';
import { Frame, parseFrame } from '../../fastdp/packet/frame.ts';
import { makeFrame } from './rig.ts';
import type { BenchmarkStage } from './timing.ts';

const PACKET_BYTES = 8900;
const MTU = 1410;
const ROUNDS = 50;

export function createFragmentationBenchmarks(): BenchmarkStage[] {
  const frame = makeFrame(PACKET_BYTES + 14, false);
  const info = parseFrame(new Frame(), frame, 0, frame.length);
  const fragment = { buffer: new Uint8Array(MTU + 14), offset: 0, bytes: 0 };
  let fragments = 0;
  const sink: FragmentSink = {
    handleFragment: () => {
      fragments++;
      return true;
    },
  };
  const run = (): void => {
    for (let i = 0; i < ROUNDS; i++) {
      fragmentFrame(info, MTU, fragment, sink);
    }
  };
  run();
  return [{ name: 'IP fragmentation, per fragment', packets: fragments, run }];
}
