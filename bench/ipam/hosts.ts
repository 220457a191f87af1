#!/usr/bin/env node
/**
 * Measures the IP allocation rate over the control API on one host and on three hosts, and the time
 * from a cold start to the first address. With --real, the same run also measures Weave Net 2. The
 * last table shows how latency depends on the number of allocated addresses (full-table.ts).
 *
 *    node bench/ipam/hosts.ts [--rounds 3] [--count 1000] [--real PATH] [--json FILE]
 */
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { Agent, type IncomingMessage, request } from 'node:http';
import { availableParallelism, cpus } from 'node:os';
import { text } from 'node:stream/consumers';
import { findProgram, parseProgramOptions } from '../../lib/core/io/developer-tools.ts';
import { waitFullMesh } from '../../test/support/e2e.ts';
import { type Host, ownRouter, type RouterKind } from '../../test/support/lab/host.ts';
import { Lab } from '../../test/support/lab/lab.ts';
import { legacyRouter } from '../../test/support/lab/real-router.ts';
import { switchedHosts } from '../../test/support/lab/topologies.ts';
import { FINE_INTERVAL_MS, waitFor } from '../../test/support/wait.ts';
import { median } from '../report/statistics.ts';
import { type AllocationLatency, measureAllocationLatency } from './full-table.ts';

const HOSTS = 3;
const CONCURRENCY = 32;
const ARGS = ['--ipalloc-range', '10.32.0.0/12', '--ipalloc-init', `consensus=${HOSTS}`];
const FIRST_DEADLINE_MS = 60_000;

interface Contender {
  readonly label: string;
  readonly kind: RouterKind;
}

interface Round {
  readonly contender: string;
  /** The time from starting the first router until every host has allocated an address. */
  readonly firstAddressMs: number;
  /** Allocations per second on one host, with one request at a time. */
  readonly oneByOne: number;
  readonly oneHost: number;
  readonly threeHosts: number;
}

const { values: options } = parseProgramOptions({
  options: {
    rounds: { type: 'string', default: '3' },
    count: { type: 'string', default: '1000' },
    real: { type: 'string', default: '' },
    json: { type: 'string', default: '' },
  },
});

function missingRequirements(): string[] {
  const missing = ['ip', 'nft', 'unshare'].filter((tool) => findProgram(tool) === null);
  if (process.getuid?.() !== 0) missing.push('root');
  return missing;
}

async function allocate(host: Host, ident: string, agent: Agent): Promise<string> {
  const call = request({
    socketPath: host.socketPath,
    method: 'POST',
    path: `/ip/${ident}`,
    agent,
  });
  const [response] = (await once(call.end(), 'response')) as [IncomingMessage];
  const body = await text(response);
  if (response.statusCode !== 200) throw new Error(`${host.label}: ${response.statusCode} ${body}`);
  return body;
}

/** Allocates `count` addresses over keep-alive connections and returns them. */
async function load(
  host: Host,
  prefix: string,
  count: number,
  concurrency: number,
): Promise<string[]> {
  const agent = new Agent({ keepAlive: true, maxSockets: concurrency });
  const addresses: string[] = [];
  let next = 0;
  const work = async (): Promise<void> => {
    while (next < count) {
      const ident = `${prefix}-${next}`;
      next += 1;
      addresses.push(await allocate(host, ident, agent));
    }
  };
  await Promise.all(Array.from({ length: concurrency }, work));
  agent.destroy();
  return addresses;
}

async function perSecond(work: () => Promise<string[]>, all: string[]): Promise<number> {
  const startedMs = performance.now();
  const given = await work();
  all.push(...given);
  return (given.length * 1000) / (performance.now() - startedMs);
}

/**
 * Starts all routers concurrently and returns the milliseconds until each has allocated an address.
 */
async function timeFirstAllocation(hosts: readonly Host[]): Promise<number> {
  const startedMs = performance.now();
  for (const [index, host] of hosts.entries()) {
    const peers = hosts.slice(0, index).map(({ address }) => address);
    host.spawnRouter({ args: ARGS, peers });
  }
  const agent = new Agent();
  await Promise.all(
    hosts.map((host) =>
      // Retry until the API is listening. The request then blocks until IPAM reaches consensus.
      waitFor(
        `address on ${host.label}`,
        FIRST_DEADLINE_MS,
        () => allocate(host, 'first', agent),
        FINE_INTERVAL_MS,
      ),
    ),
  );
  return performance.now() - startedMs;
}

