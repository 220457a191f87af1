/** Generates mixed TCP and UDP traffic between two workloads during a soak test. */
import { readFileSync } from 'node:fs';
import { setTimeout as delay } from 'node:timers/promises';
import type { BackgroundProcess } from '../support/lab/lab.ts';
import type { Workload } from '../support/lab/workload.ts';

const ECHO_PORT = '5300';
/**
 * The payload sizes for the UDP echo test, given as the first size, the last size and the step in
 * bytes. The largest sizes exceed the MTU, so fragmentation is tested too.
 */
const SIZES = ['1', '9000', '97'];
const SIZES_LIMIT_MS = 120_000;
const RESTART_MS = 1000;

/**
 * The iperf3 client arguments for each traffic stream. Streams normally go from the first workload
 * to the second, and `reverse` selects the opposite direction.
 */
const STREAMS: readonly { readonly reverse: boolean; readonly args: readonly string[] }[] = [
  { reverse: false, args: ['-P', '2'] },
  { reverse: true, args: [] },
  { reverse: false, args: ['-u', '-l', '64', '-b', '5M'] },
  { reverse: true, args: ['-u', '-l', '1200', '-b', '50M'] },
];

export interface MixedTrafficOptions {
  readonly tcpOnly: boolean;
  /** The rate limit for each TCP stream in Mbit/s, or null for no limit. */
  readonly megabits: number | null;
}

export class MixedTrafficGenerator {
  /** Error messages for lost or corrupted UDP payloads and for failed iperf3 streams. */
  readonly faults: string[] = [];
  /** The iperf3 summary line of each stream. */
  readonly totals: string[] = [];
  readonly #w1: Workload;
  readonly #w2: Workload;
  readonly #running: Promise<void>[] = [];
  #ended = false;

  readonly #tcpOnly: boolean;
  readonly #megabits: number | null;

  constructor(w1: Workload, w2: Workload, options: MixedTrafficOptions) {
    this.#w1 = w1;
    this.#w2 = w2;
    this.#tcpOnly = options.tcpOnly;
    this.#megabits = options.megabits;
  }

  start(seconds: number): void {
    const isWanted = (args: readonly string[]): boolean => !this.#tcpOnly || !args.includes('-u');
    for (const [index, { reverse, args }] of STREAMS.entries()) {
      if (!isWanted(args)) continue;
      const [from, to] = reverse ? [this.#w2, this.#w1] : [this.#w1, this.#w2];
      const limit =
        this.#megabits === null || args.includes('-u') ? [] : ['-b', `${this.#megabits}M`];
      this.#running.push(this.#stream(from, to, `${5200 + index}`, [...args, ...limit], seconds));
    }
    if (this.#tcpOnly) return;
    this.#w2.agent('echo', ECHO_PORT);
    this.#running.push(this.#echo());
  }

  /** Stops the UDP echo test and waits for the iperf3 streams to finish. */
  async end(): Promise<void> {
    this.#ended = true;
    await Promise.all(this.#running);
  }

  async #stream(
    from: Workload,
    to: Workload,
    port: string,
    args: readonly string[],
    seconds: number,
  ): Promise<void> {
    const { lab } = to.host;
    const label = `iperf-${port}`;
    const server: BackgroundProcess = lab.start(to.netns, ['iperf3', '-s', '-p', port], { label });
    await delay(RESTART_MS);
    const argv = ['iperf3', '-c', to.address, '-p', port, '-t', `${seconds}`, '-i', '0', ...args];
    const result = await from.exec(argv, { timeoutMs: (seconds + 60) * 1000 });
    server.kill('SIGTERM');
    if (result.code !== 0) {
      const serverLog = readFileSync(server.logPath, 'utf8').trim().slice(-400);
      this.faults.push(
        `iperf3 ${from.label} → ${to.label} ${args.join(' ')}: ${result.stderr.trim().slice(0, 200)}; ` +
          `its server: ${serverLog.replaceAll(/\s+/g, ' ')}`,
      );
      return;
    }
    // The last "receiver" line has the totals for the stream.
    const total = result.stdout.split('\n').findLast((line) => line.includes('receiver'));
    this.totals.push(`${from.label} → ${to.label} ${total?.trim() ?? ''}`);
  }

  async #echo(): Promise<void> {
    // Give the echo server time to start. Any datagrams that are lost in the meantime are resent.
    await delay(RESTART_MS);
    while (!this.#ended) {
      const result = await this.#w1.agentResult<{ missing: number[]; changed: number[] }>(
        SIZES_LIMIT_MS,
        'sizes',
        ...[this.#w2.address, ECHO_PORT, ...SIZES],
      );
      if (result.changed.length > 0)
        this.faults.push(`UDP payloads of these sizes were corrupted: ${result.changed}`);
      if (result.missing.length > 0)
        this.faults.push(`UDP payloads of these sizes were lost: ${result.missing}`);
    }
  }
}
