/**
 * A lab workload: a network namespace attached to a host's bridge, with helpers for generating
 * traffic.
 */
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { type RunOptions, type RunResult, run, runSync } from '../shell.ts';
import { secondsUnderLoad, waitFor } from '../wait.ts';
import type { Host } from './host.ts';
import type { BackgroundProcess } from './lab.ts';

export const AGENT = join(import.meta.dirname, 'agent.ts');

export interface PingResult {
  readonly sent: number;
  readonly received: number;
  readonly output: string;
}

export interface PingOptions {
  readonly count?: number;
  readonly intervalSeconds?: number;
  readonly payloadBytes?: number;
  /** Whether to set the Don't Fragment bit. */
  readonly df?: boolean;
  /** The payload pattern, in hex. */
  readonly pattern?: string;
}

export class Workload {
  readonly host: Host;
  readonly netns: string;
  readonly cidr: string;
  readonly label: string;

  constructor(host: Host, label: string, cidr: string, netns = host.lab.addNetns(label)) {
    this.host = host;
    this.label = label;
    this.netns = netns;
    this.cidr = cidr;
  }

  /** The overlay address without its prefix length. */
  get address(): string {
    return this.cidr.split('/')[0] as string;
  }

  /** Attaches a new workload with a fixed address. `options` are passed to `weave attach`. */
  static async attach(
    host: Host,
    label: string,
    cidr: string,
    options: readonly string[] = [],
  ): Promise<Workload> {
    const workload = new Workload(host, label, cidr);
    await host.weaveOk('attach', cidr, ...options, workload.netns);
    return workload;
  }

  /**
   * Attaches a new workload with an address from IPAM. `words` are extra arguments such as
   * `net:10.36.1.0/24`.
   */
  static async join(host: Host, label: string, ...words: string[]): Promise<Workload> {
    const netns = host.lab.addNetns(label);
    const text = await host.weaveOk('attach', ...words, netns, '--output', 'json');
    const { addresses } = JSON.parse(text) as { addresses: string[] };
    return new Workload(host, label, addresses[0] as string, netns);
  }

  /** Connects a new workload directly to the bridge, for routers whose CLI is not available. */
  static plug(host: Host, label: string, cidr: string, mtu: number): Workload {
    const workload = new Workload(host, label, cidr);
    const device = `v${label}`;
    host.lab.addVethPair(
      { netns: host.netns, device },
      { netns: workload.netns, device: 'ethwe' },
      mtu,
    );
    host.lab.ip(host.netns, [`link set ${device} master weave`]);
    // Disable checksum offload, because Weave Net 2 captures frames before the kernel fills in
    // checksums.
    runSync(['ip', 'netns', 'exec', workload.netns, 'ethtool', '-K', 'ethwe', 'tx', 'off']);
    host.lab.ip(workload.netns, [`addr add ${cidr} dev ethwe`, 'route add 224.0.0.0/4 dev ethwe']);
    return workload;
  }

  exec(argv: readonly string[], options: RunOptions = {}): Promise<RunResult> {
    return this.host.lab.exec(this.netns, argv, options);
  }

  async ping(address: string, options: PingOptions = {}): Promise<PingResult> {
    const { count = 3, intervalSeconds = 0.1, payloadBytes = 56, df = false } = options;
    // Without a deadline, ping waits only twice the maximum RTT for the last reply, which is too
    // short on a loaded machine.
    const deadlineSeconds = secondsUnderLoad(count * intervalSeconds + 2);
    const flags = ['-n', '-c', `${count}`, '-i', `${intervalSeconds}`, '-w', `${deadlineSeconds}`];
    if (df) flags.push('-M', 'do');
    if (options.pattern !== undefined) flags.push('-p', options.pattern);
    const result = await this.exec(['ping', ...flags, '-s', `${payloadBytes}`, address]);
    const numbers = /(\d+) packets transmitted, (\d+) received/.exec(result.stdout);
    const output = `${result.stdout}${result.stderr}`;
    const received = Number(numbers?.[2] ?? 0);
    if (received < count) return { sent: Number(numbers?.[1] ?? 0), received, output };
    // With a deadline, ping keeps sending until it has `count` replies. Ignore the requests that it
    // sent only because a reply was late, whether or not they were answered too.
    const replies = [...result.stdout.matchAll(/icmp_seq=(\d+) ttl=/g)];
    const answered = [...new Set(replies.map(([, seq]) => Number(seq)))].sort((a, b) => a - b);
    return { sent: answered[count - 1] ?? 0, received: count, output };
  }

  /** Sends a single ping and returns whether it was answered. */
  async reaches(address: string, waitSeconds = 1): Promise<boolean> {
    return (await this.exec(['ping', '-n', '-c', '1', '-W', `${waitSeconds}`, address])).code === 0;
  }

  /** Starts an `agent.ts` command in the background, with its output going to a log. */
  agent(verb: string, ...args: string[]): BackgroundProcess {
    const label = `${this.label}-${verb}`;
    return this.host.lab.start(this.netns, [process.execPath, AGENT, verb, ...args], { label });
  }

  /**
   * Starts counting the datagrams that arrive on a port, by payload. Once the port is open, returns
   * a function that waits for the counts.
   * @param options.count Number of distinct payloads to expect.
   * @param options.group Multicast group to join.
   */
  async collect(
    port: number,
    options: { readonly count: number; readonly group?: string },
  ): Promise<() => Promise<Readonly<Record<string, number>>>> {
    const { count, group = '-' } = options;
    const agent = this.agent('collect', `${port}`, group, `${count}`, `${this.label}-`);
    const said = (): string => readFileSync(agent.logPath, 'utf8');
    await waitFor(
      'the agent to listen',
      20_000,
      () => !agent.running() || said().includes('listening'),
    );
    return async () => {
      if ((await agent.ended) !== 0) throw new Error(`agent collect: ${said()}`);
      const last = said().trimEnd().split('\n').at(-1) ?? '';
      return (JSON.parse(last) as { payloads: Record<string, number> }).payloads;
    };
  }

  /** Runs an `agent.ts` command and returns its JSON result. */
  async agentResult<T>(timeoutMs: number, verb: string, ...args: string[]): Promise<T> {
    return agentIn<T>(this.netns, timeoutMs, verb, ...args);
  }
}

/** Runs an `agent.ts` command in the given namespace and returns its JSON result. */
export async function agentIn<T>(
  netns: string,
  timeoutMs: number,
  verb: string,
  ...args: string[]
): Promise<T> {
  const argv = ['ip', 'netns', 'exec', netns, process.execPath, AGENT, verb, ...args];
  const result = await run(argv, { timeoutMs });
  if (result.code !== 0) throw new Error(`agent ${verb}: ${result.code} ${result.stderr}`);
  return JSON.parse(result.stdout) as T;
}
