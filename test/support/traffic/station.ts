/** Sockets of a network namespace in the test's own process: thousands of probes cost little. */
import { createSocket, type Socket as UdpSocket } from 'node:dgram';
import { openSync, readSync } from 'node:fs';
import { connect, createServer, type Socket } from 'node:net';
import { errorCode } from '../../../core/errors.js';
import { sendFrame } from '../../../sys/ethernet/packet-socket.js';
import { enterNetns, withNetns } from '../../../sys/netns.js';
import type { Lab } from '../lab/lab.js';

const BUFFER = Buffer.alloc(2048);
const HOME = `/proc/self/fd/${openSync('/proc/self/ns/net', 'r')}`;

const STATE = Object.getOwnPropertySymbols(createSocket('udp4')).find(
  ({ description }) => description === 'state symbol',
) as symbol;

/** Node would look the address up later, in another namespace. */
const udpSocket = (type: 'udp4' | 'udp6'): UdpSocket =>
  createSocket({
    type,
    ipv6Only: type === 'udp6',
    lookup: (address, _options, done) => done(null, address, type === 'udp4' ? 4 : 6),
  }).on('error', () => {});

export class Station {
  /** Connections that it has accepted. They echo. */
  readonly accepted: Socket[] = [];
  /** Where each of them came from: a socket that has ended no longer says so. */
  readonly callers: string[] = [];
  readonly #heard = new Set<string>();
  readonly #receivers: number[] = [];
  readonly #path: string;
  readonly #device: string;
  readonly #senders: Readonly<Record<'udp4' | 'udp6', UdpSocket>>;

  /** @param ports at which it listens for TCP and UDP. @param device for link-local addresses */
  constructor(lab: Lab, netns: string, ports: readonly number[] = [], device = 'ethwe') {
    this.#path = `/run/netns/${netns}`;
    this.#device = device;
    const listen = (type: 'udp4' | 'udp6', port: number): UdpSocket => {
      const socket = udpSocket(type);
      withNetns(this.#path, () => socket.bind(port, type === 'udp4' ? '0.0.0.0' : '::'));
      // Node drops what comes from a link-local address of an interface that it doesn't see.
      const { handle } = Reflect.get(socket, STATE) as { handle: { fd: number; recvStop(): void } };
      handle.recvStop();
      this.#receivers.push(handle.fd);
      lab.onClose(() => socket.close());
      return socket;
    };
    this.#senders = { udp4: listen('udp4', 0), udp6: listen('udp6', 0) };
    for (const port of ports) {
      listen('udp4', port);
      listen('udp6', port);
      const server = createServer((socket) => {
        this.accepted.push(socket.on('error', () => {}).unref());
        this.callers.push(socket.remoteAddress?.replace('::ffff:', '') ?? '');
        socket.pipe(socket);
      });
      withNetns(this.#path, () => server.listen(port));
      lab.onClose(() => server.close());
    }
  }

  /** Texts of the datagrams that have arrived. */
  get heard(): Set<string> {
    for (const fd of this.#receivers) {
      try {
        for (;;) this.#heard.add(BUFFER.toString('utf8', 0, readSync(fd, BUFFER)));
      } catch (error) {
        if (errorCode(error) !== 'EAGAIN') throw error;
      }
    }
    return this.#heard;
  }

  send(to: string, port: number, text: string): void {
    const socket = this.#senders[to.includes(':') ? 'udp6' : 'udp4'];
    const address = /^f[ef]/.test(to) ? `${to}%${this.#device}` : to;
    withNetns(this.#path, () => socket.send(text, port, address, () => {}));
  }

  sendFrame(frame: Uint8Array): void {
    withNetns(this.#path, () => sendFrame(this.#device, frame));
  }

  connect(host: string, port: number): Socket {
    // Node opens the socket in the next tick.
    process.nextTick(() => enterNetns(this.#path));
    const socket = connect({ host, port, noDelay: true }).on('error', () => {});
    process.nextTick(() => enterNetns(HOME));
    return socket.unref();
  }

  /** @returns whether a connection comes about in that time. */
  reaches(host: string, port: number, waitMs = 500): Promise<boolean> {
    const socket = this.connect(host, port);
    return new Promise<boolean>((resolve) => {
      socket.once('connect', () => resolve(true)).once('error', () => resolve(false));
      setTimeout(() => resolve(false), waitMs);
    }).finally(() => socket.destroy());
  }
}
