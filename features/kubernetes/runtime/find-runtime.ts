/** Locates the socket of the container runtime that started this container. */

import { existsSync, readFileSync, readlinkSync } from 'node:fs';
import { basename, join } from 'node:path';
import { WeaveError } from '../../../lib/core/errors.js';
import { readLinkOrNull } from '../../../lib/core/io/tolerant-read.js';

const MAX_LINKS = 40;
/**
 * The containerd namespace in which Kubernetes containers run. Containers in other containerd
 * namespaces, such as Docker's, don't use CNI.
 */
const NAMESPACE = 'k8s.io';
const CRIO_SOCKET = '/run/crio/crio.sock';

export interface ContainerRuntimeLocation {
  /** The path of the runtime's root directory, as seen from this container. */
  readonly root: string;
  /** The path of the runtime's socket, as seen from this container. */
  readonly socketPath: string;
}

/**
 * Locates the socket of the node's container runtime. For containerd, the socket path is read from
 * the command line of the `containerd-shim` process that is an ancestor of this process. For CRI-O,
 * the default socket path is checked. Returns null if neither runtime is found.
 * @param procPath The mount point of the host's /proc.
 */
export function findContainerRuntime(procPath: string): ContainerRuntimeLocation | null {
  for (let pid = readlinkSync(join(procPath, 'self')); Number(pid) > 1; pid = parentPid(pid)) {
    const argv = readFileSync(join(procPath, pid, 'cmdline'), 'utf8').split('\0');
    if (!basename(argv[0] ?? '').startsWith('containerd-shim')) continue;
    const after = (option: string): string => argv[argv.indexOf(option) + 1] ?? '';
    if (after('-namespace') !== NAMESPACE) return null;
    const root = join(procPath, pid, 'root');
    return { root, socketPath: resolveInRoot(root, after('-address')) };
  }
  const root = join(procPath, '1/root');
  const socketPath = join(root, CRIO_SOCKET);
  return existsSync(socketPath) ? { root, socketPath } : null;

  function parentPid(pid: string): string {
    const stat = readFileSync(join(procPath, pid, 'stat'), 'utf8');
    return stat.slice(stat.lastIndexOf(')')).split(' ')[2] ?? '';
  }
}

/**
 * Resolves the symlinks in `path`, treating the directory `root` as the file system root. This is
 * needed for paths on the host. Normal resolution would follow an absolute symlink, such as
 * /var/run, into this container's file system.
 */
export function resolveInRoot(root: string, path: string): string {
  let at = '/';
  let rest = path.split('/');
  for (let links = 0; rest.length > 0; ) {
    const [name = '', ...next] = rest;
    const target = name === '..' ? null : readLinkOrNull(join(root, at, name));
    if (target === null) [at, rest] = [join(at, name), next];
    else if (++links > MAX_LINKS)
      throw new WeaveError('too-many-links', `too many levels of symbolic links in ${path}`);
    else [at, rest] = [target.startsWith('/') ? '/' : at, [...target.split('/'), ...next]];
  }
  return join(root, at);
}
