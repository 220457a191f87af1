/**
 * Sends and answers probes. This process opens the sockets itself, inside the network namespace of
 * a pod or node, so a probe starts no process.
 */
import { createServer } from 'node:net';
import { networkInterfaces } from 'node:os';
import { withNetns } from '../../../lib/sys/netns.ts';
import { connectFrom, openUdpSocket } from '../../support/traffic/netns-sockets.ts';
import { type Machine, type Path, POD_PORTS } from './expected-traffic.ts';

/** Shorter than a second, after which TCP would send the SYN again, under other policies. */
const TIMEOUT_MS = 800;
const SOURCE_PORTS = { first: 33_000, count: 28_000 };

export interface Outcome {
  /** The ID of the pod that received the probe, or null if none did. */
  readonly receiver: string | null;
  readonly isAnswered: boolean;
}

const ignore = (): void => {};

export const addressesOf = (netns: string, device: string): string[] =>
  (withNetns(netns, networkInterfaces)[device] ?? []).flatMap(({ family, address }) =>
    family === 'IPv4' ? address : [],
  );

export class Prober {
  /** The receiver of each outstanding datagram, which counts even if its reply is lost. */
  readonly #receivers = new Map<string, string | null>();
  #datagramsSent = 0;
  count = 0;

  /** Answers probes in a pod, and returns a function that stops doing so. */
  serve({ id, netns }: Machine): () => void {
    const servers = withNetns(netns, () =>
      POD_PORTS.map(({ protocol, port }) => {
        if (protocol === 'TCP') {
          return createServer((socket) => {
            socket.on('error', ignore).write(id);
            socket.resume().setTimeout(2 * TIMEOUT_MS, () => socket.resetAndDestroy());
          }).listen(port);
        }
        const socket = openUdpSocket(port);
        return socket.on('message', (data, from) => {
          if (this.#receivers.has(`${data}`)) this.#receivers.set(`${data}`, id);
          socket.send(id, from.port, from.address, ignore);
        });
      }),
    );
    return () => {
      for (const server of servers) server.close();
    };
  }

  /** Makes one new connection. */
  probe({ from, protocol, address, port }: Path): Promise<Outcome> {
    const label = `${this.count++}`;
    return new Promise((resolve) => {
      let close = ignore;
      const finish = (answer?: Buffer): void => {
        clearTimeout(timer);
        close();
        close = ignore;
        const receiver = answer?.toString() ?? this.#receivers.get(label) ?? null;
        this.#receivers.delete(label);
        resolve({ receiver, isAnswered: answer !== undefined });
      };
      // If this process was busy, read the answers that have arrived before giving up.
      const timer = setTimeout(() => setImmediate(() => finish()), TIMEOUT_MS);
      try {
        if (protocol === 'TCP') {
          const socket = connectFrom(from.netns, address, port);
          close = () => void socket.destroy();
          socket.on('data', finish).on('error', () => finish());
          return;
        }
        const socket = withNetns(from.netns, () => openUdpSocket(this.#nextSourcePort()));
        close = () => void socket.close();
        this.#receivers.set(label, null);
        socket.on('message', (data, sender) => sender.address === address && finish(data));
        socket.send(label, port, address, ignore);
      } catch {
        // The namespace has just disappeared.
        finish();
      }
    });
  }

  /**
   * A repeated port could match the conntrack entry of an earlier probe, and pass as established.
   * All machines share one sequence, because masquerading gives a node's pods the same address.
   */
  #nextSourcePort(): number {
    return SOURCE_PORTS.first + (this.#datagramsSent++ % SOURCE_PORTS.count);
  }
}
