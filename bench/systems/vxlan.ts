/**
 * A baseline that uses unencrypted in-kernel VXLAN, attached to the same bridges as the other
 * overlays.
 */
import type { BenchEndpoint } from '../endpoint.ts';
import type { SystemUnderTest } from '../system.ts';

export const vxlan: SystemUnderTest = {
  id: 'vxlan',
  label: 'kernel VXLAN, plaintext',
  group: 'baseline',
  needs: {},
  start: async (network) => {
    const ends = network.hosts.map((host) => {
      const remote = network.otherOf(host).address;
      const device = `link add vx0 type vxlan id 42 remote ${remote} dstport 4789 dev eth0`;
      network.lab.ip(host.netns, [device]);
      return network.bridged(host, 'vx0');
    });
    const [from, to] = ends as [BenchEndpoint, BenchEndpoint];
    return { from, to, pids: [] };
  },
};
