/**
 * Tests at startup whether this host supports the kernel fast path. The test creates the VXLAN
 * device and its programs in a temporary network namespace, sends a frame through VXLAN over
 * loopback, and checks that the frame is punted to the TAP device.
 */
import { errorText } from '../../../lib/core/errors.ts';
import { parseIp } from '../../../lib/core/ip.ts';
import { silentLogger } from '../../../lib/core/log.ts';
import { sendFrame } from '../../../lib/sys/ethernet/packet-socket.ts';
import { Tap } from '../../../lib/sys/ethernet/tap.ts';
import { NativeMemory } from '../../../lib/sys/native-memory.ts';
import { withRouteNetlink } from '../../../lib/sys/netlink/rtnetlink.ts';
import { withNewNetns } from '../../../lib/sys/netns.ts';
import { PollSet } from '../../../lib/sys/poll.ts';
import { makeVni, PUNT_HEADER_BYTES } from '../bpf-map-layout.ts';
import { BpfMacAddressMap } from './bpf-mac-address-map.ts';
import { BpfMaps } from './bpf-maps.ts';
import { VxlanDevice } from './vxlan-device.ts';

const LOOPBACK = parseIp('127.0.0.1');
const PORT = 6784;
const TAP = 'wtest-tap';
const VXLAN = 'wtest-vxlan';
const SHORT_ID = 5;
const MAC = 0x0277_6561_7665;
const ARRIVE_MS = 200;
const FRAME_BYTES = 64;
const MAX_FRAMES = 16;

/**
 * Runs the self-test. Returns null on success, or a user-facing reason for the failure. Never
 * throws.
 */
export function testKernelForwarding(): string | null {
  try {
    return withNewNetns(test);
  } catch (error) {
    return errorText(error);
  }
}

function test(): string | null {
  using tap = Tap.open({ name: TAP });
  withRouteNetlink((netlink) => {
    for (const name of ['lo', TAP]) netlink.setUp(netlink.link(name).index);
  });
  const options = { name: VXLAN, udpPort: PORT, tapName: TAP, mayReuseMaps: false };
  using device = VxlanDevice.open(options, silentLogger);
  new BpfMacAddressMap(device.maps.addresses).setAddress(MAC, SHORT_ID);
  return sendAround(tap, new BpfMaps(device.maps));
}

function sendAround(tap: Tap, tables: BpfMaps): string | null {
  const vni = makeVni(SHORT_ID, SHORT_ID);
  tables.setRoute(SHORT_ID, {
    remoteIp: LOOPBACK,
    localIp: LOOPBACK,
    vni,
    maxFrameBytes: FRAME_BYTES,
  });
  tables.allowSender({ remoteIp: LOOPBACK, vni }, SHORT_ID);
  const frame = new Uint8Array(FRAME_BYTES).fill(SHORT_ID);
  new DataView(frame.buffer).setUint16(0, Math.floor(MAC / 2 ** 32));
  new DataView(frame.buffer).setUint32(2, MAC % 2 ** 32);
  // Use a source MAC address that is not in the eBPF map, so that the ingress program passes the
  // frame to the TAP device.
  frame.set([2, 2, 2, 2, 2, 2, 0x08, 0x00], 6);
  sendFrame(VXLAN, frame);
  return hasArrived(tap, frame) ? null : 'the VXLAN self-test frame did not arrive';
}

function hasArrived(tap: Tap, frame: Uint8Array): boolean {
  const memory = new NativeMemory(2048);
  const poll = new PollSet([tap.fd]);
  for (let i = 0; i < MAX_FRAMES && poll.wait(ARRIVE_MS) > 0; i++) {
    const bytes = tap.read(memory, 0, memory.bytes.length);
    const received = memory.bytes.subarray(PUNT_HEADER_BYTES, Math.max(bytes, PUNT_HEADER_BYTES));
    // Skip other frames, such as the kernel's MLD reports for the new interfaces.
    if (Buffer.compare(received, frame) === 0) return true;
  }
  return false;
}
