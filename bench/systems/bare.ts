/** A baseline without an overlay: traffic crosses the veth pair directly, at the workload MTU. */
import type { BenchmarkedSystem } from '../system.js';

export const bareVeth: BenchmarkedSystem = {
  id: 'veth',
  label: 'bare veth, no overlay',
  group: 'baseline',
  needs: {},
  start: async (setting) => {
    for (const host of setting.hosts) {
      setting.lab.ip(host.netns, [`link set eth0 mtu ${setting.workloadMtu}`]);
    }
    const [from, to] = setting.hosts;
    return { from, to, pids: [] };
  },
};
