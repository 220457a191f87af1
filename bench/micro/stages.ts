#!/usr/bin/env node
/** Prints the cost of each data path stage as a JSON array, in pipeline order. */
import { createCaptureBenchmarks } from './capture.js';
import { createDispatchBenchmarks } from './dispatch.js';
import { createForwardingBenchmarks } from './forward.js';
import { createFragmentationBenchmarks } from './fragment.js';
import { createOffloadBenchmarks } from './offload.js';
import { createDecryptionBenchmarks } from './open.js';
import { createEncryptionBenchmarks } from './seal.js';
import { measureStageCost } from './timing.js';
import { createTapWriteBenchmarks } from './write.js';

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
