/**
 * Tests a TAP device used as a bridge port, with a workload attached to the same bridge:
 *
 *   host netns:  tap ── br0 ── v0 ═══ v1  :workload netns
 */
import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { existsSync } from 'node:fs';
import { type TestContext, test } from 'node:test';
import { SysError } from '../../../../../lib/core/errors.ts';
import { sendFrame } from '../../../../../lib/sys/ethernet/packet-socket.ts';
import { Tap, type TapOptions } from '../../../../../lib/sys/ethernet/tap.ts';
import { Errno } from '../../../../../lib/sys/libc.ts';
import { NativeMemory } from '../../../../../lib/sys/native-memory.ts';
import { withNetns } from '../../../../../lib/sys/netns.ts';
import { PollSet } from '../../../../../lib/sys/poll.ts';
import { requireNetns, requireTun } from '../../../../support/requirements.ts';
import { addNetns, addVethPair, sysctl, type TestNetns } from '../netns-lab.ts';

function openIn(netns: TestNetns, name: string, persist?: boolean): Tap {
  const options = persist === undefined ? { name } : { name, persist };
  return withNetns(netns.path, () => Tap.open(options));
}

const isArp = (frame: NativeMemory): boolean => frame.view.getUint16(12) === 0x0806;
/** Matches ICMP only, because the workload's IGMP reports are also IPv4 packets. */
const isEcho = (frame: NativeMemory): boolean =>
  frame.view.getUint16(12) === 0x0800 && frame.bytes[23] === 1;

/** How long to wait for a frame before treating it as lost. */
const FRAME_LIMIT_MS = 30_000;

/** Reads frames until `matches` accepts one. Returns its length, or null on timeout. */
function readFrame(
  tap: Tap,
  memory: NativeMemory,
  matches: (frame: NativeMemory) => boolean,
): number | null {
  const poll = new PollSet([tap.fd]);
  while (poll.wait(FRAME_LIMIT_MS) > 0) {
    const bytes = tap.read(memory, 0, memory.bytes.length);
    if (bytes >= 14 && matches(memory)) return bytes;
  }
  return null;
}

test('frames pass in both directions between a TAP device and a workload on the same bridge', async (t) => {
  if (!requireTun(t) || !requireNetns(t)) return;
  const host = addNetns(t, 'host');
  const workload = addNetns(t, 'wl');
  addVethPair(host, 'v0', null, workload, 'v1', '10.9.0.2/24');
  const tap = openIn(host, 'wtap');
  t.after(() => tap.close());
  assert.equal(tap.name, 'wtap');
  host.ip('link', 'add', 'br0', 'type', 'bridge');
  for (const port of ['wtap', 'v0']) host.ip('link', 'set', port, 'master', 'br0', 'up');
  host.ip('link', 'set', 'br0', 'up');

  const memory = new NativeMemory(2048);
  assert.equal(await pingLost(t, workload, '10.9.0.1', tap, memory), false);
});

/**
 * Pings from the workload and answers its ARP and echo requests through the TAP device. Returns
 * true if the ping fails.
 */
async function pingLost(
  t: TestContext,
  workload: TestNetns,
  target: string,
  tap: Tap,
  memory: NativeMemory,
): Promise<boolean> {
  const ping = spawn('ip', ['netns', 'exec', workload.name, 'ping', '-c1', '-W60', target]);
  t.after(() => ping.kill());
  const exit = new Promise<number | null>((resolve) => ping.once('exit', resolve));
  const view = memory.view;
  const bytes = memory.bytes;
  const arp = readFrame(tap, memory, isArp);
  assert.ok(arp !== null && arp >= 42, 'an ARP request arrived');
  assert.equal(view.getUint16(20), 1);
  // Turn the ARP request into a reply from 02:00:00:00:00:01 by swapping sender and target.
  const mac = Uint8Array.of(2, 0, 0, 0, 0, 1);
  bytes.copyWithin(0, 6, 12);
  bytes.set(mac, 6);
  view.setUint16(20, 2);
  const asked = bytes.slice(38, 42);
  bytes.copyWithin(32, 22, 32);
  bytes.set(mac, 22);
  bytes.set(asked, 28);
  assert.equal(tap.write(memory.bytes.subarray(0, arp)), arp);
  const echo = readFrame(tap, memory, isEcho);
  assert.ok(echo !== null, 'an echo request arrived');
  bytes.copyWithin(0, 6, 12);
  bytes.set(mac, 6);
  const source = bytes.slice(26, 30);
  bytes.copyWithin(26, 30, 34);
  bytes.set(source, 30);
  assert.equal(bytes[34], 8);
  bytes[34] = 0;
  // The ICMP type is the high byte of a word and decreased by 8, so the checksum increases by
  // 0x0800.
  const sum = view.getUint16(36) + 0x0800;
  view.setUint16(36, (sum & 0xffff) + (sum >> 16));
  assert.equal(tap.write(memory.bytes.subarray(0, echo)), echo);
  return (await exit) !== 0;
}

