/**
 * Non-blocking netlink sockets for receiving events: logged packets (nflog), nftables changes, and
 * address and route changes (route-events.ts). `waitReadable` waits for several sockets on
 * the thread pool.
 * Source: netlink(7), linux/netfilter/nfnetlink.h.
 */
import {
  checkSyscall,
  declareAsyncCFunction,
  Errno,
  errno,
  libc,
  type Pointer,
  sysError,
} from '../libc.ts';
import { NativeMemory } from '../native-memory.ts';
import { POLL_ENTRY_BYTES, POLLIN } from '../poll.ts';
import {
  createSocket,
  SOCK_NONBLOCK,
  SOCK_RAW,
  setIntSocketOption,
  setSocketBufferSizes,
} from '../socket-options.ts';
import { closeInBackground } from './background-close.ts';

export const AF_NETLINK = 16;
export const NETLINK_NETFILTER = 12;
export const SOL_NETLINK = 270;
const NETLINK_ADD_MEMBERSHIP = 1;
const SOCKADDR_NL_BYTES = 12;
/**
 * Size of the read buffer. It exceeds any datagram on these sockets, because a logged packet is at
 * most 64 KiB.
 */
const RECEIVE_BYTES = 256 * 1024;
/**
 * Size of the socket receive buffer. It is large enough for the burst of events that the kernel
 * sends when an nftables table with thousands of rules is replaced.
 */
const RECEIVE_BUFFER_BYTES = 8 * 1024 * 1024;
/** Size of the socket send buffer, which limits the size of an nftables transaction. */
const SEND_BUFFER_BYTES = 8 * 1024 * 1024;

const poll = declareAsyncCFunction<[fds: Pointer, count: number, timeoutMs: number]>(
  'int poll(void*, ulong, int)',
);

/**
 * The result of `receive`: a datagram, `nothing` if none is queued, or `lost` if the socket buffer
 * overflowed.
 */
export type NetlinkReceiveResult = Uint8Array | 'nothing' | 'lost';

export class NetlinkEventSocket {
  readonly fd: number;
  readonly #buffer: NativeMemory;

  private constructor(fd: number, receiveBytes: number) {
    this.fd = fd;
    this.#buffer = new NativeMemory(receiveBytes);
  }

  /**
   * Opens a socket in the calling thread's network namespace.
   * @param groups The multicast groups to join, such as 7 for nftables events.
   * @param receiveBytes The maximum datagram size.
   * @throws {SysError} `EPERM` if a group requires CAP_NET_ADMIN.
   */
  static open(
    groups: readonly number[],
    protocol = NETLINK_NETFILTER,
    receiveBytes = RECEIVE_BYTES,
  ): NetlinkEventSocket {
    const type = SOCK_RAW | SOCK_NONBLOCK;
    const fd = createSocket(AF_NETLINK, type, protocol, 'netlink');
    try {
      const address = new NativeMemory(SOCKADDR_NL_BYTES);
      address.setShort(0, AF_NETLINK);
      checkSyscall(libc.bind(fd, address.bytes, SOCKADDR_NL_BYTES), 'bind', 'netfilter');
      for (const group of groups)
        setIntSocketOption(fd, SOL_NETLINK, NETLINK_ADD_MEMBERSHIP, group);
      setSocketBufferSizes(fd, RECEIVE_BUFFER_BYTES, SEND_BUFFER_BYTES);
      return new NetlinkEventSocket(fd, receiveBytes);
    } catch (error) {
      libc.close(fd);
      throw error;
    }
  }

  /** The socket's netlink port ID. The kernel includes it in events caused by this socket. */
  get portId(): number {
    const memory = new NativeMemory(SOCKADDR_NL_BYTES + 4);
    memory.setInt(SOCKADDR_NL_BYTES, SOCKADDR_NL_BYTES);
    const length = memory.bytes.subarray(SOCKADDR_NL_BYTES);
    checkSyscall(libc.getsockname(this.fd, memory.bytes, length), 'getsockname', 'netfilter');
    return memory.view.getUint32(4, true);
  }

  /** Sends one datagram of complete netlink messages to the kernel. */
  send(bytes: Uint8Array): void {
    const kernel = new NativeMemory(SOCKADDR_NL_BYTES);
    kernel.setShort(0, AF_NETLINK);
    const sent = libc.sendto(this.fd, bytes, bytes.length, 0, kernel.bytes, SOCKADDR_NL_BYTES);
    checkSyscall(sent, 'sendto', 'netfilter');
  }

  /** Reads one datagram without blocking. The returned bytes are valid only until the next call. */
  receive(): NetlinkReceiveResult {
    const bytes = libc.read(this.fd, this.#buffer.bytes, this.#buffer.bytes.length);
    if (bytes >= 0) return this.#buffer.bytes.subarray(0, bytes);
    const reason = errno();
    if (reason === Errno.EAGAIN || reason === Errno.EINTR) return 'nothing';
    if (reason === Errno.ENOBUFS) return 'lost';
    throw sysError('read', 'netfilter', reason);
  }

  close(): void {
    closeInBackground(this.fd);
  }

  [Symbol.dispose](): void {
    this.close();
  }
}

/**
 * Resolves when one of the sockets is readable or the timeout expires. The wait runs on the thread
 * pool, so the sockets must stay open until it resolves.
 */
export async function waitReadable(
  sockets: readonly NetlinkEventSocket[],
  timeoutMs: number,
): Promise<void> {
  const entries = new NativeMemory(Math.max(1, sockets.length) * POLL_ENTRY_BYTES);
  for (const [slot, { fd }] of sockets.entries()) {
    entries.setInt(slot * POLL_ENTRY_BYTES, fd);
    entries.setShort(slot * POLL_ENTRY_BYTES + 4, POLLIN);
  }
  await poll(entries.bytes, sockets.length, timeoutMs);
}
