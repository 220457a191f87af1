#!/usr/bin/env node
/**
 * Benchmarks network policies with 1,000 pods and up to 1,000 policies. It measures the latency
 * from an API server change to the nftables commit, the RTT, the connection setup time and memory
 * usage.
 *
 *   node bench/npc/enforcement.ts [--changes 100] [--json FILE]
 */
import { writeFileSync } from 'node:fs';
import { setTimeout as delay } from 'node:timers/promises';
import { parseProgramOptions } from '../../lib/core/io/developer-tools.ts';
import { NetlinkEventSocket, waitReadable } from '../../lib/sys/netlink/netlink-event-socket.ts';
import { parseNetlinkMessages } from '../../lib/sys/netlink/netlink-message.ts';
import { withNetns } from '../../lib/sys/netns.ts';
import { Lab } from '../../test/support/lab/lab.ts';
import { PolicyBridges } from '../../test/support/policies/kernel/bridges.ts';
import { SeededNumbers } from '../../test/support/traffic/garbage.ts';
import { describeMachine, formatMachineSummary } from '../machine.ts';
import { percentile } from '../report/statistics.ts';
import { PolicyControllerHarness } from './controller.ts';
import {
  BENCH_NAMESPACE_COUNT,
  benchPodAddress,
  buildBenchNamespace,
  buildBenchPod,
  generatePodLabels,
  generateRandomNetworkPolicy,
  POD_PORTS,
  type RawKubernetesObject,
} from './world.ts';

interface Row {
  readonly policies: number;
  /** The median latency from an API server change to the nftables commit. */
  readonly p50Ms: number | null;
  readonly p99Ms: number | null;
  /** The RTT on an established connection, in microseconds. */
  readonly roundTripUs: number;
  /** The time to open a TCP connection, in microseconds. */
  readonly connectUs: number;
  readonly residentMb: number;
}

const PODS = 1000;
const COUNTS = [0, 10, 100, 1000];
const NFTABLES_GROUP = 7;
/**
 * NFT_MSG_NEWGEN, which the kernel sends after each transaction. Source:
 * linux/netfilter/nfnetlink.h.
 */
const NEW_GENERATION = (10 << 8) | 15;
const COMMIT_LIMIT_MS = 20_000;
const PAUSE_MS = 60;
const ROUND_TRIPS = 3000;
const CONNECTIONS = 400;
const SETTLE_MS = 120_000;

const { values } = parseProgramOptions({
  options: {
    changes: { type: 'string', default: '100' },
    json: { type: 'string', default: '' },
  },
});

/**
 * Returns a pod's IP address. Only the first two pods carry traffic. The other pods exist only as
 * Kubernetes API objects.
 */
function podAddress(index: number): string {
  if (index < 2) return benchPodAddress(index, 0);
  return `10.32.${3 + (index >> 7)}.${1 + (index & 127)}`;
}

function pod(
  index: number,
  random: SeededNumbers,
  extra: Record<string, string> = {},
): RawKubernetesObject {
  const labels = {
    ...generatePodLabels(random),
    ...(index < 2 ? { traffic: 'yes' } : {}),
    ...extra,
  };
  return buildBenchPod({ index, address: podAddress(index), labels });
}

/**
 * Returns a NetworkPolicy that selects the two traffic-generating pods and allows all their
 * connections. Its purpose is to make their packets pass through the nftables policy chains.
 */
function trafficPolicy(index: number): RawKubernetesObject {
  return {
    apiVersion: 'networking.k8s.io/v1',
    kind: 'NetworkPolicy',
    metadata: { name: 'traffic', namespace: `ns-${index}`, uid: `traffic-${index}` },
    spec: {
      podSelector: { matchLabels: { traffic: 'yes' } },
      policyTypes: ['Ingress', 'Egress'],
      ingress: [{}],
      egress: [{}],
    },
  };
}

/** Returns a policy whose port depends on `count`, so that each update changes the rules. */
function changingPolicy(count: number): RawKubernetesObject {
  return {
    apiVersion: 'networking.k8s.io/v1',
    kind: 'NetworkPolicy',
    metadata: { name: 'changing', namespace: 'ns-2', uid: 'changing' },
    spec: {
      podSelector: {},
      policyTypes: ['Ingress'],
      ingress: [{ from: [{ podSelector: {} }], ports: [{ port: 1000 + count }] }],
    },
  };
}

class Commits {
  readonly #socket: NetlinkEventSocket;

