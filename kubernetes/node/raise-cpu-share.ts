/**
 * Gives the router as much of busy processors as a pod that has asked for one. It asks for little,
 * since that is what it needs as a rule, and every node must have room for it. But a request is
 * also what a container gets when pods keep all processors busy: then the whole network of the node
 * would depend on a twentieth of one.
 */
import { execFile } from 'node:child_process';
import { readFile, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { errorText } from '../../core/errors.js';
import type { Logger } from '../../core/log.js';
import { shareFiles } from './cpu-share.js';

const SHARES = 1024;
const TIMEOUT_MS = 10_000;

/** Nothing depends on it. @param procPath the host's /proc as mounted here. */
export async function raiseCpuShare(procPath: string, log: Logger): Promise<void> {
  try {
    // Seen from inside, the container's group is the root of all.
    const argv = [`--cgroup=${procPath}/1/ns/cgroup`, 'cat', '/proc/self/cgroup'];
    const { stdout } = await promisify(execFile)('nsenter', argv, { timeout: TIMEOUT_MS });
    for (const { path, value } of shareFiles(stdout, SHARES)) {
      const file = join(procPath, '1/root', path);
      if (Number(await readFile(file, 'utf8')) < value) await writeFile(file, `${value}`);
    }
  } catch (error) {
    log.info('could not raise the CPU weight of this pod', { error: errorText(error) });
  }
}
