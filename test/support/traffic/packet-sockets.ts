/** Sends and receives marked frames on the interfaces of a lab's namespaces. */
import assert from 'node:assert/strict';
import { closeSync, readSync, writeSync } from 'node:fs';
import { errorCode } from '../../../lib/core/errors.ts';
import { openPacketSocket } from '../../../lib/sys/ethernet/packet-socket.ts';
import { withNetns } from '../../../lib/sys/netns.ts';
import { setIntSocketOption, setSocketBufferSizes } from '../../../lib/sys/socket-options.ts';
import type { Lab } from '../lab/lab.ts';
import { holdFor, waitFor } from '../wait.ts';
import { markOf } from './frames.ts';
import { describeChecksum, type OffloadRequest } from './offload-requests.ts';

export const ETH_P_ALL = 3;
const SOL_PACKET = 263;
const PACKET_VNET_HDR = 15;
const DELIVERY_LIMIT_MS = 10_000;
/** Time allowed for frames that are still in flight. */
export const SETTLE_MS = 100;

/** Opens a packet socket that can send any frame, and that receives those of one EtherType. */
export function packetSocket(lab: Lab, netns: string, device: string, etherType = 0): number {
  const open = () => openPacketSocket(device, etherType, () => {});
  const fd = withNetns(`/run/netns/${netns}`, open);
  lab.onClose(() => closeSync(fd));
  return fd;
}

function readWaiting(fd: number): Buffer[] {
  const buffer = Buffer.alloc(2048);
  const frames: Buffer[] = [];
  for (;;) {
    try {
      frames.push(Buffer.from(buffer.subarray(0, readSync(fd, buffer))));
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code === 'EAGAIN') return frames;
      throw error;
    }
  }
}

/** Returns the marks of the frames or datagrams that are waiting on a socket. */
export const readMarks = (fd: number): (number | null)[] => readWaiting(fd).map(markOf);

/** Sends frames that start with a virtio header. Newer kernels refuse some of these headers. */
export function sendOffloaded(
  lab: Lab,
  from: { netns: string; device: string },
  frames: readonly Buffer[],
): void {
  const fd = packetSocket(lab, from.netns, from.device);
  setIntSocketOption(fd, SOL_PACKET, PACKET_VNET_HDR, 1);
  setSocketBufferSizes(fd, 0, 1 << 22);
  for (const frame of frames) {
    try {
      writeSync(fd, frame);
    } catch (error) {
      if (!['EINVAL', 'ENOMEM'].includes(errorCode(error))) throw error;
    }
  }
}

/** Returns the marks that a socket receives until shortly after all of `expected` have arrived. */
export async function collectMarks(
  fd: number,
  expected: readonly number[],
): Promise<(number | null)[]> {
  const marks: (number | null)[] = [];
  await waitFor('the harmless frames', DELIVERY_LIMIT_MS, () => {
    marks.push(...readMarks(fd));
    assert.deepEqual(
      expected.filter((mark) => !marks.includes(mark)),
      [],
    );
    return true;
  });
  await holdFor(SETTLE_MS);
  return [...marks, ...readMarks(fd)];
}

/**
 * Returns the marks of the hostile requests that the kernel turns into their `correction` on a bare
 * veth between namespaces. A request that it changes in any other way is not listed.
 */
export async function listCorrectedMarks(
  lab: Lab,
  requests: readonly OffloadRequest[],
): Promise<number[]> {
  const frames = requests.map(({ bytes }) => bytes);
  const [from, to] = ['bare-from', 'bare-to'].map((name) => ({
    netns: lab.addNetns(name),
    device: 'eth0',
  })) as [{ netns: string; device: string }, { netns: string; device: string }];
  lab.addVethPair(from, to, 1500);
  const fd = packetSocket(lab, to.netns, to.device, ETH_P_ALL);
  setIntSocketOption(fd, SOL_PACKET, PACKET_VNET_HDR, 1);
  setSocketBufferSizes(fd, 1 << 22, 0);
  const received = await waitFor('frames on a bare veth', DELIVERY_LIMIT_MS, async () => {
    sendOffloaded(lab, from, frames);
    await holdFor(SETTLE_MS);
    const waiting = readWaiting(fd).filter((frame) => markOf(frame) !== null);
    return waiting.length > 0 && waiting;
  });
  const seen = new Map(received.map((frame) => [markOf(frame), describeChecksum(frame)]));
  return requests
    .filter(({ mark, correction }) => seen.get(mark) === correction)
    .map(({ mark }) => mark);
}
