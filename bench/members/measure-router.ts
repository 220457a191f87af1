/**
 * Runs one real router in a simulated network, and measures its resource usage during events such
 * as a cold start, a host joining and a host being removed.
 */

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { copyFileSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { fetchShippedNode } from '../../deploy/package/fetch-npm-package.ts';
import { WEAVER } from '../../test/support/bundles.ts';
import { PASSWORD } from '../../test/support/e2e.ts';
import { type Host, ownRouter, type RouterKind } from '../../test/support/lab/host.ts';
import { Lab } from '../../test/support/lab/lab.ts';
import { switchedHosts } from '../../test/support/lab/topologies.ts';
import { createPreloadOption } from '../preload-option.ts';
import { summariseProfile } from './profile-summary.ts';
import { ALLOCATION_CIDR, MEMBER_UNDERLAY, REMOVED_MEMBER } from './simulated-member.ts';
import { listDifferences } from './verify.ts';

const NETWORK_PROCESS = fileURLToPath(new URL('network-process.ts', import.meta.url));
const PROBE = fileURLToPath(new URL('router-probe.ts', import.meta.url));
/**
 * The router counts as idle when the event loop stalls of the last QUIET_MS have used less than
 * QUIET_CPU_MS of CPU time in total.
 */
const QUIET_MS = 2_000;
const QUIET_CPU_MS = 100;
/** How long to wait for garbage collection after the router has generated a status report. */
const REPORT_AFTERMATH_MS = 500;

export type ScaleEvent = 'cold start' | 'join' | 'removal' | 'full report' | 'idle minute';

interface Period {
  readonly startMs: number;
  readonly endMs: number;
}

export interface EventCost extends Period {
  readonly event: ScaleEvent;
  /** The CPU time of all the router's threads. */
  readonly cpuSeconds: number;
  readonly mainCpuSeconds: number;
  readonly receivedBytes: number;
  readonly sentBytes: number;
  readonly residentBytes: number;
  readonly privateBytes: number;
  /** The longest event loop stall in wall-clock time, including waits for a CPU or the disk. */
  readonly stallMs: number;
  /** The event loop stall during which the main thread used the most CPU time. */
  readonly cpuStall: Period & { readonly cpuMs: number };
  /**
   * The differences between the router's state and the expected state when the measurement timed
   * out. Empty if the router converged.
   */
  readonly differences: readonly string[];
}

export interface RouterMeasurementOptions {
  readonly size: number;
  readonly skipsIdle: boolean;
  /** How long to wait for the router to converge after each event. */
  readonly timeoutMs: number;
  /**
   * The output directory for the CPU profile, its summary, the router's log and the final status
   * report. Null disables profiling.
   */
  readonly profileDirectory: string | null;
}

const nowMs = (): number => Number(process.hrtime.bigint()) / 1e6;

/**
 * Launches a real router with the instrumentation in router-probe.ts. The test lab's `--no-expose`
 * option is removed, so that the host gets an overlay address as it does in production.
 */
const probedRouter: RouterKind = {
  ...ownRouter,
  argv: (host, options) => {
    const argv = ownRouter.argv(host, options).filter((word) => word !== '--no-expose');
    return [fetchShippedNode(), createPreloadOption(PROBE), ...argv.slice(argv.indexOf(WEAVER))];
  },
};

class RouterMeter {
  readonly costs: EventCost[] = [];
  /**
   * The time of the router's first connection. Earlier event loop stalls are ignored, because they
   * are caused by loading the program.
   */
  connectedMs = Number.POSITIVE_INFINITY;
  readonly #host: Host;
  readonly #timeoutMs: number;

  constructor(host: Host, timeoutMs: number) {
    this.#host = host;
    this.#timeoutMs = timeoutMs;
  }

  /**
   * Runs `act` and measures the router's resource usage. If `members` is given, the measurement
   * continues until the router is idle and its status report lists exactly those members. The cost
   * of generating the status reports is excluded.
   */
  async measure(
    event: ScaleEvent,
    act: () => Promise<unknown>,
    members?: readonly number[],
  ): Promise<void> {
    const host = this.#host;
    const startMs = nowMs();
    const isLate = (): boolean => nowMs() - startMs > this.#timeoutMs;
    const before =
      host.router === null
        ? { cpuSeconds: 0, mainCpuSeconds: 0, receivedBytes: 0, sentBytes: 0 }
        : this.#sample();
    const checks: Period[] = [];
    await act();
    for (;;) {
      if (members) {
        do await sleep(QUIET_MS);
        while (!this.#isQuiet() && !isLate());
      }
      const after = this.#sample();
      const endMs = nowMs();
      const differences = members ? await this.#check(members) : [];
      if (differences.length === 0 || isLate()) {
        this.costs.push({
          ...after,
          ...this.#longestStalls({ startMs, endMs }, checks),
          event,
          startMs,
          endMs,
          differences,
          cpuSeconds: after.cpuSeconds - before.cpuSeconds,
          mainCpuSeconds: after.mainCpuSeconds - before.mainCpuSeconds,
          receivedBytes: after.receivedBytes - before.receivedBytes,
          sentBytes: after.sentBytes - before.sentBytes,
        });
        return;
      }
      before.cpuSeconds += host.cpuSeconds() - after.cpuSeconds;
      before.mainCpuSeconds += this.#sample().mainCpuSeconds - after.mainCpuSeconds;
      checks.push({ startMs: endMs, endMs: nowMs() });
    }
  }

  async #check(members: readonly number[]): Promise<string[]> {
    const host = this.#host;
    const report = await host.report();
    const { stdout } = await host.lab.exec(host.netns, ['nft', 'list', 'ruleset']);
    await sleep(REPORT_AFTERMATH_MS);
    return listDifferences(report, stdout, members);
  }

  #sample() {
    const host = this.#host;
    const read = (file: string): string =>
      readFileSync(`/proc/${host.router?.pid}/${file}`, 'utf8');
    const counters = /eth0:\s*(.*)/.exec(read('net/dev'))?.[1]?.split(/\s+/) ?? [];
    return {
      cpuSeconds: host.cpuSeconds(),
      mainCpuSeconds: Number.parseInt(read('schedstat'), 10) / 1e9,
      receivedBytes: Number(counters[0]),
      sentBytes: Number(counters[8]),
      residentBytes: host.residentBytes(),
      privateBytes: Number(/RssAnon:\s+(\d+)/.exec(read('status'))?.[1]) * 1024,
    };
  }

  #readStalls() {
    const lines = readFileSync(join(this.#host.folder, 'stalls'), 'utf8').split('\n');
    return lines.map((line) => {
      const [startMs = 0, endMs = 0, busyMs = 0, cpuMs = 0] = line.split(' ').map(Number);
      return { startMs, endMs, busyMs, cpuMs };
    });
  }

  #isQuiet(): boolean {
    const recent = this.#readStalls().filter(({ endMs }) => endMs > nowMs() - QUIET_MS);
    return recent.reduce((sum, { cpuMs }) => sum + cpuMs, 0) < QUIET_CPU_MS;
  }

  #longestStalls(
    period: Period,
    excluded: readonly Period[],
  ): Pick<EventCost, 'stallMs' | 'cpuStall'> {
    let stallMs = 0;
    let cpuStall = { startMs: 0, endMs: 0, cpuMs: 0 };
    for (const { startMs, endMs, busyMs, cpuMs } of this.#readStalls()) {
      const isCounted =
        startMs >= this.connectedMs && endMs > period.startMs && endMs <= period.endMs;
      if (
        !isCounted ||
        excluded.some((interval) => endMs > interval.startMs && startMs < interval.endMs)
      )
        continue;
      stallMs = Math.max(stallMs, busyMs);
      if (cpuMs > cpuStall.cpuMs) cpuStall = { startMs, endMs, cpuMs };
    }
    return { stallMs, cpuStall };
  }
}

