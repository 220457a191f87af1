/** Asks the kernel about the interfaces of a network namespace, or changes them. */
import { RouteNetlink } from '../../sys/netlink/rtnetlink.js';
import type { NetnsHandle } from './host-modules.js';
import { insideNetns } from './inside-netns.js';

/** @param work must be synchronous. @throws {SysError} and what `work` throws. */
export function withNetlink<T>(netns: NetnsHandle, work: (netlink: RouteNetlink) => T): T {
  const netlink = insideNetns(netns, () => new RouteNetlink());
  try {
    return work(netlink);
  } finally {
    netlink.close();
  }
}
