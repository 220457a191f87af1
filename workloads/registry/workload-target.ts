/**
 * Resolves the target of a command such as `weave attach` to a network namespace. The target is
 * tried as a path, as a namespace name, as a PID and as a container, in that order. A namespace
 * whose name is a number therefore takes precedence over a PID.
 * Source: docs/weave-net-2/cli.md 9.
 */

import type { NetnsHandle, NetnsManager } from '../../host/linux/host-deps.js';
import type { ContainerEngines } from '../../lib/core/container-types.js';
import { isResourceExhaustion, RequestError } from '../../lib/core/errors.js';
import { assertCanEnterNamespaces } from '../../lib/core/io/router-requirements.js';

export const EXPECTED_TARGET = 'expected the name or path of a network namespace, a process id or a container id';
const MAX_TARGET_LENGTH = 4096;
/** The number of digits in the largest PID (PID_MAX_LIMIT is 2^22). */
const MAX_PID_DIGITS = 7;

export interface WorkloadTargetDeps {
  readonly netns: NetnsManager;
  readonly engines: ContainerEngines;
}

/** The namespace that a target resolves to. */
interface ResolvedTarget {
  readonly path: string;
  /** The full container ID, or null if the target is not a container. */
  readonly container: string | null;
}

/**
 * Opens a target's namespace. The caller must close the handle.
 * @throws {RequestError} `target-invalid`, `target-not-found` or `container-*`, or `host-netns` if
 *   it is the host's own namespace.
 */
export async function openTargetNetns(
  target: string,
  deps: WorkloadTargetDeps,
): Promise<NetnsHandle> {
  return openFound(target, await find(target, deps), deps);
}

/**
 * Opens a target's network namespace and returns it with the workload's ID. A container or named
 * namespace always gets the same ID, whether the target is a name, a path or a PID.
 * @throws {RequestError} See `openTargetNetns`.
 */
export async function identifyTargetWorkload(
  target: string,
  deps: WorkloadTargetDeps,
): Promise<{ readonly netns: NetnsHandle; readonly ident: string }> {
  const found = await find(target, deps);
  const netns = openFound(target, found, deps);
  const pid = /\/(\d+)\/ns\/net$/.exec(found.path)?.[1];
  const container = found.container ?? (pid === undefined ? null : deps.netns.containerOf(Number(pid)));
  const ident = container ?? deps.netns.nameOf(netns.inode) ?? target;
  return { netns, ident };
}


/** Returns whether a name in /run/netns, a path or a PID refers to an existing namespace. */
export function targetNetnsExists(target: string, netns: NetnsManager): boolean {
  if (!target.startsWith('/')) return findByNameOrPid(target, netns) !== null;
  try {
    netns.open(target).close();
    return true;
  } catch (error) {
    // If the open failed because resources are exhausted, assume that the namespace exists.
    // Otherwise a running workload could lose its addresses.
    return isResourceExhaustion(error);
  }
}

function findByNameOrPid(target: string, netns: NetnsManager): string | null {
  const isPid = /^\d+$/.test(target) && target.length <= MAX_PID_DIGITS;
  return netns.findNamed(target) ?? (isPid ? netns.findProcess(Number(target)) : null);
}

function openFound(target: string, found: ResolvedTarget, deps: WorkloadTargetDeps): NetnsHandle {
  const handle = deps.netns.open(found.path);
  if (handle.inode === deps.netns.host.inode) {
    handle.close();
    throw new RequestError(
      'host-netns',
      `"${target}" uses the host's network namespace (as with --net=host) and cannot be attached; to give the host an address, use "weave expose --closed"`,
    );
  }
  return handle;
}

async function find(
  target: string,
  { netns, engines }: WorkloadTargetDeps,
): Promise<ResolvedTarget> {
  assertCanEnterNamespaces();
  const plain = (path: string): ResolvedTarget => ({ path, container: null });
  if (target === '' || target.length > MAX_TARGET_LENGTH || target.includes('\0')) {
    throw new RequestError(
      'target-invalid',
      EXPECTED_TARGET,
    );
  }
  if (target.startsWith('/')) return plain(target);
  if (target.includes('/')) {
    throw new RequestError(
      'target-invalid',
      `"${target}": a path must start with "/"; to attach a pod, use the weave.works/network annotation or the cluster network`,
    );
  }
  const named = findByNameOrPid(target, netns);
  if (named !== null) return plain(named);
  const running = await engines.findRunning(target);
  if (running === null) {
    throw new RequestError(
      'target-not-found',
      `"${target}" does not match a network namespace, a running process or a container (${engines.description})`,
    );
  }
  const path = netns.findProcess(running.pid);
  if (path === null) {
    throw new RequestError('container-not-running', `Container ${target} died`);
  }
  return { path, container: running.id };
}