async function measure({ label, kind }: Contender, count: number): Promise<Round> {
  using lab = new Lab();
  const { hosts } = switchedHosts(lab, HOSTS, { kinds: repeatKind(kind) });
  const firstAddressMs = await timeFirstAllocation(hosts);
  await waitFullMesh(hosts);
  const [h1] = hosts as [Host];
  const all: string[] = [];
  const oneByOne = await perSecond(() => load(h1, 'a', count / 4, 1), all);
  const oneHost = await perSecond(() => load(h1, 'b', count, CONCURRENCY), all);
  const threeHosts = await perSecond(async () => {
    const given = await Promise.all(hosts.map((host) => load(host, 'c', count, CONCURRENCY)));
    return given.flat();
  }, all);
  if (new Set(all).size !== all.length)
    throw new Error(`the ${label} router allocated the same address twice`);
  return { contender: label, firstAddressMs, oneByOne, oneHost, threeHosts };
}

const repeatKind = (kind: RouterKind): RouterKind[] => new Array<RouterKind>(HOSTS).fill(kind);

const ROWS: readonly { readonly key: keyof Omit<Round, 'contender'>; readonly label: string }[] = [
  { key: 'firstAddressMs', label: 'cold start to first address, ms' },
  { key: 'oneByOne', label: 'allocations/s, 1 host, sequential' },
  { key: 'oneHost', label: `allocations/s, 1 host, ${CONCURRENCY} concurrent` },
  { key: 'threeHosts', label: `allocations/s, 3 hosts, ${CONCURRENCY} concurrent` },
];

function printTable(rounds: readonly Round[], labels: readonly string[]): void {
  const head = labels.map((label) => label.padStart(12)).join('');
  console.log(`\n${'median of all rounds'.padEnd(40)}${head}`);
  for (const { key, label } of ROWS) {
    const cells = labels.map((contender) => {
      const values = rounds.filter((round) => round.contender === contender);
      return median(values.map((round) => round[key]))?.toFixed(0) ?? '-';
    });
    console.log(`${label.padEnd(40)}${cells.map((cell) => cell.padStart(12)).join('')}`);
  }
}

function printTables(tables: readonly AllocationLatency[]): void {
  console.log(
    '\naddresses in use      allocate, ms   release, ms   (sequential, with disk writes)',
  );
  for (const { addresses, allocateMs, releaseMs } of tables) {
    const cells = [allocateMs, releaseMs].map((ms) => ms.toFixed(2).padStart(14)).join('');
    console.log(`${`${addresses}`.padStart(16)}    ${cells}`);
  }
}

const missing = missingRequirements();
if (missing.length > 0) {
  console.error(`this benchmark requires: ${missing.join(', ')}`);
  process.exit(2);
}
const contenders: Contender[] = [{ label: 'Weave Net 3', kind: ownRouter }];
if (options.real !== '') {
  contenders.push({ label: 'Weave Net 2', kind: legacyRouter(options.real, { allocates: true }) });
}
const rounds: Round[] = [];
for (let index = 1; index <= Number(options.rounds); index += 1) {
  // Measure Weave Net 3 and Weave Net 2 alternately, so that background load affects them equally.
  for (const contender of contenders) {
    const round = await measure(contender, Number(options.count));
    rounds.push(round);
    const cells = ROWS.map(({ key }) => `${key} ${round[key].toFixed(0)}`);
    console.log(`round ${index} ${contender.label.padEnd(11)} ${cells.join(', ')}`);
  }
}
printTable(
  rounds,
  contenders.map(({ label }) => label),
);
const tables = await measureAllocationLatency();
printTables(tables);
const machine = {
  cpu: cpus()[0]?.model ?? '',
  processors: availableParallelism(),
  node: process.version,
};
if (options.json !== '')
  writeFileSync(options.json, `${JSON.stringify({ machine, rounds, tables })}\n`);
