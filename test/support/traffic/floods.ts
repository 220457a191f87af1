/** Floods a router's listeners, and measures what that does to its main thread. */
import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { connect } from 'node:net';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { serialize } from 'node:v8';
import { reportDuration } from '../durations.ts';
import type { Host } from '../lab/host.ts';
import { generousTimeoutMs, holdFor, waitFor } from '../wait.ts';

const AGENT = fileURLToPath(new URL('./flood-agent.ts', import.meta.url));

export type Flood =
  | { readonly kind: 'frames'; readonly device: string; readonly frames: readonly Uint8Array[] }
  /** Takes the interface down and up again, as a workload with `NET_ADMIN` can. */
  | { readonly kind: 'link-changes'; readonly device: string }
  | {
      readonly kind: 'datagrams';
      readonly address: string;
      readonly port: number;
      readonly payload: Uint8Array;
    }
  | {
      readonly kind: 'streams';
      readonly address: string;
      readonly port: number;
      /** The local addresses to connect from, in turn. */
      readonly sources?: readonly string[];
      /** The number of concurrent connections. Each one is replaced when it closes. */
      readonly connections: number;
      /** The bytes to send once on each connection. */
      readonly opening?: Uint8Array;
      /** The bytes to send repeatedly, or `reset` to abort each connection immediately. */
      readonly payload: Uint8Array | 'reset';
    };

const RESPONSE_DEADLINE_MS = 10_000;
/** How long a flood lasts at least. It outlasts every burst allowance. */
const FLOOD_MS = 2000;
const PROBE_INTERVAL_MS = 20;
const SAMPLE_INTERVAL_MS = 5;

/** Reads the main thread's CPU time. Source: the kernel's sched-stats.rst. */
function readMainThreadCpuMs({ router }: Host): number {
  const text = readFileSync(`/proc/${router?.pid}/task/${router?.pid}/schedstat`, 'utf8');
  return Number.parseInt(text, 10) / 1e6;
}

/**
 * Sends a trivial API request, and returns the CPU time that the main thread spends before it
 * responds. A flooded router stays busy while this process is stalled, so the result includes only
 * the time in which the request is known to have been both sent and unanswered.
 */
async function measureHoldMs(host: Host): Promise<number> {
  const socket = connect(host.socketPath);
  let isPending = true;
  const finish = (): void => {
    isPending = false;
    socket.destroy();
  };
  socket.on('data', finish).on('error', finish).on('close', finish);
  await new Promise((sent) => socket.write('GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n', sent));
  const sentCpuMs = readMainThreadCpuMs(host);
  const deadlineMs = performance.now() + generousTimeoutMs(RESPONSE_DEADLINE_MS);
  let holdMs = 0;
  while (isPending && performance.now() < deadlineMs) {
    await holdFor(SAMPLE_INTERVAL_MS);
    const cpuMs = readMainThreadCpuMs(host);
    // The event loop reads the socket between a timer and the next immediate.
    await setImmediate();
    if (isPending) holdMs = cpuMs - sentCpuMs;
  }
  socket.destroy();
  return holdMs;
}

/**
 * Floods a router, and asserts that `check` keeps passing. Reports the most CPU time that the main
 * thread spends while one trivial API request waits.
 * @param netnsPath The path of the attacker's network namespace.
 */
export async function assertWithstandsFlood(
  t: TestContext,
  host: Host,
  { netnsPath, flood }: { readonly netnsPath: string; readonly flood: Flood },
  check: () => Promise<unknown>,
): Promise<void> {
  const path = join(host.lab.folder, 'flood');
  writeFileSync(path, serialize(flood));
  const argv = ['nsenter', `--net=${netnsPath}`, process.execPath, AGENT, path];
  const agent = host.lab.start(host.netns, argv, { label: 'flood' });
  await waitFor('the flood', 10_000, () => readFileSync(agent.logPath, 'utf8') !== '');
  const startedMs = performance.now();
  const startedCpuMs = readMainThreadCpuMs(host);
  let longestHoldMs = 0;
  let longestWaitMs = 0;
  const probe = async (): Promise<void> => {
    for (; agent.running(); await holdFor(PROBE_INTERVAL_MS)) {
      const askedMs = performance.now();
      longestHoldMs = Math.max(longestHoldMs, await measureHoldMs(host));
      longestWaitMs = Math.max(longestWaitMs, performance.now() - askedMs);
    }
  };
  const probing = probe();
  try {
    do {
      await holdFor(FLOOD_MS / 10);
      await check();
    } while (performance.now() - startedMs < FLOOD_MS);
    assert.ok(agent.running(), 'the flood ended early');
  } finally {
    const busyMs = readMainThreadCpuMs(host) - startedCpuMs;
    const percent = Math.round((100 * busyMs) / (performance.now() - startedMs));
    agent.kill('SIGKILL');
    await probing;
    writeFileSync(agent.logPath, '');
    const [waitMs, holdMs] = [longestWaitMs, longestHoldMs].map(Math.round);
    t.diagnostic(`main thread ${percent}% busy; API waited ${waitMs} ms, for ${holdMs} ms of CPU`);
  }
  reportDuration('flood-hold', longestHoldMs);
}

/**
 * Returns a valid DNS query of 4 KB whose additional records all point to the question's name,
 * which has 122 labels. A decoder that expands every name does work quadratic in the size.
 */
export function buildPointerQuery(): Buffer {
  const name = `${'\x01a'.repeat(120)}\x05weave\x05local\0`;
  const question = Buffer.from(`${name}\0\x01\0\x01`, 'latin1');
  const cname = Buffer.from('c00c00050001000000000002c00c', 'hex');
  const header = Buffer.from('000101000001000000000000', 'hex');
  const count = Math.floor((4096 - header.length - question.length) / cname.length);
  header.writeUInt16BE(count, 10);
  return Buffer.concat([header, question, ...Array.from({ length: count }, () => cname)]);
}

/** Returns 64 KB of pipelined copies of a DNS query, each with its TCP length prefix. */
export function pipelineDnsQuery(query: Buffer): Buffer {
  const framed = Buffer.concat([Buffer.of(query.length >> 8, query.length & 255), query]);
  return Buffer.alloc(framed.length * Math.floor(65_536 / framed.length), framed);
}
