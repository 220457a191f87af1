/**
 * Raises the router's CPU weight to that of a pod that requests a whole CPU. The manifest requests
 * very little CPU so that the pod fits on every node. However, the request also determines the
 * pod's CPU share on a busy node. The router, which carries all of the node's pod traffic, would
 * then get only a twentieth of a CPU.
 */
import { execFile } from 'node:child_process';
import { readFile, writeFile } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { promisify } from 'node:util';
import { errorText } from '../../../lib/core/errors.ts';
import type { Logger } from '../../../lib/core/log.ts';

/** The cgroup v1 shares of one CPU. */
const SHARES = 1024;
/** The cgroup v2 weight. The kubelet maps shares (2 to 262,144) to weights (1 to 10,000). */
const WEIGHT = Math.floor(1 + ((SHARES - 2) * 9999) / 262_142);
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
    for (const { path, value } of listCpuWeightFiles(stdout)) {
      const file = join(procPath, '1/root', path);
      if (Number(await readFile(file, 'utf8')) < value) await writeFile(file, `${value}`);
    }
  } catch (error) {
    log.info("failed to raise this pod's CPU weight", { error: errorText(error) });
  }
}

interface CpuWeightFile {
  /** The file's path on the host. */
  readonly path: string;
  readonly value: number;
}

/**
 * Returns the cgroup files to write in order to set this container's CPU weight, with the value for
 * each file. The list covers both the container's cgroup and the pod's cgroup, because the pod's
 * weight determines its share relative to other pods. The list is empty if this process is not in a
 * Kubernetes pod.
 * Source: cgroups(7); kernel documentation of cgroup v1 "cpu" and of cgroup v2.
 * @param procCgroup The contents of `/proc/self/cgroup`, as seen from the host.
 */
export function listCpuWeightFiles(procCgroup: string): readonly CpuWeightFile[] {
  const lines = procCgroup.split('\n').map((line) => /^\d+:([^:]*):(\/.*)$/.exec(line));
  const v1Line = lines.find((line) => line?.[1]?.split(',').includes('cpu'));
  const path = (v1Line ?? lines.find((line) => line?.[1] === ''))?.[2] ?? '';
  if (!path.includes('kubepods')) return [];
  const pod = dirname(path);
  return [path, pod].map((group) =>
    v1Line === undefined
      ? { path: `/sys/fs/cgroup${group}/cpu.weight`, value: WEIGHT }
      : { path: `/sys/fs/cgroup/cpu${group}/cpu.shares`, value: SHARES },
  );
}
