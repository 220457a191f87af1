/**
 * Benchmarks wireguard-go. The version that Debian ships has no offload support. WireGuard is an L3
 * overlay, so the workload subnets are configured as allowed IPs.
 * Source: wg(8), the wireguard-go README.
 */
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { runSync } from '../../test/support/shell.ts';
import { waitFor } from '../../test/support/wait.ts';
import type { BenchEndpoint } from '../endpoint.ts';
import type { BenchHost, BenchNetwork } from '../setting.ts';
import type { SystemUnderTest } from '../system.ts';

const PORT = 51820;
const CONTROL_DEADLINE_MS = 5_000;

/**
 * Returns a WireGuard device name that is unique on this machine, built from the PID and the host
 * index. The name must be unique because wireguard-go names its control socket after the device,
 * and all network namespaces share the socket directory.
 */
const deviceName = (host: BenchHost): string => `wgb${process.pid % 1_000_000}-${host.index}`;

/** The inner Ethernet header, and the VXLAN, UDP and IPv4 headers. */
const VXLAN_OVERHEAD_BYTES = 50;

/**
 * Starts wireguard-go on both hosts, and returns the PIDs.
 * @param networkOf Returns the network that the tunnel reaches at a host.
 */
async function startTunnel(
  network: BenchNetwork,
  mtu: number,
  networkOf: (host: BenchHost) => string,
): Promise<number[]> {
  const privateKeys = network.hosts.map(() => runSync(['wg', 'genkey']).trim());
  const publicKeys = privateKeys.map((key) => runSync(['wg', 'pubkey'], `${key}\n`).trim());
  const pids: number[] = [];
  for (const [index, host] of network.hosts.entries()) {
    const device = deviceName(host);
    const other = network.otherOf(host);
    const program = network.start(host, ['wireguard-go', '-f', device]);
    await network.waitDevice(host, device, program);
    const keyFile = join(network.lab.folder, `wg${host.index}.key`);
    writeFileSync(keyFile, `${privateKeys[index]}\n`, { mode: 0o600 });
    const configure = (): boolean => {
      runSync([
        ...['ip', 'netns', 'exec', host.netns, 'wg', 'set', device],
        ...['listen-port', `${PORT}`, 'private-key', keyFile],
        ...['peer', publicKeys[1 - index] as string, 'endpoint', `${other.address}:${PORT}`],
        ...['allowed-ips', networkOf(other)],
      ]);
      return true;
    };
    // The control socket is created shortly after the device, so retry.
    await waitFor('wireguard-go control socket', CONTROL_DEADLINE_MS, configure);
    network.lab.ip(host.netns, [
      `link set ${device} mtu ${mtu}`,
      `link set ${device} up`,
      `route add ${networkOf(other)} dev ${device}`,
    ]);
    pids.push(program.pid);
  }
  return pids;
}

export const wireguardGo: SystemUnderTest = {
  id: 'wireguard-go',
  label: 'wireguard-go, user space',
  group: 'field',
  needs: { 'wireguard-go': 'wireguard-go', wg: 'wireguard-tools' },
  source: {
    tool: 'go',
    module: 'golang.zx2c4.com/wireguard',
    programs: [''],
    rename: ['wireguard', 'wireguard-go'],
  },
  start: async (network) => {
    const pids = await startTunnel(network, network.workloadMtu, (host) =>
      network.networkBehind(host),
    );
    const [from, to] = network.hosts.map((host) => network.routed(host)) as [
      BenchEndpoint,
      BenchEndpoint,
    ];
    return { from, to, pids, isRouted: true };
  },
};

/** The stack that results from running Swarm or Flannel over a user-space VPN. */
export const vxlanInWireguardGo: SystemUnderTest = {
  ...wireguardGo,
  id: 'vxlan-wireguard-go',
  label: 'VXLAN inside wireguard-go',
  start: async (network) => {
    const addressOf = (host: BenchHost): string => `10.78.0.${host.index}`;
    const mtu = network.workloadMtu + VXLAN_OVERHEAD_BYTES;
    const pids = await startTunnel(network, mtu, (host) => `${addressOf(host)}/32`);
    const [from, to] = network.hosts.map((host) => {
      const device = deviceName(host);
      const remote = addressOf(network.otherOf(host));
      network.lab.ip(host.netns, [
        `addr add ${addressOf(host)}/32 dev ${device}`,
        `link add vx0 type vxlan id 42 remote ${remote} dstport 4789 dev ${device}`,
      ]);
      return network.bridged(host, 'vx0');
    }) as [BenchEndpoint, BenchEndpoint];
    return { from, to, pids };
  },
};
