/** Provides a temporary rtnetlink socket in a given network namespace. */
import { RouteNetlink } from '../../lib/sys/netlink/rtnetlink.js';
import { type NetnsHandle, runInsideNetns } from './run-inside-netns.js';

/**
 * Calls `work` with a netlink socket in the namespace, and then closes the socket. `work` must be
 * synchronous.
 * @throws {SysError} If the socket cannot be opened.
 */
export function withNetlink<T>(netns: NetnsHandle, work: (netlink: RouteNetlink) => T): T {
  const netlink = runInsideNetns(netns, () => new RouteNetlink());
  try {
    return work(netlink);
  } finally {
    netlink.close();
  }
}
