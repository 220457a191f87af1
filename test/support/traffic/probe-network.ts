/**
 * Sends thousands of packets with arbitrary addresses, and records which arrive and which are
 * answered. Raw IP sockets do the recording. They get a packet only after the last firewall hook,
 * and work even for a port that another program has bound.
 */
import { createSocket as createUdpSocket } from 'node:dgram';
import { closeSync, readSync, writeSync } from 'node:fs';
import { isIPv6 } from 'node:net';
import { errorCode } from '../../../lib/core/errors.ts';
import { withNetns } from '../../../lib/sys/netns.ts';
import {
  AF_INET,
  AF_INET6,
  createSocket,
  SOCK_NONBLOCK,
  SOCK_RAW,
  setSocketBufferSizes,
} from '../../../lib/sys/socket-options.ts';
import type { Lab } from '../lab/lab.ts';
import {
  type AddressPair,
  EtherType,
  ethernet,
  ipv4,
  ipv6,
  marked,
  markOf,
  Protocol,
  tcp,
  udp,
} from './frames.ts';
import { packetSocket } from './packet-sockets.ts';

export interface ProbePacket {
  readonly netns: string;
  readonly device: string;
  readonly macs: AddressPair;
  readonly ips: AddressPair;
  /** A TCP probe is a SYN. */
  readonly protocol: 'udp' | 'tcp';
  readonly port: number;
  /** By default, a new one, so that no earlier conntrack entry applies to the packet. */
  readonly sourcePort?: number;
  /** Whether to first forge the opposite packet, so that conntrack takes the probe for a reply. */
  readonly posesAsReply?: boolean;
}

export interface SentProbe {
  readonly sourcePort: number;
  hasArrived(): boolean;
  isAnswered(): boolean;
}

const FIRST_PORT = 10_000;
const IPV4_HEADER_BYTES = 20;
const BUFFER = Buffer.alloc(2048);

export class ProbeNetwork {
  readonly #lab: Lab;
  readonly #senders = new Map<string, number>();
  readonly #receivers: { netns: string; fd: number; family: number }[] = [];
  readonly #arrivedMarks = new Set<number | null>();
  /** The namespace, family and both ports of each received packet. */
  readonly #flows = new Set<string>();
  readonly #lastPortBySource = new Map<string, number>();
  #lastMark = 0;

  /** Records the UDP and TCP packets that are delivered in these namespaces. */
  constructor(lab: Lab, namespaces: Iterable<string>) {
    this.#lab = lab;
    for (const netns of new Set(namespaces)) {
      for (const family of [AF_INET, AF_INET6]) {
        for (const protocol of [Protocol.udp, Protocol.tcp]) {
          const open = () => createSocket(family, SOCK_RAW | SOCK_NONBLOCK, protocol, 'raw IP');
          const fd = withNetns(`/run/netns/${netns}`, open);
          setSocketBufferSizes(fd, 1 << 22, 1 << 22);
          lab.onClose(() => closeSync(fd));
          this.#receivers.push({ netns, fd, family });
        }
      }
    }
  }

  /** Answers the datagrams for one address and port. */
  answer(netns: string, address: string, port: number): void {
    const family = isIPv6(address) ? 6 : 4;
    // Node's own lookup would finish after leaving the namespace.
    const socket = createUdpSocket({
      type: `udp${family}`,
      lookup: (name, _options, done) => done(null, name, family),
    });
    socket.on('message', (_, from) => socket.send('reply', from.port, from.address, () => {}));
    withNetns(`/run/netns/${netns}`, () => socket.bind(port, address));
    this.#lab.onClose(() => socket.close());
  }

  send(packet: ProbePacket): SentProbe {
    const { netns, ips, port } = packet;
    const mark = ++this.#lastMark;
    const newPort = (this.#lastPortBySource.get(ips.from) ?? FIRST_PORT) + 1;
    this.#lastPortBySource.set(ips.from, newPort);
    const { sourcePort = newPort } = packet;
    if (packet.posesAsReply) {
      const opposite = { ...packet, ips: { from: ips.to, to: ips.from } };
      this.#write(opposite, [port, sourcePort], Buffer.from('request'));
    }
    this.#write(packet, [sourcePort, port], marked(mark));
    const replyFlow = `${netns} ${isIPv6(ips.to) ? AF_INET6 : AF_INET} ${port} ${sourcePort}`;
    return {
      sourcePort,
      hasArrived: () => this.#arrivedMarks.has(mark),
      isAnswered: () => this.#flows.has(replyFlow),
    };
  }

  /** Updates the results of all probes that have been sent. */
  receive(): void {
    for (const { netns, fd, family } of this.#receivers) {
      const headerBytes = family === AF_INET ? IPV4_HEADER_BYTES : 0;
      try {
        for (;;) {
          const segment = BUFFER.subarray(headerBytes, readSync(fd, BUFFER));
          this.#arrivedMarks.add(markOf(segment));
          this.#flows.add(
            `${netns} ${family} ${segment.readUInt16BE(0)} ${segment.readUInt16BE(2)}`,
          );
        }
      } catch (error) {
        if (errorCode(error) !== 'EAGAIN') throw error;
      }
    }
  }

  #write(packet: ProbePacket, ports: readonly [number, number], payload: Buffer): void {
    const { netns, device, macs, ips, protocol } = packet;
    const segment = { udp, tcp }[protocol](ips, ports, payload);
    const frame = isIPv6(ips.to)
      ? ethernet(macs, EtherType.ipv6, ipv6(ips, Protocol[protocol], segment))
      : ethernet(macs, EtherType.ipv4, ipv4(ips, Protocol[protocol], segment));
    const key = `${netns} ${device}`;
    const fd = this.#senders.getOrInsertComputed(key, () => packetSocket(this.#lab, netns, device));
    writeSync(fd, frame);
  }
}
