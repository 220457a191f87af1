/**
 * Checks whether a container engine is running, without triggering socket activation. systemd keeps
 * Docker's socket open while the engine is stopped, so connecting would restart an engine that the
 * administrator stopped on purpose. This precaution does not apply to Podman, which is designed to
 * be started by socket activation.
 * Source: systemd.socket(5), docker.socket.
 */
import { execFile } from 'node:child_process';
import { existsSync, readdirSync, realpathSync } from 'node:fs';
import { basename, join } from 'node:path';
import { readTextOrNull } from '../../lib/core/io/tolerant-read.ts';

const DOCKER_UNIT = 'docker.service';
const DOCKER_PROCESS = /^dockerd/;
const SYSTEMCTL_TIMEOUT_MS = 2_000;

/** The PID of dockerd when it was last found. */
let lastPid = '';
/**
 * The kernel's most recently allocated PID, as of the last scan of /proc that did not find dockerd.
 * If the kernel has allocated no PID since, dockerd cannot have started and the scan can be
 * skipped.
 */
let newestWithout = '';

/**
 * Checks whether a container engine is running, without triggering socket activation.
 * @param root The root of the host's file system. Only tests override it.
 */
export function isContainerEngineAvailable(socketPath: string, root = ''): boolean {
  const path = join(root, socketPath);
  return existsSync(path) && (!isActivated(path, root) || hasDockerProcess(root));
}

/**
 * Returns whether it is safe to connect to the container engine. In addition to the checks of
 * `isContainerEngineAvailable`, this verifies that Docker is not shutting down. A connection during
 * shutdown would make systemd restart Docker.
 */
export async function isContainerEngineReady(socketPath: string): Promise<boolean> {
  if (!isContainerEngineAvailable(socketPath)) return false;
  return !isActivated(socketPath, '') || (await unitState()) !== 'deactivating';
}

function isActivated(path: string, root: string): boolean {
  try {
    // Resolve symlinks, because the podman-docker package links docker.sock to Podman's socket.
    return basename(realpathSync(path)) === 'docker.sock' && commandOf('1', root) === 'systemd';
  } catch {
    return false;
  }
}

function hasDockerProcess(root: string): boolean {
  const isDocker = (pid: string): boolean => DOCKER_PROCESS.test(commandOf(pid, root));
  if (lastPid !== '' && isDocker(lastPid)) return true;
  const newest = newestPid(root);
  if (newest !== '' && newest === newestWithout) return false;
  lastPid =
    readdirSync(join(root, '/proc')).find((pid) => /^\d+$/.test(pid) && isDocker(pid)) ?? '';
  newestWithout = lastPid === '' ? newest : '';
  return lastPid !== '';
}

/**
 * Returns the PID that the kernel allocated most recently, from /proc/loadavg. Returns an empty
 * string if the file cannot be read. Source: proc(5).
 */
function newestPid(root: string): string {
  return readTextOrNull(join(root, '/proc/loadavg'))?.trim().split(' ').at(-1) ?? '';
}

/** Returns a process's command name, or an empty string if there is no such process. */
function commandOf(pid: string, root: string): string {
  return readTextOrNull(join(root, '/proc', pid, 'comm'))?.trim() ?? '';
}

/** Returns the `ActiveState` of Docker's systemd unit, or an empty string if it is unavailable. */
function unitState(): Promise<string> {
  const args = ['show', '--property=ActiveState', '--value', DOCKER_UNIT];
  return new Promise((resolve) => {
    execFile('systemctl', args, { timeout: SYSTEMCTL_TIMEOUT_MS }, (_error, stdout) =>
      resolve(stdout.trim()),
    );
  });
}
