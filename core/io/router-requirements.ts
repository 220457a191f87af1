/**
 * Checks that the router has the privileges and devices it needs, before it changes anything on the
 * host.
 */
import { closeSync, openSync, readFileSync } from 'node:fs';

/** The bit number of CAP_NET_ADMIN in a Linux capability set. Source: capabilities(7). */
const CAP_NET_ADMIN = 12n;
const CONTAINER_OPTIONS = '--cap-add NET_ADMIN --device /dev/net/tun';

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
    return process.getuid?.() === 0
      ? `the router cannot create its bridge without CAP_NET_ADMIN; if it runs in a container, start the container with '${CONTAINER_OPTIONS}'`
      : 'the router cannot create its bridge without CAP_NET_ADMIN; run weaver as root';
  }
  try {
    closeSync(openSync('/dev/net/tun', 'r+'));
    return null;
  } catch (error) {
    const { code } = error as NodeJS.ErrnoException;
    const fix = `run 'modprobe tun', or if the router runs in a container, start the container with '${CONTAINER_OPTIONS}'`;
    return code === 'ENOENT'
      ? `/dev/net/tun is missing, and the router requires it; ${fix}`
      : `failed to open /dev/net/tun, which the router requires: ${code}; ${fix}`;
  }
}
