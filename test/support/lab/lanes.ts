/**
 * Helpers for observing data plane lanes and running TCP streams over them. Used by tests and `npm
 * run bench -- lanes`.
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { DEFAULT_MTU, MAX_LANES } from '../../../lib/core/limits.ts';
import { DEFAULT_MESH_PORT, getLaneUdpPort } from '../../../lib/core/mesh-ports.ts';
import { runSync } from '../shell.ts';
import { waitFor } from '../wait.ts';
import { ESTABLISH_DEADLINE_MS, type Host } from './host.ts';
import { Workload } from './workload.ts';

const PORTS = Array.from({ length: MAX_LANES + 1 }, (_, lane) =>
  lane === 0 ? DEFAULT_MESH_PORT : getLaneUdpPort(DEFAULT_MESH_PORT, lane),
);

/** Waits until both hosts report `count` lanes to each other. */
export async function waitLanes(hosts: readonly [Host, Host], count: number): Promise<void> {
  for (const [host, other] of [hosts, [hosts[1], hosts[0]] as const]) {
    await waitFor(`${count} lanes on ${host.label}`, ESTABLISH_DEADLINE_MS, async () => {
      const { Attrs } = await host.waitEstablished(other);
      return Attrs?.['mtu'] !== undefined && (Attrs['lanes'] ?? 0) === count;
    });
  }
}

/** Replaces the host's input firewall rules. Returns a function that reads their byte counters. */
export function setFirewall(
  { lab, netns }: Host,
  ...rules: readonly string[]
): () => Promise<number[]> {
  const chain = ['type filter hook input priority 0', ...rules, ''].join('\n');
  const table = 'table inet own';
  lab.nft(netns, `add ${table}\ndelete ${table}\n${table} {\nchain in {\n${chain}}\n}`);
  return async () => {
    const { stdout } = await lab.exec(netns, ['nft', `list ${table}`]);
    return [...stdout.matchAll(/bytes (\d+)/g)].map(([, bytes]) => Number(bytes));
  };
}

/** Starts counting received bytes per lane. Index 0 is the primary data plane. */
export const countLanes = (host: Host): (() => Promise<number[]>) =>
  setFirewall(host, ...PORTS.map((port) => `udp dport ${port} counter`));

/**
 * Adds a workload with TX offloads enabled. It is attached without the router, so that it can be
 * migrated.
 */
export function plugWorkload(host: Host, index: number): Workload {
  const workload = Workload.plug(host, `w${index}`, `10.40.0.${index}/24`, DEFAULT_MTU);
  runSync(['ip', 'netns', 'exec', workload.netns, 'ethtool', '-K', 'ethwe', 'tx', 'on']);
  return workload;
}

export interface Streams {
  /** Waits until every stream has made progress, and returns the time taken in milliseconds. */
  moved(): Promise<number>;
  stop(): Promise<void>;
}

/**
 * Starts low-rate TCP streams, which use little CPU but are numerous enough to cover every lane.
 */
export async function startStreams(from: Workload, to: Workload, count = 32): Promise<Streams> {
  const { lab } = from.host;
  const server = lab.start(to.netns, ['iperf3', '-s', '--forceflush'], { label: 'server' });
  await waitFor('the server to listen', 5_000, () =>
    readFileSync(server.logPath, 'utf8').includes('listening'),
  );
  const load = ['-P', `${count}`, '-b', '500K', '-l', '3000', '-t', '600', '--cport', '20000'];
  const client = lab.start(from.netns, ['iperf3', '-c', to.address, ...load], { label: 'client' });
  const acknowledged = async (): Promise<Map<string, number>> => {
    const filter = `sport >= :20000 and sport < :${20_000 + count}`;
    const { stdout } = await from.exec(['ss', '-HOtin', filter]);
    const lines = [...stdout.matchAll(/:(200\d\d) .* bytes_acked:(\d+)/g)];
    return new Map(lines.map(([, port = '', bytes]) => [port, Number(bytes)]));
  };
  const moved = async (): Promise<number> => {
    const startedMs = performance.now();
    const before = await acknowledged();
    await waitFor('progress on all streams', 10_000, async () => {
      const now = [...(await acknowledged())];
      // Require more progress than in-flight ACKs could account for.
      const moving = now.filter(([port, bytes]) => bytes > (before.get(port) ?? 0) + 9_000);
      return moving.length === count || !client.running();
    });
    assert.ok(client.running(), readFileSync(client.logPath, 'utf8').slice(-300));
    return performance.now() - startedMs;
  };
  await moved();
  const stop = async (): Promise<void> => {
    for (const program of [client, server]) program.kill('SIGKILL');
    await Promise.all([client.ended, server.ended]);
  };
  return { moved, stop };
}

/**
 * Simulates VM live migration: moves the workload's port to another host's bridge and triggers a
 * gratuitous ARP.
 */
export async function moveWorkload(workload: Workload, to: Host): Promise<void> {
  const { lab } = to;
  const port = `v${workload.label}`;
  const { stdout } = await workload.exec(['cat', '/sys/class/net/ethwe/address']);
  lab.sysctl(workload.netns, 'net/ipv4/conf/ethwe/arp_notify', '1');
  lab.ip(workload.host.netns, [`link set ${port} netns ${to.netns}`]);
  lab.ip(to.netns, [`link set ${port} master weave up`]);
  lab.ip(workload.netns, [`link set ethwe address ${stdout.trim()}`]);
}
