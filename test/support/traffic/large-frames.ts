/**
 * Sends TCP GSO frames with a chosen segment size, as any workload with CAP_NET_RAW can. Source:
 * packet(7) PACKET_VNET_HDR, VIRTIO 1.2 5.1.6.
 */
import { readFileSync } from 'node:fs';
import { checkSyscall, libc, sysError } from '../../../lib/sys/libc.ts';
import { NativeMemory } from '../../../lib/sys/native-memory.ts';
import {
  AF_PACKET,
  SOCK_CLOEXEC,
  SOCK_RAW,
  setIntSocketOption,
} from '../../../lib/sys/socket-options.ts';
import { buildIpFrame, pseudoHeaderSum } from '../../unit/fastdp/io/offload/frames.ts';
import { macBytes } from './frames.ts';

const SOL_PACKET = 263;
const PACKET_VNET_HDR = 15;
const SOCKADDR_LL_BYTES = 20;
const VNET_HEADER_BYTES = 10;
const PAYLOAD_BYTES = 60_000;

/**
 * Sends GSO frames with 60,000-byte payloads from a local interface, and returns how many the
 * kernel accepted.
 * @param segmentBytes The GSO segment size to request.
 */
export function sendLargeFrames(
  device: string,
  destination: string,
  segmentBytes: number,
  count: number,
): number {
  const { bytes, ipAt, transportAt, headerBytes } = buildIpFrame({
    payload: new Uint8Array(PAYLOAD_BYTES),
  });
  bytes.set(macBytes(destination), 0);
  bytes.set(macBytes(readFileSync(`/sys/class/net/${device}/address`, 'utf8').trim()), 6);
  const memory = new NativeMemory(VNET_HEADER_BYTES + bytes.length + SOCKADDR_LL_BYTES);
  memory.bytes.set(bytes, VNET_HEADER_BYTES);
  memory.view.setUint16(
    VNET_HEADER_BYTES + transportAt + 16,
    pseudoHeaderSum(bytes, ipAt, transportAt),
  );
  memory.bytes.set([1, 1], 0);
  for (const [at, value] of [headerBytes, segmentBytes, transportAt, 16].entries()) {
    memory.setShort(2 + at * 2, value);
  }
  const frameBytes = VNET_HEADER_BYTES + bytes.length;
  using stack = new DisposableStack();
  const fd = stack.adopt(
    checkSyscall(libc.socket(AF_PACKET, SOCK_RAW | SOCK_CLOEXEC, 0), 'socket', 'AF_PACKET'),
    libc.close,
  );
  setIntSocketOption(fd, SOL_PACKET, PACKET_VNET_HDR, 1);
  memory.setShort(frameBytes, AF_PACKET);
  memory.setInt(frameBytes + 4, libc.ifNameToIndex(device));
  checkSyscall(libc.bind(fd, memory.bytes.subarray(frameBytes), SOCKADDR_LL_BYTES), 'bind', device);
  let sent = 0;
  for (let i = 0; i < count; i++) {
    if (libc.write(fd, memory.bytes, frameBytes) === frameBytes) sent++;
    else if (sent === 0) throw sysError('write', 'a large frame');
  }
  return sent;
}