test('a TAP device returns EAGAIN when empty, EIO when down and EBADFD when deleted', (t) => {
  if (!requireTun(t) || !requireNetns(t)) return;
  const host = addNetns(t, 'host');
  const tap = openIn(host, 'wtap');
  t.after(() => tap.close());
  const memory = new NativeMemory(2048);
  assert.equal(tap.read(memory, 0, 2048), -Errno.EAGAIN);
  assert.equal(tap.write(memory.bytes.subarray(0, 60)), -Errno.EIO);
  host.ip('link', 'set', 'wtap', 'up');
  assert.equal(tap.write(memory.bytes.subarray(0, 60)), 60);
  assert.equal(tap.write(memory.bytes.subarray(0, 13)), -Errno.EINVAL);
  host.ip('link', 'del', 'wtap');
  assert.equal(tap.read(memory, 0, 2048), -Errno.EBADFD);
  assert.equal(tap.write(memory.bytes.subarray(0, 60)), -Errno.EBADFD);
});

test('a persistent TAP device is reused, but a busy device or a non-TAP device is rejected', (t) => {
  if (!requireTun(t) || !requireNetns(t)) return;
  const host = addNetns(t, 'host');
  const first = openIn(host, 'wtap', true);
  assert.throws(
    () => openIn(host, 'wtap'),
    (error) => error instanceof SysError && /in use by another process/.test(error.message),
  );
  first.close();
  assert.match(host.ip('link', 'show', 'wtap'), /wtap/);
  const second = openIn(host, 'wtap', false);
  second.close();
  assert.throws(() => host.ip('link', 'show', 'wtap'));
  host.ip('link', 'add', 'other', 'type', 'bridge');
  assert.throws(() => openIn(host, 'other'), /not a TAP device/);
  assert.throws(() => Tap.open({ name: 'sixteen-bytes-xx' }), /invalid TAP name/);
  assert.equal(existsSync('/sys/class/net/wtap'), false, 'nothing appeared in our own namespace');
});

test('a TAP device queues a burst of frames without loss', (t) => {
  if (!requireTun(t) || !requireNetns(t)) return;
  const host = addNetns(t, 'host');
  const tap = openIn(host, 'wtap');
  t.after(() => tap.close());
  sysctl(host.name, 'net.ipv6.conf.wtap.disable_ipv6', '1');
  host.ip('link', 'set', 'wtap', 'up');
  // The number of 1,344-byte payloads in one 640x480 RGB image.
  const burst = 686;
  const frame = Buffer.alloc(60, 2);
  withNetns(host.path, () => {
    for (let i = 0; i < burst; i++) sendFrame('wtap', frame);
  });
  const memory = new NativeMemory(2048);
  let read = 0;
  while (tap.read(memory, 0, 2048) === frame.length) read += 1;
  assert.equal(read, burst);
});

test('a single-queue TAP device is replaced with a multi-queue device when several queues are requested', (t) => {
  if (!requireTun(t) || !requireNetns(t)) return;
  const netns = addNetns(t, 'queues');
  const leave = (options: Partial<TapOptions>): string => {
    withNetns(netns.path, () => Tap.open({ name: 'wtap', persist: true, ...options })).close();
    return netns.ip('-details', 'link', 'show', 'wtap');
  };
  assert.doesNotMatch(leave({}), /multi_queue/);
  const replaced = leave({ isMultiQueue: true });
  assert.match(replaced, /multi_queue/);
  assert.equal(Number.parseInt(leave({}), 10), Number.parseInt(replaced, 10));
});
