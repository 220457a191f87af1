/**
 * Switches the calling thread between network namespaces. A socket or TAP device stays in the
 * namespace in which it was opened, so the thread needs to enter a namespace only briefly. Source:
 * setns(2), namespaces(7), ip-netns(8).
 */
import { WeaveError } from '../core/errors.js';
import { checkSyscall, libc, sysError } from './libc.js';
import { NativeMemory } from './native-memory.js';
import { SOCK_CLOEXEC, SOCK_RAW } from './socket-options.js';

const CLONE_NEWNET = 0x40000000;
const O_RDONLY_CLOEXEC = 0x80000;
/** Path of the calling thread's network namespace. setns affects only the calling thread. */
const OWN_NETNS = '/proc/thread-self/ns/net';

/**
 * Runs `work` inside a network namespace. `work` must be synchronous, because other code would
 * otherwise run in the wrong namespace. If the thread cannot switch back, the process aborts rather
 * than send host traffic into a workload's network.
 * @throws {SysError} If the namespace cannot be entered.
 */
export function withNetns<T>(path: string, work: () => T): T {
  return runInNamespace(() => {
    const target = openNamespace(path);
    try {
      checkSyscall(libc.setns(target, CLONE_NEWNET), 'setns', path);
    } finally {
      libc.close(target);
    }
  }, work);
}

/**
 * Runs `work` like `withNetns`, but in a new anonymous namespace. The namespace is destroyed when
 * its last socket or device is closed.
 * @throws {SysError} If the namespace cannot be created.
 */
export function withNewNetns<T>(work: () => T): T {
  return runInNamespace(
    () => checkSyscall(libc.unshare(CLONE_NEWNET), 'unshare', 'network namespace'),
    work,
  );
}

function runInNamespace<T>(enter: () => void, work: () => T): T {
  const originalNetns = openNamespace(OWN_NETNS);
  try {
    enter();
    try {
      const result = work();
      if (result instanceof Promise) {
        throw new WeaveError(
          'netns-async',
          'the callback passed to withNetns or withNewNetns must be synchronous, but it returned a promise',
        );
      }
      return result;
    } finally {
      if (libc.setns(originalNetns, CLONE_NEWNET) < 0) process.abort();
    }
  } finally {
    libc.close(originalNetns);
  }
}

/**
 * Moves the calling thread into a network namespace permanently. Only worker threads may call this;
 * the main thread must use `withNetns`.
 */
export function enterNetns(path: string): void {
  const target = openNamespace(path);
  try {
    checkSyscall(libc.setns(target, CLONE_NEWNET), 'setns', path);
  } finally {
    libc.close(target);
  }
}

function openNamespace(path: string): number {
  const fd = libc.open(path, O_RDONLY_CLOEXEC);
  if (fd < 0) throw sysError('open', path);
  return fd;
}

// Looks up network namespace IDs (nsids). The kernel uses them to report which namespace holds the
// other end of a veth pair.
// Source: rtnetlink(7), `RTM_GETNSID` in linux/rtnetlink.h, linux/net_namespace.h.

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
