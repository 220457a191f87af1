/**
 * Checks that the router has the privileges and devices it needs, before it changes anything on the
 * host.
 */
import { closeSync, openSync, readFileSync } from 'node:fs';
import { RequestError } from '../errors.ts';

/** The bit number of CAP_NET_ADMIN in a Linux capability set. Source: capabilities(7). */
const CAP_NET_ADMIN = 12n;
const CAP_SYS_ADMIN = 21n;
/** Attaching workloads needs SYS_ADMIN and mount(2), which Docker's AppArmor profile denies. */
const CONTAINER_OPTIONS =
  '--cap-add NET_ADMIN --cap-add SYS_ADMIN --security-opt apparmor=unconfined --device /dev/net/tun';

function hasCapability(bit: bigint): boolean {
  const [, set] = /^CapEff:\s*(\w+)/m.exec(readFileSync('/proc/self/status', 'utf8')) ?? [];
  // If /proc/self/status lists no capabilities, assume that the process has this one. A wrong
  // assumption only means that the first netlink request fails instead.
  return set === undefined || ((BigInt(`0x${set}`) >> bit) & 1n) === 1n;
}

/**
 * Returns whether this process runs as in deploy/unprivileged-relay.conf. Such a router carries
 * traffic, but can neither enter nor create network namespaces.
 */
export const isUnprivilegedRelay = (): boolean =>
  process.getuid?.() !== 0 && hasCapability(CAP_NET_ADMIN) && !hasCapability(CAP_SYS_ADMIN);

/** @throws {RequestError} `unprivileged-relay` if this router cannot attach workloads. */
export function assertCanEnterNamespaces(): void {
  if (!isUnprivilegedRelay()) return;
  throw new RequestError(
    'unprivileged-relay',
    'this router is an unprivileged relay, so it cannot enter network namespaces; to attach workloads, remove unprivileged-relay.conf from weave.service and restart it',
  );
}

/**
 * Checks that this process has CAP_NET_ADMIN and can open /dev/net/tun, both of which the router
 * needs. Returns null if so, or otherwise a message that explains the problem and how to fix it.
 */
export function findUnmetRouterRequirement(): string | null {
  if (!hasCapability(CAP_NET_ADMIN)) {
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
