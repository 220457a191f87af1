/**
 * Finds the network namespace for a target such as `c1`, `/run/netns/c1`, `4711` or a container id.
 * Order: path, named namespace, process id, container. A name of digits only is therefore first
 * looked up among the named namespaces, as `ip` does.
 * Source: docs/reference/cli.md 9.
 */
import type { ContainerEngines } from '../../core/containers.js';
import { isShortage, RequestError } from '../../core/errors.js';
import type { NetnsHandle, NetnsTool } from '../../host/linux/host-modules.js';

const MAX_TARGET_LENGTH = 4096;
/** Digits of the largest process id (PID_MAX_LIMIT is 2^22). */
const MAX_PID_DIGITS = 7;

export interface TargetDeps {
  readonly netns: NetnsTool;
  readonly engines: ContainerEngines;
}

/** The namespace of a target. */
interface Found {
  readonly path: string;
  /** Full container id, or null. */
  readonly container: string | null;
}

/**
 * @returns the open namespace; the caller closes it.
 * @throws {RequestError} `target-invalid`, `target-not-found`, `container-*`; `host-netns` for the
 * host's own namespace.
 */
export async function openTarget(target: string, deps: TargetDeps): Promise<NetnsHandle> {
  return openFound(target, await find(target, deps), deps);
}

/**
 * Opens a target and identifies it. Workloads with a container id or a name in /run/netns have the
 * same identifier however the target is written.
 * @throws {RequestError} like `openTarget`
 */
export async function identifyTarget(
  target: string,
  deps: TargetDeps,
): Promise<{ readonly netns: NetnsHandle; readonly ident: string }> {
  const found = await find(target, deps);
  const netns = openFound(target, found, deps);
  const { path, container } = found;
  const ident = container ?? identOfNetns({ path, inode: netns.inode }, deps.netns) ?? target;
  return { netns, ident };
}

/** @returns the id of the container, or the name, of a namespace that has one; else null. */
function identOfNetns(
  { path, inode }: { readonly path: string; readonly inode: number },
  netns: NetnsTool,
): string | null {
  const pid = /\/(\d+)\/ns\/net$/.exec(path)?.[1];
  const container = pid === undefined ? null : netns.containerOf(Number(pid));
  return container ?? netns.nameOf(inode);
}

/**
 * @returns whether a name in /run/netns, a path or a process id belongs to an existing namespace.
 */
export function targetExists(target: string, netns: NetnsTool): boolean {
  if (!target.startsWith('/')) {
    const isPid = /^\d+$/.test(target) && target.length <= MAX_PID_DIGITS;
    return (
      netns.findNamed(target) !== null || (isPid && netns.findProcess(Number(target)) !== null)
    );
  }
  try {
    netns.open(target).close();
    return true;
  } catch (error) {
    // Nobody can tell, and who is taken for dead loses its addresses.
    return isShortage(error);
  }
}

function openFound(target: string, found: Found, deps: TargetDeps): NetnsHandle {
  const handle = deps.netns.open(found.path);
  if (handle.inode === deps.netns.host.inode) {
    handle.close();
    throw new RequestError(
      'host-netns',
      `"${target}" uses the network of the host (as with --net=host) and cannot be attached; to ` +
        'give the host an address, use "weave expose"',
    );
  }
  return handle;
}

async function find(target: string, { netns, engines }: TargetDeps): Promise<Found> {
  const plain = (path: string): Found => ({ path, container: null });
  if (target === '' || target.length > MAX_TARGET_LENGTH || target.includes('\0')) {
    throw new RequestError(
      'target-invalid',
      'expected the name or path of a network namespace, a process id or a container id',
    );
  }
  if (target.startsWith('/')) return plain(target);
  if (target.includes('/')) {
    throw new RequestError(
      'target-invalid',
      `"${target}": a path must start with "/"; a pod asks for an interface by its annotation ` +
        'weave.works/network, or has one by the network of its cluster',
    );
  }
  const named = netns.findNamed(target);
  if (named !== null) return plain(named);
  if (/^\d+$/.test(target) && target.length <= MAX_PID_DIGITS) {
    const ofProcess = netns.findProcess(Number(target));
    if (ofProcess !== null) return plain(ofProcess);
  }
  const running = await engines.find(target);
  if (running === null) {
    throw new RequestError(
      'target-not-found',
      `"${target}" is neither the name of a network namespace, nor the id of a running process, ` +
        `nor a container (${engines.description})`,
    );
  }
  const path = netns.findProcess(running.pid);
  if (path === null) {
    throw new RequestError('container-not-running', `Container ${target} died`);
  }
  return { path, container: running.id };
}
