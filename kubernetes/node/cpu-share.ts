/**
 * Where the kernel keeps a container's share of busy processors, in control groups of either
 * version. Source: cgroups(7); kernel documentation of cgroup v1 "cpu" and of cgroup v2.
 */

export interface ShareFile {
  /** On the host. */
  readonly path: string;
  readonly value: number;
}

/**
 * The container's group and that of its pod, which other pods are beside.
 * @param groups `/proc/self/cgroup` as the host sees it.
 * @param shares 1024 are one processor.
 * @returns nothing for a process that no kubelet has started.
 */
export function shareFiles(groups: string, shares: number): readonly ShareFile[] {
  const lines = groups.split('\n').map((line) => /^\d+:([^:]*):(\/.*)$/.exec(line));
  const old = lines.find((line) => line?.[1]?.split(',').includes('cpu'));
  const path = (old ?? lines.find((line) => line?.[1] === ''))?.[2] ?? '';
  if (!path.includes('kubepods')) return [];
  const pod = path.slice(0, path.lastIndexOf('/'));
  return [path, pod].map((group) =>
    old === undefined
      ? { path: `/sys/fs/cgroup${group}/cpu.weight`, value: weightOf(shares) }
      : { path: `/sys/fs/cgroup/cpu${group}/cpu.shares`, value: shares },
  );
}

/** As the kubelet converts them: 2 to 262,144 become 1 to 10,000. */
const weightOf = (shares: number): number => Math.floor(1 + ((shares - 2) * 9999) / 262_142);
