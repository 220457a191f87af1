#!/usr/bin/env node
/** Prints the cost of each data path stage as a JSON array, in pipeline order. */
import { captureStages } from './capture.js';
import { dispatchStages } from './dispatch.js';
import { forwardStages } from './forward.js';
import { fragmentStages } from './fragment.js';
import { offloadStages } from './offload.js';
import { openStages } from './open.js';
import { sealStages } from './seal.js';
import { measureStageCost } from './timing.js';
import { writeStages } from './write.js';

const [split, join] = offloadStages();
const stages = [
  ...(split === undefined ? [] : [split]),
  ...[captureStages, forwardStages, fragmentStages, sealStages].flatMap((make) => make()),
  ...[openStages, dispatchStages, writeStages].flatMap((make) => make()),
  ...(join === undefined ? [] : [join]),
];
console.log(JSON.stringify(stages.map(measureStageCost)));