  constructor(netns: string) {
    this.#socket = withNetns(`/run/netns/${netns}`, () =>
      NetlinkEventSocket.open([NFTABLES_GROUP]),
    );
  }

  forget(): void {
    while (this.#socket.receive() !== 'nothing');
  }

  /** Waits for the next nftables commit and returns its time from `performance.now()`. */
  async next(): Promise<number> {
    const endMs = performance.now() + COMMIT_LIMIT_MS;
    while (performance.now() < endMs) {
      await waitReadable([this.#socket], 1000);
      const nowMs = performance.now();
      for (let got = this.#socket.receive(); got !== 'nothing'; got = this.#socket.receive()) {
        if (got === 'lost') return nowMs;
        const messages = parseNetlinkMessages(Buffer.from(got));
        if (messages.some(({ type }) => type === NEW_GENERATION)) return nowMs;
      }
    }
    throw new Error(`no nftables commit was seen within ${COMMIT_LIMIT_MS} ms`);
  }

  close(): void {
    this.#socket.close();
  }
}

async function measure(policies: number, changes: number): Promise<Row> {
  using lab = new Lab();
  const bridges = new PolicyBridges(lab, 1, POD_PORTS);
  for (const index of [0, 1]) bridges.addPod(podAddress(index), 0);
  await bridges.ready();
  const controller = new PolicyControllerHarness(bridges);
  const random = new SeededNumbers(policies + 1);
  const { api } = controller;
  for (let index = 0; index < BENCH_NAMESPACE_COUNT; index++)
    api.put('namespaces', buildBenchNamespace(index));
  for (let index = 0; index < PODS; index++) api.put('pods', pod(index, random));
  for (let index = 0; index < policies; index++) {
    api.put('networkpolicies', generateRandomNetworkPolicy(index, random));
  }
  if (policies > 0) {
    for (const index of [0, 1]) api.put('networkpolicies', trafficPolicy(index));
  }
  await controller.start();
  await controller.settle(SETTLE_MS);
  const roundTripUs = await bridges.cost('rtt', podAddress(0), podAddress(1), ROUND_TRIPS);
  const connectUs = await bridges.cost('connects', podAddress(0), podAddress(1), CONNECTIONS);
  const times = policies === 0 ? [] : await changeTimes(controller, bridges.netnsOf(0), changes);
  return {
    policies,
    p50Ms: percentile(times, 50),
    p99Ms: percentile(times, 99),
    roundTripUs,
    connectUs,
    residentMb: controller.residentMb(),
  };
}

/**
 * Returns the enforcement latency of each change, alternating between policy and pod label updates.
 */
async function changeTimes(
  controller: PolicyControllerHarness,
  netns: string,
  changes: number,
): Promise<number[]> {
  const { api } = controller;
  const random = new SeededNumbers(7);
  api.put('networkpolicies', changingPolicy(0));
  const selecting = changingPolicy(1);
  api.put('networkpolicies', {
    ...selecting,
    metadata: { ...selecting.metadata, name: 'selecting', uid: 'selecting' },
    spec: { podSelector: { matchLabels: { turn: 'on' } }, policyTypes: ['Egress'] },
  } as RawKubernetesObject);
  await controller.settle(SETTLE_MS);
  const commits = new Commits(netns);
  const times: number[] = [];
  for (let count = 0; count < changes; count++) {
    await controller.settle(SETTLE_MS);
    await delay(PAUSE_MS);
    commits.forget();
    const turn = { turn: (count >> 1) % 2 === 0 ? 'on' : 'off' };
    const startedMs = performance.now();
    if (count % 2 === 0) api.put('networkpolicies', changingPolicy(2 + count));
    else api.put('pods', pod(12, random, turn));
    times.push((await commits.next()) - startedMs);
  }
  commits.close();
  return times;
}

const cell = (value: number | null, digits = 0): string =>
  (value === null ? '–' : value.toFixed(digits)).padStart(11);

const rows: Row[] = [];
console.log(formatMachineSummary(describeMachine(), new Date().toISOString().slice(0, 10)));
console.log(
  `${PODS} pods. Units: policy change latency in ms, RTT and connect time in µs, router RSS in MB`,
);
console.log(' policies  change p50  change p99  round trip     connect      memory');
for (const policies of COUNTS) {
  const row = await measure(policies, Number(values.changes));
  rows.push(row);
  const { p50Ms, p99Ms, roundTripUs, connectUs, residentMb } = row;
  const cells = [cell(p50Ms, 1), cell(p99Ms, 1), cell(roundTripUs), cell(connectUs)];
  console.log(`${`${policies}`.padStart(9)}${cells.join(' ')} ${cell(residentMb)}`);
}
if (values.json !== '') {
  writeFileSync(values.json, `${JSON.stringify({ machine: describeMachine(), rows }, null, 1)}\n`);
}
