/**
 * Sends one kind of traffic as fast as it can, until it is killed or a minute has passed. Use it
 * through `startFlood` in floods.ts, which writes the file that the only argument names.
 */
import { spawnSync } from 'node:child_process';
import { createSocket } from 'node:dgram';
import { readFileSync, writeSync } from 'node:fs';
import { connect, type Socket } from 'node:net';
import { deserialize } from 'node:v8';
import { openPacketSocket } from '../../../lib/sys/ethernet/packet-socket.ts';
import type { Flood } from './floods.ts';

const LIFETIME_MS = 60_000;
const DATAGRAMS_IN_FLIGHT = 64;

function sendFrames({ device, frames }: Flood & { kind: 'frames' }): void {
  const fd = openPacketSocket(device, 0, () => {});
  while (performance.now() < LIFETIME_MS) {
    for (const frame of frames) {
      try {
        writeSync(fd, frame);
      } catch {
        // The interface's queue is full.
      }
    }
  }
}

function changeLink({ device }: Flood & { kind: 'link-changes' }): void {
  const input = `link set ${device} down\nlink set ${device} up\n`.repeat(50);
  while (performance.now() < LIFETIME_MS) spawnSync('ip', ['-batch', '-'], { input });
}

function sendDatagrams({ address, port, payload }: Flood & { kind: 'datagrams' }): void {
  const socket = createSocket('udp4').on('error', () => {});
  const send = (): void => socket.send(payload, port, address, send);
  for (let count = 0; count < DATAGRAMS_IN_FLIGHT; count++) send();
}

function sendStreams(flood: Flood & { kind: 'streams' }): void {
  const { address, port, sources = [], connections, opening, payload } = flood;
  const write = (socket: Socket): void => {
    if (payload === 'reset') socket.resetAndDestroy();
    else socket.write(payload, (error) => error || setImmediate(write, socket));
  };
  const dial = (localAddress?: string): void => {
    const socket = connect({ host: address, port, ...(localAddress && { localAddress }) });
    socket.on('connect', () => {
      if (opening !== undefined) socket.write(opening);
      if (payload.length > 0) write(socket);
    });
    socket.on('error', () => {}).on('close', () => dial(localAddress));
    socket.resume();
  };
  for (let count = 0; count < connections; count++) dial(sources[count % sources.length]);
}

const flood = deserialize(readFileSync(process.argv[2] as string)) as Flood;
setTimeout(() => process.exit(0), LIFETIME_MS);
console.log('flooding');
if (flood.kind === 'frames') sendFrames(flood);
else if (flood.kind === 'link-changes') changeLink(flood);
else if (flood.kind === 'datagrams') sendDatagrams(flood);
else sendStreams(flood);
