/**
 * Tests when frames go through the flow queue, in both directions. A bulk sender keeps a constant
 * number of frames in flight, as TCP does, and the router forwards four frames per millisecond.
 *
 * @suite ci
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DataPlaneCounters } from '../../../../fastdp/counters.ts';
import { DropReason } from '../../../../fastdp/drop-reason.ts';
import { VNET_HEADER_BYTES } from '../../../../fastdp/io/offload/vnet-header.ts';
import { OffloadStateTracker } from '../../../../fastdp/io/offload-state-tracker.ts';
import type { TapFrameIo } from '../../../../fastdp/io/tap-device.ts';
import { READ_AHEAD, type TapQueue, TRIAL_MS } from '../../../../fastdp/io/tap-queue.ts';
import { TapReader } from '../../../../fastdp/io/tap-reader.ts';
import { TapWriter } from '../../../../fastdp/io/tap-writer.ts';
import { declareCFunction } from '../../../../lib/sys/libc.ts';
import { NativeMemory } from '../../../../lib/sys/native-memory.ts';
import { flowFrame, flowOf, numberOf } from '../queue/frames.ts';

const FRAMES_PER_MS = 4;
const PING = 99;

const memcpy = declareCFunction<(to: Uint8Array, from: number, bytes: number) => number>(
  'uintptr_t memcpy(uint8_t*, uintptr_t, size_t)',
);

function readNative(address: number, bytes: number): Buffer {
  const copy = Buffer.alloc(bytes);
  memcpy(copy, address, bytes);
  return copy;
}

/** Returns the bytes that an iovec array points to, without the first `skippedBytes`. */
function readIovecs(memory: NativeMemory, count: number, skippedBytes: number): Uint8Array {
  const iovecs = Buffer.from(memory.bytes);
  const word = (at: number): number => Number(iovecs.readBigUInt64LE(at));
  const pieces = Array.from({ length: count }, (_, i) =>
    readNative(word(16 * i), word(16 * i + 8)),
  );
  return Buffer.concat(pieces).subarray(skippedBytes);
}

/** The kernel's queue, and the frames that the router has passed on. */
class Traffic {
  readonly counters = new DataPlaneCounters();
  readonly memory = new NativeMemory(2 << 20);
  readonly waiting: { frame: Uint8Array; atMs: number }[] = [];
  readonly forwarded: Uint8Array[] = [];
}

interface Direction {
  readonly queue: TapQueue;
  readonly step: (nowMs: number) => void;
}

function outbound({ counters, memory, waiting, forwarded }: Traffic): Direction {
  const device: TapFrameIo = {
    fd: 3,
    vnetHeaderBytes: 0,
    writev: () => false,
    read: (target, offset) => {
      const frame = waiting.shift()?.frame ?? new Uint8Array(0);
      target.bytes.set(frame, offset);
      return frame.length;
    },
  };
  const sinks = {
    onFrame: (buffer: Uint8Array, offset: number, bytes: number) =>
      forwarded.push(buffer.slice(offset, offset + bytes)) > 0,
    onGsoFrame: () => 0,
    flush: () => {},
    shouldPause: () => false,
  };
  const reader = new TapReader(device, memory, sinks, counters);
  const step = (nowMs: number): void => {
    if (waiting.length > 0) reader.handleReadable(nowMs);
    reader.forward(FRAMES_PER_MS, false, nowMs);
  };
  return { queue: reader.queue, step };
}

function inbound({ counters, memory, waiting, forwarded }: Traffic): Direction {
  const device: TapFrameIo = {
    fd: 3,
    vnetHeaderBytes: VNET_HEADER_BYTES,
    read: () => 0,
    writev: (iovecs, count) => forwarded.push(readIovecs(iovecs, count, VNET_HEADER_BYTES)) > 0,
  };
  const writer = new TapWriter(device, memory, new OffloadStateTracker(), counters);
  const { queue } = writer;
  const step = (nowMs: number): void => {
    for (let i = 0; i < READ_AHEAD && !queue.shouldDrain(nowMs); i++) {
      const batch = waiting.splice(0, FRAMES_PER_MS);
      writer.beginBatch(nowMs - (batch[0]?.atMs ?? nowMs), nowMs);
      for (const { frame } of batch) writer.write(frame, 0, frame.length, false);
      if (queue.isEmpty) break;
    }
    writer.deliver(FRAMES_PER_MS, nowMs);
  };
  return { queue, step };
}

