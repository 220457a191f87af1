/**
 * Raises the router's CPU weight to that of a pod that requests a whole CPU. The manifest requests
 * very little CPU so that the pod fits on every node. However, the request also determines the
 * pod's CPU share on a busy node. The router, which carries all of the node's pod traffic, would
 * then get only a twentieth of a CPU.
 */
import { execFile } from 'node:child_process';
import { readFile, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { errorText } from '../../../lib/core/errors.js';
import type { Logger } from '../../../lib/core/log.js';
import { listCpuWeightFiles } from './cpu-weight-files.js';

const SHARES = 1024;
const TIMEOUT_MS = 10_000;

/**
 * Raises this pod's CPU weight. A failure is only logged. `procPath` is the mount point of the
 * host's /proc.
 */
export async function raisePodCpuWeight(procPath: string, log: Logger): Promise<void> {
  try {
    // Read /proc/self/cgroup from within the host's cgroup namespace, to get this container's full
    // cgroup path. In the container's own namespace, the path would just be "/".
    const argv = [`--cgroup=${procPath}/1/ns/cgroup`, 'cat', '/proc/self/cgroup'];
    const { stdout } = await promisify(execFile)('nsenter', argv, { timeout: TIMEOUT_MS });
    for (const { path, value } of listCpuWeightFiles(stdout, SHARES)) {
      const file = join(procPath, '1/root', path);
      if (Number(await readFile(file, 'utf8')) < value) await writeFile(file, `${value}`);
    }
  } catch (error) {
    log.info("failed to raise this pod's CPU weight", { error: errorText(error) });
  }
}
