/** A baseline without an overlay: traffic crosses the veth pair directly, at the workload MTU. */
import type { SystemUnderTest } from '../system.ts';

export const bareVeth: SystemUnderTest = {
  id: 'veth',
  label: 'bare veth, no overlay',
  group: 'baseline',
  needs: {},
  start: async (network) => {
    for (const host of network.hosts) {
      network.lab.ip(host.netns, [`link set eth0 mtu ${network.workloadMtu}`]);
    }
    const [from, to] = network.hosts;
    return { from, to, pids: [] };
  },
};
