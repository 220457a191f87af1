/**
 * Looks up network namespace IDs (nsids). The kernel uses them to report which namespace holds the
 * other end of a veth pair.
 * Source: rtnetlink(7), `RTM_GETNSID` in linux/rtnetlink.h, linux/net_namespace.h.
 */
import { checkSyscall, libc, sysError } from '../libc.js';
import { NativeMemory } from '../native-memory.js';
import { SOCK_CLOEXEC, SOCK_RAW } from '../socket-options.js';

const AF_NETLINK = 16;
const NETLINK_ROUTE = 0;
const NLMSG_ERROR = 2;
const NLM_F_REQUEST = 1;
const RTM_GETNSID = 90;
const NETNSA_NSID = 1;
const NETNSA_FD = 3;
/**
 * Offset of the attributes, after `struct nlmsghdr` (16 bytes) and `struct rtgenmsg` (padded to 4
 * bytes).
 */
const ATTRIBUTES_AT = 20;
const REQUEST_BYTES = ATTRIBUTES_AT + 8;
const REPLY_BYTES = 256;

/**
 * Returns the nsid of the namespace `fd` as seen from the calling thread's namespace, or null if
 * none is assigned. Use `withNetns` to query from another namespace.
 * @throws {SysError} `EINVAL` if `fd` is not a network namespace.
 */
export function getNetnsId(fd: number): number | null {
  const socket = checkSyscall(
    libc.socket(AF_NETLINK, SOCK_RAW | SOCK_CLOEXEC, NETLINK_ROUTE),
    'socket',
    'AF_NETLINK',
  );
  try {
    const memory = new NativeMemory(REPLY_BYTES);
    memory.setInt(0, REQUEST_BYTES);
    memory.setShort(4, RTM_GETNSID);
    memory.setShort(6, NLM_F_REQUEST);
    memory.setShort(ATTRIBUTES_AT, 8);
    memory.setShort(ATTRIBUTES_AT + 2, NETNSA_FD);
    memory.setInt(ATTRIBUTES_AT + 4, fd);
    // The kernel queues the response during the write, so the read never blocks.
    checkSyscall(libc.write(socket, memory.bytes, REQUEST_BYTES), 'write', 'RTM_GETNSID');
    memory.bytes.fill(0);
    const bytes = checkSyscall(libc.read(socket, memory.bytes, REPLY_BYTES), 'read', 'RTM_GETNSID');
    return parseReply(memory, bytes);
  } finally {
    libc.close(socket);
  }
}

function parseReply(memory: NativeMemory, bytes: number): number | null {
  if (memory.getShort(4) === NLMSG_ERROR) {
    throw sysError('RTM_GETNSID', '', -memory.getInt(16));
  }
  let at = ATTRIBUTES_AT;
  while (at + 8 <= bytes) {
    const length = memory.getShort(at);
    if (memory.getShort(at + 2) === NETNSA_NSID) {
      const id = memory.getInt(at + 4);
      return id < 0 ? null : id;
    }
    // Attributes are padded to 4 bytes. Always advance by at least 4, so that an invalid length
    // cannot cause an infinite loop.
    at += Math.max(4, (length + 3) & ~3);
  }
  return null;
}
