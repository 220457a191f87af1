#!/usr/bin/env node
/** Prints the cost of each data path stage as a JSON array, in pipeline order. */
import { createCaptureBenchmarks } from './capture.ts';
import { createDispatchBenchmarks } from './dispatch.ts';
import { createForwardingBenchmarks } from './forward.ts';
import { createFragmentationBenchmarks } from './fragment.ts';
import { createOffloadBenchmarks } from './offload.ts';
import { createDecryptionBenchmarks } from './open.ts';
import { createEncryptionBenchmarks } from './seal.ts';
import { measureStageCost } from './timing.ts';
import { createTapWriteBenchmarks } from './write.ts';

const [split, join] = createOffloadBenchmarks();
const stages = [
  ...(split === undefined ? [] : [split]),
  ...[
    createCaptureBenchmarks,
    createForwardingBenchmarks,
    createFragmentationBenchmarks,
    createEncryptionBenchmarks,
  ].flatMap((make) => make()),
  ...[createDecryptionBenchmarks, createDispatchBenchmarks, createTapWriteBenchmarks].flatMap(
    (make) => make(),
  ),
  ...(join === undefined ? [] : [join]),
];
console.log(JSON.stringify(stages.map(measureStageCost)));