interface Scenario {
  readonly flows: number;
  readonly backlogMs: number;
  readonly sendsPings: boolean;
  /** The sizes of the bulk frames, which are used in turn. */
  readonly sizes?: readonly number[];
}

function run(direction: (traffic: Traffic) => Direction, scenario: Scenario) {
  const traffic = new Traffic();
  const { counters, waiting, forwarded } = traffic;
  const { queue, step } = direction(traffic);
  const newest = new Map<number, number>();
  const pingDelaysMs: number[] = [];
  const { sizes = [1390] } = scenario;
  let sent = 0;
  let queueingMs = 0;
  // Start just after a trial, and end after the next one.
  for (let nowMs = TRIAL_MS; nowMs < 3000; nowMs++) {
    while (waiting.length + queue.ring.count < scenario.backlogMs * FRAMES_PER_MS) {
      const bytes = sizes[sent % sizes.length] as number;
      waiting.push({ frame: flowFrame(sent % scenario.flows, sent++, bytes), atMs: nowMs });
    }
    if (scenario.sendsPings && nowMs % 300 === 0)
      waiting.push({ frame: flowFrame(PING, nowMs, 98), atMs: nowMs });
    const { enqueuedPackets } = queue;
    step(nowMs);
    if (!queue.isEmpty || queue.enqueuedPackets > enqueuedPackets) queueingMs++;
    for (const frame of forwarded.splice(0)) {
      assert.ok(numberOf(frame) > (newest.get(flowOf(frame)) ?? -1), 'a flow stays in order');
      newest.set(flowOf(frame), numberOf(frame));
      if (flowOf(frame) === PING) pingDelaysMs.push(nowMs - numberOf(frame));
    }
  }
  return { pingDelaysMs, queueingMs, drops: counters.drops[DropReason.queueDelay] as number };
}

for (const direction of [outbound, inbound]) {
  test(`${direction.name}: once a small frame has waited behind a backlog, the next ones pass it`, () => {
    const { pingDelaysMs } = run(direction, { flows: 1, backlogMs: 50, sendsPings: true });
    const [first = 0, ...rest] = pingDelaysMs;
    assert.ok(first >= 45 && rest.length === 8 && rest.every((ms) => ms <= 1), `${pingDelaysMs}`);
  });

  test(`${direction.name}: a harmless backlog is queued only during trials`, () => {
    const { queueingMs, drops } = run(direction, { flows: 1, backlogMs: 50, sendsPings: false });
    assert.ok(queueingMs >= TRIAL_MS && queueingMs <= TRIAL_MS + 50, `${queueingMs} ms`);
    assert.equal(drops, 0);
  });

  test(`${direction.name}: the short frames of a bulk transfer do not keep the queue in use`, () => {
    const scenario = { flows: 1, backlogMs: 20, sizes: [40_000, 1390, 100] };
    const alone = run(direction, { ...scenario, sendsPings: false }).queueingMs;
    const withPings = run(direction, { ...scenario, sendsPings: true }).queueingMs;
    assert.ok(alone <= TRIAL_MS + 50 && withPings > 2000, `${alone} and ${withPings} ms`);
  });

  test(`${direction.name}: a trial finds a standing queue of bulk flows, and CoDel stays active`, () => {
    const { queueingMs, drops } = run(direction, { flows: 2, backlogMs: 200, sendsPings: false });
    assert.ok(queueingMs >= 990 && drops > 10, `${queueingMs} ms, ${drops} drops`);
  });
}

test('an empty queue returns its memory to the kernel after a period without a backlog', () => {
  const traffic = new Traffic();
  const { queue } = outbound(traffic);
  const { bytes } = traffic.memory;
  const entries = Array.from({ length: 30 }, () => {
    const entry = queue.reserve(60_000);
    bytes.fill(1, entry, entry + 60_000);
    queue.enqueue(entry, 60_000, 0);
    return entry;
  });
  const last = entries.at(-1) as number;
  queue.trim();
  assert.equal(bytes[last], 1);
  while (!queue.isEmpty) queue.dequeue(0);
  queue.trim();
  assert.equal(bytes[last], 1);
  queue.trim();
  assert.equal(bytes[last], 0);
});
