/**
 * Sends ARP probes to detect whether an address is already in use on a link. A probe's sender
 * address is 0.0.0.0, so it does not affect other hosts' ARP caches. With a real sender address,
 * the socket sends ordinary ARP requests instead, like arping(8).
 * Source: packet(7), RFC 5227 section 2.1.1.
 */
import type { Ip } from '../../core/ip.ts';
import type { Mac } from '../../core/mac.ts';
import { formatIpv4, type Ipv4, toIpv4 } from '../../core/numeric-ipv4.ts';
import { checkSyscall, Errno, errno, libc } from '../libc.ts';
import { NativeMemory } from '../native-memory.ts';
import { SO_ATTACH_FILTER } from '../socket-options.ts';
import {
  attachSocketFilter,
  type ClassicBpfInstruction,
  ClassicBpfOpcode,
} from '../udp/socket-filter.ts';
import { ARP_FRAME_BYTES, ETH_P_ARP, getInterfaceMac, writeArpRequest, writeMac } from './arp.ts';
import { openPacketSocket } from './packet-socket.ts';

const REPLY = 2;
/** Maximum number of frames per `receive` call, so that a flood cannot block the caller. */
const MAX_FRAMES = 1024;

/** Returns a socket filter that accepts only the ARP replies that are addressed to `sender`. */
const buildReplyFilter = (sender: number): readonly ClassicBpfInstruction[] => [
  [ClassicBpfOpcode.loadHalf, 0, 0, 20],
  [ClassicBpfOpcode.jumpIfEqual, 0, 3, REPLY],
  [ClassicBpfOpcode.loadWord, 0, 0, 38],
  [ClassicBpfOpcode.jumpIfEqual, 0, 1, sender],
  [ClassicBpfOpcode.returnConstant, 0, 0, ARP_FRAME_BYTES],
  [ClassicBpfOpcode.returnConstant, 0, 0, 0],
];

export interface ArpReply {
  readonly address: Ip;
  readonly mac: Mac;
}

/**
 * A packet socket for ARP probes. The socket is kept open between probes, because closing a packet
 * socket is slow: the kernel waits for an RCU grace period.
 */
export class ArpProbeSocket {
  readonly #fd: number;
  readonly #mac: Mac;
  readonly #sender: number;
  readonly #frame = new NativeMemory(ARP_FRAME_BYTES);

  /**
   * Opens a probe socket on an interface.
   * @throws {SysError} `ENODEV` if the interface does not exist.
   */
  constructor(interfaceName: string, sender?: Ip) {
    this.#sender = sender === undefined ? 0 : toIpv4(sender);
    this.#mac = getInterfaceMac(interfaceName);
    this.#fd = openPacketSocket(interfaceName, ETH_P_ARP, (fd) =>
      attachSocketFilter(fd, buildReplyFilter(this.#sender), SO_ATTACH_FILTER),
    );
  }

  /**
   * Sends an ARP probe for an address, as a broadcast unless a MAC address is given.
   * @throws {SysError} `ENETDOWN` or `ENXIO` if the interface is down or has been deleted.
   */
  probe(address: Ip, to?: Mac): void {
    writeArpRequest(this.#frame.view, 0, this.#mac, this.#sender, toIpv4(address));
    if (to !== undefined) writeMac(this.#frame.view, 0, to);
    const sent = libc.write(this.#fd, this.#frame.bytes, ARP_FRAME_BYTES);
    checkSyscall(sent, 'write', 'ARP probe');
  }

  /**
   * Returns the ARP replies received since the last call.
   * @throws {SysError} `ENETDOWN` on the first call after the interface has gone down.
   */
  receive(): ArpReply[] {
    const answers: ArpReply[] = [];
    const { view } = this.#frame;
    for (let frames = 0; frames < MAX_FRAMES; frames++) {
      const bytes = libc.read(this.#fd, this.#frame.bytes, ARP_FRAME_BYTES);
      if (bytes < 0 && errno() === Errno.EAGAIN) break;
      checkSyscall(bytes, 'read', 'ARP probe replies');
      if (bytes < ARP_FRAME_BYTES) continue;
      const mac = (view.getUint16(22) * 0x1_0000_0000 + view.getUint32(24)) as Mac;
      answers.push({ address: formatIpv4(view.getUint32(28) as Ipv4), mac });
    }
    return answers;
  }

  close(): void {
    libc.close(this.#fd);
  }
}
