/**
 * Benchmarks Nebula with AES. Nebula is an L3 overlay, so the workload subnets are configured as
 * `unsafe_routes`. Source: Nebula's example configuration, nebula-cert(1).
 */
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { runSync } from '../../test/support/shell.ts';
import { waitFor } from '../../test/support/wait.ts';
import type { BenchEndpoint } from '../endpoint.ts';
import type { BenchHost, BenchNetwork } from '../setting.ts';
import type { SystemUnderTest } from '../system.ts';

const DEVICE = 'nebula0';
const PORT = 4242;
/**
 * The UDP socket buffer size from Nebula's example configuration. The default buffer holds only a
 * few GSO batches.
 */
const SOCKET_BUFFER_BYTES = 3_412_512;
const START_DEADLINE_MS = 5_000;
/** The log messages with which Nebula 1.12 confirms that each offload is enabled. */
const OFFLOAD_MESSAGES = {
  'TUN TSO': /TUN offload status.* tso=true/,
  'TUN USO': /TUN offload status.* uso=true/,
  'UDP GSO': /udp: GSO enabled/,
  'UDP GRO': /udp: GRO enabled/,
};
const tunnelAddress = (host: BenchHost): string => `10.78.0.${host.index}`;
const at = (network: BenchNetwork, name: string): string =>
  join(network.keepDirectory, 'nebula', name);

function makeCertificates(network: BenchNetwork): void {
  if (existsSync(join(network.keepDirectory, 'nebula'))) return;
  mkdirSync(join(network.keepDirectory, 'nebula'), { mode: 0o700 });
  const crt = at(network, 'ca.crt');
  const key = at(network, 'ca.key');
  runSync(['nebula-cert', 'ca', '-name', 'bench', '-out-crt', crt, '-out-key', key]);
  for (const host of network.hosts) {
    const name = `h${host.index}`;
    runSync([
      ...['nebula-cert', 'sign', '-ca-crt', crt, '-ca-key', key, '-name', name],
      ...['-ip', `${tunnelAddress(host)}/24`, '-subnets', network.networkBehind(host)],
      ...['-out-crt', at(network, `${name}.crt`), '-out-key', at(network, `${name}.key`)],
    ]);
  }
}

function buildConfig(network: BenchNetwork, host: BenchHost): string {
  const other = network.otherOf(host);
  const any = [{ port: 'any', proto: 'any', host: 'any' }];
  // Nebula reads YAML, which is a superset of JSON.
  return JSON.stringify({
    pki: {
      ca: at(network, 'ca.crt'),
      cert: at(network, `h${host.index}.crt`),
      key: at(network, `h${host.index}.key`),
    },
    static_host_map: { [tunnelAddress(other)]: [`${other.address}:${PORT}`] },
    lighthouse: { am_lighthouse: false, hosts: [] },
    // The settings `udp_offloads` and `use_offloads` were added in Nebula 1.12 and are off by
    // default. Older releases ignore them.
    listen: {
      host: '0.0.0.0',
      port: PORT,
      udp_offloads: true,
      read_buffer: SOCKET_BUFFER_BYTES,
      write_buffer: SOCKET_BUFFER_BYTES,
    },
    cipher: 'aes',
    tun: {
      dev: DEVICE,
      use_offloads: true,
      mtu: network.workloadMtu,
      unsafe_routes: [
        {
          route: network.networkBehind(other),
          via: tunnelAddress(other),
          mtu: network.workloadMtu,
        },
      ],
    },
    // Since Nebula 1.10, firewall rules apply to the subnets in `unsafe_routes` only if
    // `default_local_cidr_any` is set.
    firewall: { outbound: any, inbound: any, default_local_cidr_any: true },
    // Disable Nebula's control socket. Both instances would otherwise create it at the same path,
    // outside the benchmark's temporary directory.
    local_api: { control: { enabled: false } },
    // Use the info level, at which Nebula logs its offload status but no per-packet messages.
    logging: { level: 'info' },
  });
}

/** Reports which offloads are in use on all hosts, given the startup log of each host. */
export function describeNebulaOffloads(logs: readonly string[]): string {
  const states = Object.entries(OFFLOAD_MESSAGES).map(
    ([name, message]) => `${name} ${logs.every((log) => message.test(log)) ? 'on' : 'off'}`,
  );
  return `offloads: ${states.join(', ')}`;
}

export const nebula: SystemUnderTest = {
  id: 'nebula',
  label: 'Nebula, AES',
  group: 'field',
  needs: { nebula: 'nebula', 'nebula-cert': 'nebula' },
  source: {
    tool: 'go',
    module: 'github.com/slackhq/nebula',
    programs: ['/cmd/nebula', '/cmd/nebula-cert'],
  },
  start: async (network) => {
    makeCertificates(network);
    const ends: BenchEndpoint[] = [];
    const pids: number[] = [];
    const logs: string[] = [];
    for (const host of network.hosts) {
      const path = join(network.lab.folder, `nebula${host.index}.yml`);
      writeFileSync(path, buildConfig(network, host));
      ends.push(network.routed(host));
      const program = network.start(host, ['nebula', '-config', path]);
      await network.waitDevice(host, DEVICE, program);
      pids.push(program.pid);
      const startupLog = (): string | null => {
        const log = readFileSync(program.logPath, 'utf8');
        return log.includes('Nebula interface is active') ? log : null;
      };
      logs.push(await waitFor('startup message from Nebula', START_DEADLINE_MS, startupLog));
    }
    const [from, to] = ends as [BenchEndpoint, BenchEndpoint];
    return { from, to, pids, isRouted: true, note: describeNebulaOffloads(logs) };
  },
};
