/**
 * Benchmarks Nebula with AES. Nebula is an L3 overlay, so the workload subnets are configured as
 * `unsafe_routes`. Source: Nebula's example configuration, nebula-cert(1).
 */
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { runSync } from '../../test/support/shell.js';
import { waitFor } from '../../test/support/wait.js';
import type { Endpoint } from '../endpoint.js';
import type { BenchHost, BenchNetwork } from '../setting.js';
import type { BenchmarkedSystem } from '../system.js';

const DEVICE = 'nebula0';
const PORT = 4242;
/**
 * The UDP socket buffer size from Nebula's example configuration. The default fits only a few GSO
 * batches.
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
const at = (setting: BenchNetwork, name: string): string =>
  join(setting.keepFolder, 'nebula', name);

function makeCertificates(setting: BenchNetwork): void {
  if (existsSync(join(setting.keepFolder, 'nebula'))) return;
  mkdirSync(join(setting.keepFolder, 'nebula'), { mode: 0o700 });
  const [crt, key] = [at(setting, 'ca.crt'), at(setting, 'ca.key')];
  runSync(['nebula-cert', 'ca', '-name', 'bench', '-out-crt', crt, '-out-key', key]);
  for (const host of setting.hosts) {
    const name = `h${host.index}`;
    runSync([
      ...['nebula-cert', 'sign', '-ca-crt', crt, '-ca-key', key, '-name', name],
      ...['-ip', `${tunnelAddress(host)}/24`, '-subnets', setting.networkBehind(host)],
      ...['-out-crt', at(setting, `${name}.crt`), '-out-key', at(setting, `${name}.key`)],
    ]);
  }
}

function configurationOf(setting: BenchNetwork, host: BenchHost): string {
  const other = setting.otherOf(host);
  const any = [{ port: 'any', proto: 'any', host: 'any' }];
  // Nebula reads YAML, which is a superset of JSON.
  return JSON.stringify({
    pki: {
      ca: at(setting, 'ca.crt'),
      cert: at(setting, `h${host.index}.crt`),
      key: at(setting, `h${host.index}.key`),
    },
    static_host_map: { [tunnelAddress(other)]: [`${other.address}:${PORT}`] },
    lighthouse: { am_lighthouse: false, hosts: [] },
    // Both offload settings are new in 1.12 and off by default. Older releases ignore them.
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
      mtu: setting.workloadMtu,
      unsafe_routes: [
        {
          route: setting.networkBehind(other),
          via: tunnelAddress(other),
          mtu: setting.workloadMtu,
        },
      ],
    },
    // Since 1.10, firewall rules don't cover unsafe routes unless default_local_cidr_any is set.
    firewall: { outbound: any, inbound: any, default_local_cidr_any: true },
    // By default, both instances would create the same control socket outside the lab's directory.
    local_api: { control: { enabled: false } },
    // Nebula logs its offload status at info level. It logs nothing per packet at this level.
    logging: { level: 'info' },
  });
}

/** Reports which offloads are in use on all hosts, given the startup log of each host. */
export function describeOffloads(logs: readonly string[]): string {
  const states = Object.entries(OFFLOAD_MESSAGES).map(
    ([name, message]) => `${name} ${logs.every((log) => message.test(log)) ? 'on' : 'off'}`,
  );
  return `offloads: ${states.join(', ')}`;
}

export const nebula: BenchmarkedSystem = {
  id: 'nebula',
  label: 'Nebula, AES',
  group: 'field',
  needs: { nebula: 'nebula', 'nebula-cert': 'nebula' },
  source: {
    tool: 'go',
    module: 'github.com/slackhq/nebula',
    programs: ['/cmd/nebula', '/cmd/nebula-cert'],
  },
  start: async (setting) => {
    makeCertificates(setting);
    const ends: Endpoint[] = [];
    const pids: number[] = [];
    const logs: string[] = [];
    for (const host of setting.hosts) {
      const path = join(setting.lab.folder, `nebula${host.index}.yml`);
      writeFileSync(path, configurationOf(setting, host));
      ends.push(setting.routed(host));
      const program = setting.start(host, ['nebula', '-config', path]);
      await setting.waitDevice(host, DEVICE, program);
      pids.push(program.pid);
      const startupLog = (): string | null => {
        const log = readFileSync(program.logPath, 'utf8');
        return log.includes('Nebula interface is active') ? log : null;
      };
      logs.push(await waitFor('startup message from Nebula', START_DEADLINE_MS, startupLog));
    }
    const [from, to] = ends as [Endpoint, Endpoint];
    return { from, to, pids, note: describeOffloads(logs) };
  },
};
