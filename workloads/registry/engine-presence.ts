/**
 * Whether an engine can be called without being started by that: systemd keeps Docker's socket open
 * while the engine is stopped, and starts it for the first connection. An administrator who has
 * stopped Docker wants it to stay so. Podman's service is meant to be started like this.
 * Source: systemd.socket(5), docker.socket.
 */
import { execFile } from 'node:child_process';
import { existsSync, readdirSync, readFileSync, realpathSync } from 'node:fs';
import { basename, join } from 'node:path';

const UNIT = 'docker.service';
const PROCESS = /^dockerd/;
const SYSTEMCTL_TIMEOUT_MS = 2_000;

/** Process id of the engine when it was last looked for. */
let lastPid = '';
/** Of the newest process when there was no engine. Looking at all of them takes milliseconds. */
let newestWithout = '';

/** @param root where the file system of the host is, for tests. */
export function isEngineAwake(socketPath: string, root = ''): boolean {
  const path = join(root, socketPath);
  return existsSync(path) && (!isActivated(path, root) || hasDockerProcess(root));
}

/** The same, and the engine is not about to stop: what it leaves waiting would start it anew. */
export async function isEngineUp(socketPath: string): Promise<boolean> {
  if (!isEngineAwake(socketPath)) return false;
  return !isActivated(socketPath, '') || (await unitState()) !== 'deactivating';
}

function isActivated(path: string, root: string): boolean {
  try {
    // With the package podman-docker, the socket of that name is a link to Podman's.
    return basename(realpathSync(path)) === 'docker.sock' && commandOf('1', root) === 'systemd';
  } catch {
    return false;
  }
}

function hasDockerProcess(root: string): boolean {
  const isDocker = (pid: string): boolean => PROCESS.test(commandOf(pid, root));
  if (lastPid !== '' && isDocker(lastPid)) return true;
  const newest = newestPid(root);
  if (newest !== '' && newest === newestWithout) return false;
  lastPid =
    readdirSync(join(root, '/proc')).find((pid) => /^\d+$/.test(pid) && isDocker(pid)) ?? '';
  newestWithout = lastPid === '' ? newest : '';
  return lastPid !== '';
}

/** Threads count, too, so an engine that has just started is not missed. Source: proc(5). */
function newestPid(root: string): string {
  try {
    return readFileSync(join(root, '/proc/loadavg'), 'utf8').trim().split(' ').at(-1) ?? '';
  } catch {
    return '';
  }
}

/** Empty if there is no such process. */
function commandOf(pid: string, root: string): string {
  try {
    return readFileSync(join(root, '/proc', pid, 'comm'), 'utf8').trim();
  } catch {
    return '';
  }
}

/** Empty if systemd does not tell. */
function unitState(): Promise<string> {
  const words = ['show', '--property=ActiveState', '--value', UNIT];
  return new Promise((resolve) => {
    execFile('systemctl', words, { timeout: SYSTEMCTL_TIMEOUT_MS }, (_error, stdout) =>
      resolve(stdout.trim()),
    );
  });
}
