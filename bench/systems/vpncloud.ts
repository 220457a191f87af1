/** Benchmarks VpnCloud in switch mode with its default cipher. Source: vpncloud(1). */
import type { BenchEndpoint } from '../endpoint.ts';
import type { SystemUnderTest } from '../system.ts';

const DEVICE = 'vpncloud0';
const PORT = 3210;

export const vpncloud: SystemUnderTest = {
  id: 'vpncloud',
  label: 'VpnCloud, switch mode',
  group: 'field',
  needs: { vpncloud: 'none, needs Rust' },
  source: { tool: 'cargo', module: 'vpncloud' },
  start: async (network) => {
    const ends: BenchEndpoint[] = [];
    const pids: number[] = [];
    for (const host of network.hosts) {
      // VpnCloud needs a default route to determine its own IP address.
      network.lab.ip(host.netns, [`route add default via ${network.otherOf(host).address}`]);
      const program = network.start(host, [
        ...['vpncloud', '--type', 'tap', '--device', DEVICE, '--mode', 'switch'],
        ...['--listen', `${PORT}`, '--peer', `${network.otherOf(host).address}:${PORT}`],
        ...['--password', 'a-password-of-the-benchmark', '--no-port-forwarding'],
      ]);
      await network.waitDevice(host, DEVICE, program);
      ends.push(network.bridged(host, DEVICE));
      pids.push(program.pid);
    }
    const [from, to] = ends as [BenchEndpoint, BenchEndpoint];
    return { from, to, pids };
  },
};
