/**
 * Opens sockets in another network namespace from within the test process, which makes thousands of
 * probes cheap.
 */
import { createSocket, type Socket as UdpSocket } from 'node:dgram';
import { openSync, readSync } from 'node:fs';
import { connect, createServer, type Socket } from 'node:net';
import { errorCode } from '../../../lib/core/errors.ts';
import { sendFrame } from '../../../lib/sys/ethernet/packet-socket.ts';
import { enterNetns, withNetns } from '../../../lib/sys/netns.ts';
import type { Lab } from '../lab/lab.ts';

const BUFFER = Buffer.alloc(2048);
const HOME = `/proc/self/fd/${openSync('/proc/self/ns/net', 'r')}`;

const STATE = Object.getOwnPropertySymbols(createSocket('udp4')).find(
  ({ description }) => description === 'state symbol',
) as symbol;

/**
 * Creates a UDP socket with a synchronous address lookup. Node's default lookup would finish after
 * leaving the namespace.
 */
const udpSocket = (type: 'udp4' | 'udp6'): UdpSocket =>
  createSocket({
    type,
    ipv6Only: type === 'udp6',
    lookup: (address, _options, done) => done(null, address, type === 'udp4' ? 4 : 6),
  }).on('error', () => {});

export class NamespaceSockets {
  /** Accepted TCP connections, each of which echoes its input. */
  readonly accepted: Socket[] = [];
  /**
   * Remote address of each accepted connection. It is saved because a closed socket no longer
   * reports it.
   */
  readonly callers: string[] = [];
  readonly #heard = new Set<string>();
  readonly #receivers: number[] = [];
  readonly #path: string;
  readonly #device: string;
  readonly #senders: Readonly<Record<'udp4' | 'udp6', UdpSocket>>;

  /**
   * Listens for TCP and UDP on `ports`. `device` is the interface for link-local addresses and raw
   * frames.
   */
  constructor(lab: Lab, netns: string, ports: readonly number[] = [], device = 'ethwe') {
    this.#path = `/run/netns/${netns}`;
    this.#device = device;
    const listen = (type: 'udp4' | 'udp6', port: number): UdpSocket => {
      const socket = udpSocket(type);
      withNetns(this.#path, () => socket.bind(port, type === 'udp4' ? '0.0.0.0' : '::'));
      // Read the socket directly, because Node drops datagrams from link-local addresses on
      // interfaces in other namespaces.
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

  /** Payloads of all datagrams received so far. */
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
    const send = (): void => socket.send(text, port, address, () => {});
    // The socket is already in the namespace, but an interface's name is looked up in the thread's.
    if (address.includes('%')) withNetns(this.#path, send);
    else send();
  }

  sendFrame(frame: Uint8Array): void {
    withNetns(this.#path, () => sendFrame(this.#device, frame));
  }

  connect(host: string, port: number): Socket {
    // Node creates the socket on the next tick, so switch namespaces around that tick.
    process.nextTick(() => enterNetns(this.#path));
    const socket = connect({ host, port, noDelay: true }).on('error', () => {});
    process.nextTick(() => enterNetns(HOME));
    return socket.unref();
  }

  /** Returns whether a TCP connection succeeds within `waitMs`. */
  reaches(host: string, port: number, waitMs = 500): Promise<boolean> {
    const socket = this.connect(host, port);
    return new Promise<boolean>((resolve) => {
      socket.once('connect', () => resolve(true)).once('error', () => resolve(false));
      const timer = setTimeout(() => resolve(false), waitMs);
      socket.once('close', () => clearTimeout(timer));
    }).finally(() => socket.destroy());
  }
}
