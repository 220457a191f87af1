/**
 * Tests the kernel's offloads at startup. In a temporary network namespace, the test sends partial
 * checksums, GSO frames and UDP GSO batches through the same kinds of sockets and devices as the
 * data plane, and verifies what arrives.
 *
 *   sending sockets ── loopback ── receiving sockets
 *   writing TAP device ── bridge ─┬─ TAP device without offloads
 *                                 └─ TAP device with offloads
 *
 * NICs are not tested here. lib/sys/udp/send-batch.ts detects a NIC that rejects UDP GSO, and
 * link/udp-gso-loss-detector.ts detects a NIC that corrupts the datagrams.
 */
import { errorCode } from '../../lib/core/errors.ts';
import { type Ip, ipFamily, parseIp } from '../../lib/core/ip.ts';
import { createUnderlayPath } from '../../lib/core/socket-address.ts';
import { NativeMemory } from '../../lib/sys/native-memory.ts';
import { withRouteNetlink } from '../../lib/sys/netlink/rtnetlink.ts';
import { withNewNetns } from '../../lib/sys/netns.ts';
import { PollSet } from '../../lib/sys/poll.ts';
import { ReceiveBatch } from '../../lib/sys/udp/receive-batch.ts';
import { SendBatch } from '../../lib/sys/udp/send-batch.ts';
import { UdpSocketPair } from '../../lib/sys/udp/udp-socket-pair.ts';
import { DataPlaneCounters } from '../counters.ts';
import { PartialChecksum } from '../packet/partial-checksum.ts';
import {
  TEST_MAC,
  type TestPacket,
  verifyTapOffloads,
  verifyUdpOffloads,
} from './offload-self-test-traffic.ts';
import { OffloadStateTracker } from './offload-state-tracker.ts';
import { TapDevice } from './tap-device.ts';
import { type CapturedFrameSinks, TapReader } from './tap-reader.ts';
import { TapWriter } from './tap-writer.ts';

const LOOPBACKS = ['127.0.0.1', '::1'].map(parseIp);
const ARRIVE_MS = 100;
const MAX_FRAMES = 200;
const BRIDGE = 'wtest-br';

/**
 * Tests every enabled offload and records the results in `offloads`. Never throws.
 *
 * Returns a function that deletes the test devices. Each deletion takes about 20 ms, so call it
 * after startup.
 */
export function runOffloadSelfTest(offloads: OffloadStateTracker): () => void {
  /** The TAP devices that the test has opened and that must be closed afterwards. */
  const devices: TapDevice[] = [];
  try {
    withNewNetns(() => {
      guard(() => testUdp(offloads), ['udp-segment', 'udp-gro'], offloads);
      const tapOffloads = ['tap-checksum', 'tap-segmentation', 'tap-join', 'tap-udp'] as const;
      guard(() => testTap(offloads, devices), tapOffloads, offloads);
    });
  } catch (error) {
    // The test could not run, for example because this process may not create a network namespace.
    // Keep the offloads enabled and mark them as untested.
    for (const { name } of offloads.status()) offloads.setStatusText(name, untested(error));
  }
  return () => {
    for (const device of devices) device.close();
  };
}

/**
 * Runs a test. If the test cannot be set up, its offloads stay enabled and are marked as untested.
 */
function guard(
  test: () => void,
  names: readonly Parameters<OffloadStateTracker['setStatusText']>[0][],
  offloads: OffloadStateTracker,
): void {
  try {
    test();
  } catch (error) {
    for (const name of names) offloads.setStatusText(name, untested(error));
  }
}

function untested(error: unknown): string {
  return `self-test could not be run (${errorCode(error)})`;
}

function testUdp(offloads: OffloadStateTracker): void {
  withRouteNetlink((netlink) => netlink.setUp(netlink.link('lo').index));
  for (const address of LOOPBACKS.filter(isUsable)) {
    verifyUdpOffloads(offloads, {
      sendWithoutGro: (sent) => exchangeDatagrams(address, sent, true, false),
      sendWithGro: (sent, grouped) => exchangeDatagrams(address, sent, grouped, true),
    });
  }
}

/**
 * Returns true if a socket can be bound to the address. Returns false for an IPv6 address on a host
 * without IPv6.
 */
function isUsable(address: Ip): boolean {
  if (ipFamily(address) === 4) return true;
  try {
    UdpSocketPair.open({ port: 0, address }).close();
    return true;
  } catch {
    return false;
  }
}

