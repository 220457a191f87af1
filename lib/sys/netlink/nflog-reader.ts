/**
 * Receives packets logged by nftables rules with `log prefix TEXT group N` (nflog). Only one socket
 * can bind to a group. Source: linux/netfilter/nfnetlink_log.h.
 */
import { sysError } from '../libc.ts';
import { NetlinkEventSocket } from './netlink-event-socket.ts';
import {
  NetlinkWriter,
  NLM_F_ACK,
  NLM_F_REQUEST,
  NLMSG_ERROR,
  parseNetlinkAttributes,
  parseNetlinkMessages,
  parseStringAttribute,
} from './netlink-message.ts';
import { NFGENMSG_BYTES } from './nftables-attributes.ts';

const MESSAGE_PACKET = 4 << 8;
const MESSAGE_CONFIG = MESSAGE_PACKET | 1;
const CONFIG = { command: 1, mode: 2, timeout: 4 } as const;
const COMMAND_BIND = 1;
const MODE_COPY_PACKET = 2;
/**
 * How long the kernel may delay a logged packet in order to deliver several packets together, in
 * hundredths of a second.
 */
const TIMEOUT_HUNDREDTHS = 10;
const PACKET = { inputDevice: 4, inputPort: 6, payload: 9, prefix: 10, linkHeader: 16 } as const;

export interface LoggedPacket {
  /** The log prefix of the matching rule. */
  readonly prefix: string;
  /** The packet from its network header onwards, truncated to the requested length. */
  readonly payload: Buffer;
  /**
   * The packet's link-layer header, and the index of the interface on which the packet arrived. For
   * a bridged packet, the interface is the bridge port. Absent for locally generated packets.
   */
  readonly ingress?: { readonly interfaceIndex: number; readonly linkHeader: Buffer };
}

export class NflogReader {
  readonly #socket = NetlinkEventSocket.open([]);

  /**
   * Binds to an nflog group in the calling thread's network namespace.
   * @param copyBytes Number of bytes to capture from each packet.
   * @throws {SysError} `EBUSY` if another process is bound to the group.
   */
  constructor(group: number, copyBytes: number) {
    const mode = Buffer.alloc(6);
    mode.writeUInt32BE(copyBytes);
    mode.writeUInt8(MODE_COPY_PACKET, 4);
    const timeout = Buffer.alloc(4);
    timeout.writeUInt32BE(TIMEOUT_HUNDREDTHS);
    try {
      this.#configure(group, CONFIG.command, Uint8Array.of(COMMAND_BIND));
      this.#configure(group, CONFIG.mode, mode);
      this.#configure(group, CONFIG.timeout, timeout);
    } catch (error) {
      this.#socket.close();
      throw error;
    }
  }

  /**
   * Reads one batch of about 15 packets without blocking. Returns null if none is queued, or `lost`
   * if the socket buffer overflowed.
   * @throws {DecodeError} If the datagram is malformed.
   */
  readPackets(): readonly LoggedPacket[] | 'lost' | null {
    const received = this.#socket.receive();
    if (received === 'nothing') return null;
    return received === 'lost' ? received : parseLoggedPackets(Buffer.from(received));
  }

  close(): void {
    this.#socket.close();
  }

  #configure(group: number, type: number, value: Uint8Array): void {
    const request = new NetlinkWriter(MESSAGE_CONFIG, NLM_F_REQUEST | NLM_F_ACK);
    request.u8(0, 0, group >> 8, group & 0xff).attribute(type, value);
    this.#socket.send(request.finish(type));
    // Read until the ACK for this request arrives, and discard any logged packets that arrive
    // before it.
    for (
      let response = this.#socket.receive();
      response !== 'nothing';
      response = this.#socket.receive()
    ) {
      const messages = response === 'lost' ? [] : parseNetlinkMessages(Buffer.from(response));
      const result = messages.find((message) => message.type === NLMSG_ERROR);
      const code = -(result?.body.readInt32LE() ?? 0);
      if (code !== 0) throw sysError('nflog', `log group ${group}`, code);
      if (result !== undefined) return;
    }
  }
}

/** Parses the packets in an nflog datagram. Exported for tests. */
export function parseLoggedPackets(datagram: Buffer): LoggedPacket[] {
  return parseNetlinkMessages(datagram).flatMap(({ type, body }) => {
    if (type !== MESSAGE_PACKET) return [];
    const attributes = parseNetlinkAttributes(body.subarray(NFGENMSG_BYTES));
    const payload = attributes.get(PACKET.payload) ?? Buffer.alloc(0);
    const prefix = parseStringAttribute(attributes.get(PACKET.prefix));
    const device = attributes.get(PACKET.inputPort) ?? attributes.get(PACKET.inputDevice);
    const linkHeader = attributes.get(PACKET.linkHeader);
    if (device?.length !== 4 || linkHeader === undefined) return [{ prefix, payload }];
    return [{ prefix, payload, ingress: { interfaceIndex: device.readUInt32BE(), linkHeader } }];
  });
}
