/**
 * Locates the files that hold a container's CPU weight, in cgroup v1 and v2.
 * Source: cgroups(7); kernel documentation of cgroup v1 "cpu" and of cgroup v2.
 */

export interface CpuWeightFile {
  /** The file's path on the host. */
  readonly path: string;
  readonly value: number;
}

/**
 * Returns the cgroup files to write in order to set this container's CPU weight, with the value for
 * each file. The list covers both the container's cgroup and the pod's cgroup, because the pod's
 * weight determines its share relative to other pods. The list is empty if this process is not in a
 * Kubernetes pod.
 * @param procCgroup The contents of `/proc/self/cgroup`, as seen from the host.
 * @param shares The CPU shares, where 1024 corresponds to one CPU.
 */
export function listCpuWeightFiles(procCgroup: string, shares: number): readonly CpuWeightFile[] {
  const lines = procCgroup.split('\n').map((line) => /^\d+:([^:]*):(\/.*)$/.exec(line));
  const v1Line = lines.find((line) => line?.[1]?.split(',').includes('cpu'));
  const path = (v1Line ?? lines.find((line) => line?.[1] === ''))?.[2] ?? '';
  if (!path.includes('kubepods')) return [];
  const pod = path.slice(0, path.lastIndexOf('/'));
  return [path, pod].map((group) =>
    v1Line === undefined
      ? { path: `/sys/fs/cgroup${group}/cpu.weight`, value: sharesToWeight(shares) }
      : { path: `/sys/fs/cgroup/cpu${group}/cpu.shares`, value: shares },
  );
}

/**
 * Converts cgroup v1 shares (2 to 262,144) to a cgroup v2 weight (1 to 10,000), as the kubelet
 * does.
 */
const sharesToWeight = (shares: number): number => Math.floor(1 + ((shares - 2) * 9999) / 262_142);
