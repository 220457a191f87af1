/**
 * Emulates a link with packet loss, reordering and delay on kernels without netem. The process
 * forwards frames between TAP devices in two namespaces until it is killed.
 *
 *   node bad-cable.js NETNS_A NETNS_B DEVICE SEED LOSS_PERCENT REORDER_PERCENT DELAY_MS
 */

import { Tap } from '../../../sys/ethernet/tap.js';
import { NativeMemory } from '../../../sys/memory.js';
import { withNetns } from '../../../sys/netns.js';
import { PollSet } from '../../../sys/poll.js';
import { SeededNumbers } from '../traffic/garbage.js';

const FRAME_BYTES = 2048;
/** Maximum number of frames held back for reordering in each direction. */
const MAX_LATE = 8;
/**
 * A held frame is released after at most LATE_BY other frames, or after LATE_MS if the link is
 * idle.
 */
const LATE_BY = 12;
const LATE_MS = 3;
const BURST = 64;

interface Late {
  readonly bytes: Uint8Array;
  /** Number of frames to forward before this one is released. */
  left: number;
}

const [netnsA, netnsB, device, seed, loss, reorder, delay] = process.argv.slice(2) as [
  string,
  string,
  string,
  ...string[],
];
const numbers = new SeededNumbers(Number(seed));
const taps = [netnsA, netnsB].map((netns) =>
  withNetns(`/run/netns/${netns}`, () => Tap.open({ name: device })),
);
/** Frames held back for reordering, per direction. BOUNDED by MAX_LATE. */
const late: Late[][] = [[], []];
/** Frames in the delay queue, per direction. */
const delayed: { readonly bytes: Uint8Array; readonly atMs: number }[][] = [[], []];
const delayMs = Number(delay);
const frame = new NativeMemory(FRAME_BYTES);
const spare = new NativeMemory(FRAME_BYTES);

function happens(percent: number): boolean {
  return numbers.below(10_000) < percent * 100;
}

/** Releases the held frames that are due, or all of them if `all` is set. */
function release(direction: number, all: boolean): void {
  const waiting = late[direction] as Late[];
  for (let i = 0; i < waiting.length; ) {
    const item = waiting[i] as Late;
    item.left--;
    if (!all && item.left > 0) {
      i++;
      continue;
    }
    waiting.splice(i, 1);
    deliver(direction, item.bytes);
  }
}

function deliver(direction: number, bytes: Uint8Array): void {
  if (delayMs > 0) {
    delayed[direction]?.push({ bytes: bytes.slice(), atMs: performance.now() + delayMs });
    return;
  }
  write(direction, bytes);
}

function write(direction: number, bytes: Uint8Array): void {
  spare.bytes.set(bytes);
  taps[1 - direction]?.write(spare.address, bytes.length);
}

function writeDelayed(direction: number): void {
  const waiting = delayed[direction] ?? [];
  while ((waiting[0]?.atMs ?? Number.POSITIVE_INFINITY) <= performance.now()) {
    write(direction, waiting.shift()?.bytes as Uint8Array);
  }
}

/** Forwards up to BURST pending frames in one direction. */
function pass(direction: number): void {
  const waiting = late[direction] as Late[];
  for (let count = 0; count < BURST; count++) {
    const bytes = taps[direction]?.read(frame.address, FRAME_BYTES) ?? 0;
    if (bytes <= 0) return;
    if (happens(Number(loss))) continue;
    if (waiting.length < MAX_LATE && happens(Number(reorder))) {
      waiting.push({ bytes: frame.bytes.slice(0, bytes), left: 1 + numbers.below(LATE_BY) });
      continue;
    }
    deliver(direction, frame.bytes.subarray(0, bytes));
    release(direction, false);
  }
}

const poll = new PollSet(taps.map((tap) => tap.fd));
for (;;) {
  const isWaiting = [...late, ...delayed].some((waiting) => waiting.length > 0);
  const ready = poll.wait(isWaiting ? LATE_MS : 1000);
  for (const direction of [0, 1]) {
    writeDelayed(direction);
    if (ready === 0) release(direction, true);
    else if (poll.ready(direction) !== 0) pass(direction);
  }
}
