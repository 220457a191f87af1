/** Tests the scheduling, the drops and the memory management of the flow queue. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DataPlaneCounters } from '../../../../fastdp/counters.ts';
import { DropReason } from '../../../../fastdp/drop-reason.ts';
import { Ecn } from '../../../../fastdp/packet/ecn.ts';
import { FlowQueue, MAX_QUEUED_FRAMES } from '../../../../fastdp/queue/flow-queue.ts';
import { NO_ENTRY } from '../../../../fastdp/queue/frame-ring.ts';
import { fc } from '../../../support/fast-check.ts';
import { ecnOf, flowFrame, flowOf, MIN_FRAME_BYTES, numberOf } from './frames.ts';

const PING = 99;

function createQueue(capacityBytes = 8 << 20) {
  const memory = new Uint8Array(capacityBytes);
  const counters = new DataPlaneCounters();
  const queue = new FlowQueue({ memory, prefixBytes: 0, hashSeed: 1 }, counters);
  const put = (frame: Uint8Array, nowMs = 0, reservedBytes = frame.length): void => {
    const entry = queue.reserve(reservedBytes);
    memory.set(frame, entry);
    queue.enqueue(entry, frame.length, nowMs);
  };
  const take = (nowMs = 0): Uint8Array | null => {
    const entry = queue.dequeue(nowMs);
    return entry === NO_ENTRY ? null : memory.slice(entry, entry + queue.ring.bytesOf(entry));
  };
  const takeAll = (): Uint8Array[] => {
    const frames: Uint8Array[] = [];
    for (let frame = take(); frame !== null; frame = take()) frames.push(frame);
    return frames;
  };
  return { queue, counters, put, take, takeAll };
}

test('every frame leaves intact and in the order of its flow, or is counted as dropped', async () => {
  const put = fc.record({
    flow: fc.nat(5),
    bytes: fc.integer({ min: MIN_FRAME_BYTES, max: 3000 }),
    spareBytes: fc.nat(2000),
  });
  const steps = fc.array(fc.oneof(put, put, fc.constant('take' as const)), {
    maxLength: 300,
    size: 'max',
  });
  await fc.assert(
    fc.property(steps, (list) => {
      const rig = createQueue(16_384);
      const sent: Uint8Array[] = [];
      const taken: Uint8Array[] = [];
      for (const step of list) {
        if (step === 'take') {
          const frame = rig.take();
          if (frame !== null) taken.push(frame);
          continue;
        }
        const frame = flowFrame(step.flow, sent.length, step.bytes);
        sent.push(frame);
        rig.put(frame, 0, step.bytes + step.spareBytes);
      }
      const newest = new Map<number, number>();
      taken.push(...rig.takeAll());
      for (const frame of taken) {
        assert.deepEqual(frame, sent[numberOf(frame)]);
        assert.ok(numberOf(frame) > (newest.get(flowOf(frame)) ?? -1));
        newest.set(flowOf(frame), numberOf(frame));
      }
      assert.equal(sent.length - taken.length, rig.counters.drops[DropReason.queueFull]);
      assert.ok(rig.queue.isEmpty);
    }),
    { numRuns: 60 },
  );
});

test('a sparse flow goes ahead of bulk flows, even of those that have just started', () => {
  const { queue, put, take } = createQueue();
  for (let i = 0; i < 96; i++) put(flowFrame(i % 16, i, 60_000));
  put(flowFrame(PING, 0, 98));
  assert.deepEqual([flowOf(take() as Uint8Array), queue.wasSparse], [PING, true]);
  // The flow gets priority again once it has been idle for a whole round.
  for (let i = 0; i < 50; i++) take();
  assert.equal(queue.wasSparse, false);
  put(flowFrame(PING, 1, 98));
  assert.equal(flowOf(take() as Uint8Array), PING);
});

test('busy flows get the same number of bytes, whatever the size of their frames', () => {
  const { put, take } = createQueue();
  for (let i = 0; i < 50; i++) put(flowFrame(0, i, 60_000));
  for (let i = 0; i < 3000; i++) put(flowFrame(1, i, 1000));
  const bytes = [0, 0];
  for (let total = 0; total < 4_000_000;) {
    const frame = take() as Uint8Array;
    bytes[flowOf(frame)] = (bytes[flowOf(frame)] as number) + frame.length;
    total += frame.length;
  }
  assert.ok(Math.abs((bytes[0] as number) - (bytes[1] as number)) < 200_000, `${bytes}`);
});

test('a full queue drops the oldest frames of a flood, and keeps a sparse flow', () => {
  const { counters, put, takeAll } = createQueue();
  const flood = flowFrame(0, 0, 60);
  for (let i = 0; i < MAX_QUEUED_FRAMES + 9; i++) put(flood);
  put(flowFrame(PING, 0, 98));
  const frames = takeAll();
  assert.deepEqual([frames.length, counters.drops[DropReason.queueFull]], [MAX_QUEUED_FRAMES, 10]);
  assert.equal(frames.filter((frame) => flowOf(frame) === PING).length, 1);
});

/** Keeps a standing queue of `delayMs` for a second, and sends a ping every 10 ms. */
function runStandingQueue(flows: number, delayMs: number, ecn: number, startMs = 0) {
  const { counters, put, take } = createQueue(32 << 20);
  const taken: Uint8Array[] = [];
  for (let ms = 0; ms < 1000; ms++) {
    put(flowFrame(ms % flows, ms, 20_000, ecn), startMs + ms);
    if (ms < delayMs) continue;
    if (ms % 10 === 0) put(flowFrame(PING, ms, 98), startMs + ms);
    for (let i = ms % 10 === 0 ? 2 : 1; i > 0; i--) taken.push(take(startMs + ms) as Uint8Array);
  }
  return {
    drops: counters.drops[DropReason.queueDelay] as number,
    marks: counters.congestionMarks,
    marked: taken.filter((frame) => ecnOf(frame) === Ecn.ce).length,
    pings: taken.filter((frame) => flowOf(frame) === PING).length,
  };
}

test('flows that keep a standing queue lose frames, and a sparse flow loses none', () => {
  // The second start time overflows the 32-bit arrival times, as after 25 days of uptime.
  for (const startMs of [0, 2 ** 31 - 100]) {
    const { drops, marks, pings } = runStandingQueue(2, 60, Ecn.notEct, startMs);
    assert.ok(drops > 10, `${drops} drops`);
    assert.deepEqual([marks, pings], [0, 94]);
  }
});

test('flows that support ECN are marked instead of losing frames', () => {
  const { drops, marks, marked } = runStandingQueue(2, 60, Ecn.ect0);
  assert.ok(marks > 10, `${marks} marks`);
  assert.deepEqual([drops, marked], [0, marks]);
});

test('a flow that has the queue to itself may keep up to 100 ms', () => {
  assert.equal(runStandingQueue(1, 90, Ecn.notEct).drops, 0);
  assert.ok(runStandingQueue(1, 120, Ecn.notEct).drops > 0);
});
