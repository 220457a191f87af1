/**
 * Benchmarks tinc 1.0 in switch mode with its default cipher and digest. Source: tinc.conf(5),
 * tincd(8).
 */
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { runSync } from '../../test/support/shell.ts';
import type { BenchEndpoint } from '../endpoint.ts';
import type { BenchHost, BenchNetwork } from '../setting.ts';
import type { SystemUnderTest } from '../system.ts';

const DEVICE = 'tinc0';
const nodeName = (host: BenchHost): string => `bench${host.index}`;
const configDir = (network: BenchNetwork, host: BenchHost): string =>
  join(network.keepDirectory, 'tinc', nodeName(host));

/**
 * Creates each host's tinc configuration and keys. They are reused across rounds, because key
 * generation is slow.
 */
function createConfigDirs(network: BenchNetwork): void {
  if (existsSync(join(network.keepDirectory, 'tinc'))) return;
  for (const host of network.hosts) {
    const folder = configDir(network, host);
    mkdirSync(join(folder, 'hosts'), { recursive: true, mode: 0o700 });
    const conf = [`Name = ${nodeName(host)}`, 'Mode = switch', `Interface = ${DEVICE}`];
    conf.push('DeviceType = tap', 'AddressFamily = ipv4');
    if (host.index === 2) conf.push(`ConnectTo = ${nodeName(network.otherOf(host))}`);
    writeFileSync(join(folder, 'tinc.conf'), `${conf.join('\n')}\n`);
    // `tincd -K` appends the public key to this host file.
    writeFileSync(join(folder, 'hosts', nodeName(host)), `Address = ${host.address}\n`);
    runSync(['tincd', '-c', folder, '-K', '2048']);
  }
  for (const host of network.hosts) {
    const hostFile = readFileSync(join(configDir(network, host), 'hosts', nodeName(host)));
    const other = configDir(network, network.otherOf(host));
    writeFileSync(join(other, 'hosts', nodeName(host)), hostFile);
  }
}

export const tinc: SystemUnderTest = {
  id: 'tinc',
  label: 'tinc 1.0, switch mode',
  group: 'field',
  optional: true,
  needs: { tincd: 'tinc' },
  start: async (network) => {
    createConfigDirs(network);
    const ends: BenchEndpoint[] = [];
    const pids: number[] = [];
    for (const host of network.hosts) {
      const pidFile = join(network.lab.folder, `tinc${host.index}.pid`);
      const folder = configDir(network, host);
      const program = network.start(host, ['tincd', '-c', folder, '-D', `--pidfile=${pidFile}`]);
      await network.waitDevice(host, DEVICE, program);
      ends.push(network.bridged(host, DEVICE));
      pids.push(program.pid);
    }
    const [from, to] = ends as [BenchEndpoint, BenchEndpoint];
    return { from, to, pids };
  },
};
