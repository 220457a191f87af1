/** Where the container runtime of this node listens, seen from a container that it has started. */
import { existsSync, readFileSync, readlinkSync } from 'node:fs';
import { basename, join } from 'node:path';
import { WeaveError } from '../../core/errors.js';

const MAX_LINKS = 40;
/** Of the container runtime interface. That of Docker knows nothing of CNI. */
const NAMESPACE = 'k8s.io';
const CRIO_SOCKET = '/run/crio/crio.sock';

export interface Runtime {
  /** Its files, as mounted here. */
  readonly root: string;
  /** Of its socket, for this process. */
  readonly socketPath: string;
}

/**
 * containerd starts a shim for each pod, which is an ancestor of this process.
 * @param procPath the host's /proc as mounted here.
 * @returns null: another runtime has started it.
 */
export function findRuntime(procPath: string): Runtime | null {
  for (let pid = readlinkSync(join(procPath, 'self')); Number(pid) > 1; pid = parentOf(pid)) {
    const words = readFileSync(join(procPath, pid, 'cmdline'), 'utf8').split('\0');
    if (!basename(words[0] ?? '').startsWith('containerd-shim')) continue;
    const after = (option: string): string => words[words.indexOf(option) + 1] ?? '';
    if (after('-namespace') !== NAMESPACE) return null;
    const root = join(procPath, pid, 'root');
    return { root, socketPath: within(root, after('-address')) };
  }
  const root = join(procPath, '1/root');
  const socketPath = join(root, CRIO_SOCKET);
  return existsSync(socketPath) ? { root, socketPath } : null;

  function parentOf(pid: string): string {
    const stat = readFileSync(join(procPath, pid, 'stat'), 'utf8');
    return stat.slice(stat.lastIndexOf(')')).split(' ')[2] ?? '';
  }
}

/** @returns the path from here. Links of the host, as /var/run, would lead to our own files. */
export function within(root: string, path: string): string {
  let [at, rest] = ['/', path.split('/')];
  for (let links = 0; rest.length > 0; ) {
    const [name = '', ...next] = rest;
    const target = name === '..' ? null : linkOf(join(root, at, name));
    if (target === null) [at, rest] = [join(at, name), next];
    else if (++links > MAX_LINKS) throw new WeaveError('too-many-links', `links of ${path}`);
    else [at, rest] = [target.startsWith('/') ? '/' : at, [...target.split('/'), ...next]];
  }
  return join(root, at);
}

function linkOf(path: string): string | null {
  try {
    return readlinkSync(path);
  } catch {
    return null;
  }
}