function exchangeDatagrams(
  address: Ip,
  sent: readonly TestPacket[],
  grouped: boolean,
  gro: boolean,
): TestPacket[] {
  using from = UdpSocketPair.open({ port: 0, address });
  using to = UdpSocketPair.open({ port: 0, address, gro });
  const path = createUnderlayPath({ ip: address, port: to.port }, address);
  const memory = new NativeMemory(Buffer.concat(sent));
  const batch = new SendBatch(from.dfFd, memory, sent.length, grouped);
  let at = 0;
  for (const bytes of sent) {
    batch.add(at, bytes.length, bytes.length, path, 0);
    at += bytes.length;
  }
  batch.flush(() => {});
  // Fail the test if the kernel rejected the UDP GSO batch. The sender would then have resent the
  // datagrams individually, and the test would wrongly pass.
  if (grouped && batch.counters.messages !== 1) return [];
  const arrived: TestPacket[] = [];
  const receive = new ReceiveBatch(to.plainFd, sent.length);
  const poll = new PollSet([to.plainFd]);
  while (arrived.length < sent.length && poll.wait(ARRIVE_MS) > 0) {
    receive.receive((buffer, offset, bytes) => arrived.push(buffer.slice(offset, offset + bytes)));
  }
  return arrived;
}

function testTap(offloads: OffloadStateTracker, devices: TapDevice[]): void {
  if (!offloads.isEnabled('tap-checksum')) return;
  const ports: string[] = [];
  const open = (name: string, deviceOffloads: OffloadStateTracker): TapDevice => {
    const device = new TapDevice({ name, persist: false, offloads: deviceOffloads }, () => {});
    devices.push(device);
    ports.push(name);
    return device;
  };
  const memory = new NativeMemory(2 * 65536);
  const allOffloads = new OffloadStateTracker();
  const writing = open('wtest-writer', allOffloads);
  const writer = new TapWriter(writing, memory, allOffloads, new DataPlaneCounters());
  const plain = open('wtest-plain', new OffloadStateTracker(['tap-checksum']));
  const segmenting = open('wtest-cutting', new OffloadStateTracker());
  withRouteNetlink((netlink) => {
    netlink.addBridge({ name: BRIDGE, mac: '02:00:00:00:ff:ff', mtu: 1500 });
    const bridge = netlink.link(BRIDGE).index;
    for (const name of ports) {
      const { index } = netlink.link(name);
      netlink.setMaster(index, bridge);
      netlink.setUp(index);
    }
    netlink.setUp(bridge);
  });
  // Sends frames through the bridge and returns the frames that `reader` receives. The bridge
  // floods frames to both reading devices, so frames left over from the previous call are discarded
  // first.
  const exchange = (sent: readonly TestPacket[], reader: TapDevice): TestPacket[] => {
    for (const device of [plain, segmenting]) readFrames(device, memory);
    writeFrames(writer, sent);
    return readFrames(reader, memory);
  };
  verifyTapOffloads(offloads, {
    sendToPlainTap: (sent) => exchange(sent, plain),
    sendToOffloadingTap: (sent) => exchange(sent, segmenting),
  });
}

/**
 * Writes frames to the device, coalescing them where possible and leaving partial checksums intact.
 */
function writeFrames(writer: TapWriter, sent: readonly TestPacket[]): void {
  const buffer = new Uint8Array(sent.reduce((sum, { length }) => sum + length, 0));
  writer.setStableBuffer(buffer);
  let at = 0;
  for (const frame of sent) {
    buffer.set(frame, at);
    writer.write(buffer, at, frame.length, true);
    at += frame.length;
  }
  writer.flush();
}

/**
 * Reads the test frames from the device. No wait is needed, because the bridge forwards a frame
 * before the write returns.
 */
function readFrames(device: TapDevice, memory: NativeMemory): TestPacket[] {
  const frames: TestPacket[] = [];
  const open = new PartialChecksum();
  const sinks: CapturedFrameSinks = {
    onFrame: (buffer, offset, bytes) => {
      const isTestFrame = TEST_MAC.every((byte, i) => buffer[offset + 6 + i] === byte);
      if (!isTestFrame) return true;
      const frame = buffer.slice(offset, offset + bytes);
      open.complete(frame, 0, bytes);
      frames.push(frame);
      return true;
    },
    onGsoFrame: () => 0,
    flush: () => {},
    shouldPause: () => false,
  };
  const reader = new TapReader(device, memory, sinks, new DataPlaneCounters());
  reader.handleReadable(0);
  reader.forward(MAX_FRAMES, false, 0);
  return frames;
}