/**
 * Runs the benchmark. Returns the router's resource usage for each event, and the time from startup
 * until it allocated its first IP address (Infinity if the allocation timed out).
 */
export async function measureRouter(
  options: RouterMeasurementOptions,
): Promise<{ costs: EventCost[]; firstAddressMs: number }> {
  const { size, timeoutMs, profileDirectory } = options;
  const lab = new Lab();
  const [host, others] = switchedHosts(lab, 2, { kinds: [probedRouter] }).hosts as [Host, Host];
  lab.ip(others.netns, [`route add local ${MEMBER_UNDERLAY} dev lo`]);
  lab.ip(host.netns, [`route add ${MEMBER_UNDERLAY} via ${others.address}`]);
  const argv = [process.execPath, NETWORK_PROCESS, `${size}`, host.name, host.address];
  const network = spawn('ip', ['netns', 'exec', others.netns, ...argv], {
    env: { ...process.env, WEAVE_PASSWORD: PASSWORD },
    stdio: ['ignore', 'inherit', 'inherit', 'ipc'],
  });
  network.on('exit', () => {
    if (!network.killed) throw new Error('the simulated network has exited');
  });
  const command = (name: string) => () => {
    network.send(name);
    return once(network, 'message');
  };
  try {
    const [seedAddress] = await once(network, 'message');
    const meter = new RouterMeter(host, timeoutMs);
    network.once('message', () => {
      meter.connectedMs = nowMs();
    });
    if (profileDirectory !== null) mkdirSync(profileDirectory, { recursive: true });
    const prefix = profileDirectory && join(profileDirectory, `${size}`);
    let firstAddressMs = Number.POSITIVE_INFINITY;
    const start = async (): Promise<void> => {
      const startMs = nowMs();
      await host.startRouter({
        password: PASSWORD,
        peers: [seedAddress],
        args: ['--ipalloc-range', ALLOCATION_CIDR],
        env: {
          BENCH_STALL_LOG: join(host.folder, 'stalls'),
          BENCH_PROFILE: prefix ? `${prefix}.cpuprofile` : '',
        },
      });
      const reply = await host.api('POST', '/ip/first', '', {}, timeoutMs).catch(() => null);
      if (reply?.status === 200) firstAddressMs = nowMs() - startMs;
    };
    const members = Array.from({ length: size + 1 }, (_, index) => index);
    await meter.measure('cold start', start, members.slice(0, size));
    if (meter.costs[0]?.differences.length === 0) {
      await meter.measure('join', command('join'), members);
      await meter.measure('removal', command('remove'), members.toSpliced(REMOVED_MEMBER, 1));
      await meter.measure('full report', () =>
        host.report().then(() => sleep(REPORT_AFTERMATH_MS)),
      );
      if (!options.skipsIdle) await meter.measure('idle minute', () => sleep(60_000));
    }
    if (prefix) await saveProfile(host, meter.costs, prefix);
    return { costs: meter.costs, firstAddressMs };
  } finally {
    network.kill('SIGKILL');
    lab.close();
  }
}

async function saveProfile(host: Host, costs: readonly EventCost[], prefix: string): Promise<void> {
  copyFileSync(host.router?.logPath ?? '', `${prefix}.log`);
  writeFileSync(`${prefix}.report.json`, JSON.stringify(await host.report()));
  await host.stopRouter();
  const profile = JSON.parse(readFileSync(`${prefix}.cpuprofile`, 'utf8'));
  const section = (title: string, { startMs, endMs }: Period): string =>
    `## ${title}\n${summariseProfile(profile, startMs, endMs)}\n`;
  const sections = costs.flatMap((cost) => [
    section(cost.event, cost),
    section(`${cost.event}: longest stall`, cost.cpuStall),
  ]);
  writeFileSync(`${prefix}.txt`, sections.join('\n'));
}
