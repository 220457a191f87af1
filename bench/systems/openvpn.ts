/**
 * Benchmarks point-to-point OpenVPN over UDP with a TAP device and AES-256-GCM. The peers
 * authenticate with the fingerprints of temporary certificates. Source: openvpn(8),
 * `--peer-fingerprint`.
 */
import { existsSync, mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { runSync } from '../../test/support/shell.ts';
import type { BenchEndpoint } from '../endpoint.ts';
import type { BenchHost, BenchNetwork } from '../setting.ts';
import type { SystemUnderTest } from '../system.ts';

const DEVICE = 'ovpn0';
const credentialPath = (network: BenchNetwork, host: BenchHost, kind: 'key' | 'crt'): string =>
  join(network.keepDirectory, 'openvpn', `h${host.index}.${kind}`);

function makeCertificates(network: BenchNetwork): void {
  if (existsSync(join(network.keepDirectory, 'openvpn'))) return;
  mkdirSync(join(network.keepDirectory, 'openvpn'), { mode: 0o700 });
  for (const host of network.hosts) {
    runSync([
      ...['openssl', 'req', '-x509', '-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:P-256'],
      ...['-nodes', '-days', '2', '-subj', `/CN=h${host.index}`],
      ...[
        '-keyout',
        credentialPath(network, host, 'key'),
        '-out',
        credentialPath(network, host, 'crt'),
      ],
    ]);
  }
}

function readFingerprint(network: BenchNetwork, host: BenchHost): string {
  const certificate = credentialPath(network, host, 'crt');
  const argv = ['openssl', 'x509', '-in', certificate, '-noout', '-fingerprint', '-sha256'];
  return runSync(argv).trim().split('=')[1] as string;
}

function buildArgv(network: BenchNetwork, host: BenchHost): string[] {
  const other = network.otherOf(host);
  return [
    ...['openvpn', '--dev', DEVICE, '--dev-type', 'tap', '--proto', 'udp4', '--port', '1194'],
    ...['--remote', other.address, '--local', host.address, '--tun-mtu', `${network.workloadMtu}`],
    ...(host.index === 1 ? ['--tls-server', '--dh', 'none'] : ['--tls-client']),
    ...[
      '--cert',
      credentialPath(network, host, 'crt'),
      '--key',
      credentialPath(network, host, 'key'),
    ],
    ...['--peer-fingerprint', readFingerprint(network, other)],
    ...['--data-ciphers', 'AES-256-GCM', '--mssfix', '0', '--verb', '3'],
  ];
}

export const openvpn: SystemUnderTest = {
  id: 'openvpn',
  label: 'OpenVPN, TAP, AES-256-GCM',
  group: 'field',
  optional: true,
  needs: { openvpn: 'openvpn', openssl: 'openssl' },
  start: async (network) => {
    makeCertificates(network);
    const ends: BenchEndpoint[] = [];
    const pids: number[] = [];
    for (const host of network.hosts) {
      const program = network.start(host, buildArgv(network, host));
      await network.waitDevice(host, DEVICE, program);
      ends.push(network.bridged(host, DEVICE));
      pids.push(program.pid);
    }
    const [from, to] = ends as [BenchEndpoint, BenchEndpoint];
    return { from, to, pids };
  },
};
