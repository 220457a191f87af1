/**
 * Emulates a link with packet loss, reordering and delay, without needing netem. The process
 * forwards frames between TAP devices in two namespaces until it is killed. To change
 * the impairments, write them to SETTINGS_FILE as JSON. The process deletes the file once it has
 * applied them.
 *
 *   node link-emulator.ts NETNS_A NETNS_B DEVICE SEED SETTINGS_FILE
 */
import { existsSync, readFileSync, rmSync } from 'node:fs';
import { requestShortTimeSlice, setThreadNice } from '../../../lib/sys/cpu-scheduling.ts';
import { Tap } from '../../../lib/sys/ethernet/tap.ts';
import { NativeMemory } from '../../../lib/sys/native-memory.ts';
import { withNetns } from '../../../lib/sys/netns.ts';
import { PollSet } from '../../../lib/sys/poll.ts';
import { ImpairedDirection, type Impairments } from './impairments.ts';

/** Maximum number of frames that are read in one direction before the other direction is served. */
const BURST = 16;
const SETTINGS_INTERVAL_MS = 50;

const [netnsA, netnsB, name = '', seed, settingsPath = ''] = process.argv.slice(2);
const [tapA, tapB] = [netnsA, netnsB].map((netns) =>
  withNetns(`/run/netns/${netns}`, () => Tap.open({ name, hasOffloads: true })),
) as [Tap, Tap];
const directions = [
  { from: tapA, to: tapB, link: new ImpairedDirection(2 * Number(seed)) },
  { from: tapB, to: tapA, link: new ImpairedDirection(2 * Number(seed) + 1) },
];
const buffer = Buffer.alloc(1 << 17);
const memory = new NativeMemory(buffer);
const poll = new PollSet([tapA.fd, tapB.fd]);
let impairments: Impairments = {};
let settingsDueMs = 0;

function pollSettings(): void {
  settingsDueMs = performance.now() + SETTINGS_INTERVAL_MS;
  if (!existsSync(settingsPath)) return;
  impairments = JSON.parse(readFileSync(settingsPath, 'utf8'));
  rmSync(settingsPath);
}

// A real link never waits for a CPU. Routers raise their own priority, so they would otherwise
// delay the emulator more than other overlays do.
setThreadNice(-20);
requestShortTimeSlice(100_000);
for (;;) {
  if (performance.now() >= settingsDueMs) pollSettings();
  const dueMs = Math.min(settingsDueMs, ...directions.map(({ link }) => link.nextDueMs));
  poll.wait(Math.max(0, Math.ceil(dueMs - performance.now())));
  for (const [slot, { from, to, link }] of directions.entries()) {
    const nowMs = performance.now();
    for (let count = 0; count < BURST && poll.readyEvents(slot) !== 0; count++) {
      const bytes = from.read(memory, 0, buffer.length);
      if (bytes <= 0) break;
      link.send(buffer.subarray(0, bytes), impairments, nowMs);
    }
    for (let frame = link.receive(nowMs); frame !== null; frame = link.receive(nowMs)) {
      to.write(frame);
    }
  }
}
