/**
 * Checks that the router has the privileges and devices it needs, before it changes anything on the
 * host.
 */
import { closeSync, openSync, readFileSync } from 'node:fs';

/** The bit number of CAP_NET_ADMIN in a Linux capability set. Source: capabilities(7). */
const CAP_NET_ADMIN = 12n;
const CONTAINER_ADVICE = "start it with '--cap-add NET_ADMIN --device /dev/net/tun'";

function hasNetAdmin(): boolean {
  const [, set] = /^CapEff:\s*(\w+)/m.exec(readFileSync('/proc/self/status', 'utf8')) ?? [];
  // If /proc/self/status lists no capabilities, assume that the process has CAP_NET_ADMIN. A wrong
  // assumption only means that the first netlink request fails instead.
  return set === undefined || ((BigInt(`0x${set}`) >> CAP_NET_ADMIN) & 1n) === 1n;
}

/**
 * Checks that this process has CAP_NET_ADMIN and can open /dev/net/tun, both of which the router
 * needs. Returns null if so, or otherwise a message that explains the problem and how to fix it.
 */
export function findUnmetRouterRequirement(): string | null {
  if (!hasNetAdmin()) {
    const fix =
      process.getuid?.() === 0 ? `in a container, ${CONTAINER_ADVICE}` : 'run weaver as root';
    return `the router cannot create its bridge without CAP_NET_ADMIN; ${fix}`;
  }
  try {
    closeSync(openSync('/dev/net/tun', 'r+'));
    return null;
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    const state = code === 'ENOENT' ? 'is missing' : `cannot be opened (${code})`;
    return `/dev/net/tun ${state}, and the router needs it; run 'modprobe tun', or in a container, ${CONTAINER_ADVICE}`;
  }
}
