/**
 * Measures convergence time, traffic, memory and CPU time in one simulated network during startup,
 * joins, failures and a partition. The routers run the real state machines; the clock and the
 * network are simulated.
 */
import assert from 'node:assert/strict';
import type { DnsNameRegistry } from '../../dns/name-registry.ts';
import { encodeUtf8 } from '../../lib/core/bytes.ts';
import type { PeerName } from '../../lib/core/peer-name.ts';
import { addNames, SimAllocator } from '../../test/sim/world/machines.ts';
import { SeededRandom } from '../../test/sim/world/seeded-random.ts';
import { SimNetwork } from '../../test/sim/world/sim-network.ts';
import type { SimNode } from '../../test/sim/world/sim-node.ts';

const MINUTE_MS = 60_000;
const CHECK_MS = 100;
const LIMIT_MS = 10 * MINUTE_MS;
/**
 * How long to wait before measuring an idle network. Connections that are only needed at startup
 * close after one minute.
 */
const SETTLING_MS = 1.5 * MINUTE_MS;
/** How long to keep measuring traffic after the network has converged following a change. */
const AFTERMATH_MS = 10_000;
/**
 * How many batches of DNS names are registered to measure the traffic per name. Within a batch,
 * each name is registered by a different host.
 */
const NAME_ROUNDS = 3;
const NAMES_IN_ROUND = 30;
/** The number of initial peers that each host is given at startup. */
const KNOWN_HOSTS = 3;
/**
 * The number of workloads that are created before the measurements begin. Each has a DNS name and
 * an IP address.
 */
const WORKLOADS = 30;
/** The duration of the partition, which is long enough for connections to time out. */
const PARTITION_MS = 2 * MINUTE_MS;
const LOSS = 0.05;
const PASSWORD = encodeUtf8('wfvAwt7sj');

export interface ScaleSimulationResult {
  readonly hosts: number;
  /** The largest number of connections on any host. */
  readonly links: number;
  /** The time from startup until every host has a route to every other host. */
  readonly oneMeshMs: number;
  /** The time until all hosts have learned about a new host. */
  readonly newcomerMs: number;
  /** The time until all hosts have removed a failed host. */
  readonly deadMs: number;
  /** The time to reconverge after 20% of the hosts fail simultaneously. */
  readonly fifthMs: number;
  /** The time to reconverge after the two halves of a partitioned network are reconnected. */
  readonly healedMs: number;
  /**
   * The time until all hosts have learned about a new host, while the network loses 5% of packets.
   */
  readonly lossyMs: number;
  /** The bytes that an idle host sends per minute. */
  readonly idleBytes: number;
  /** The average number of bytes that each host sends when one DNS name is added to the network. */
  readonly nameBytes: number;
  readonly newcomerBytes: number;
  readonly deadBytes: number;
  /** The control plane's heap usage per host. */
  readonly heapBytes: number;
  /** The CPU time of an idle host per simulated minute. */
  readonly idleCpuMs: number;
  /** The CPU time per host from startup to convergence. */
  readonly startCpuMs: number;
}

export interface ScaleSimulationDeps {
  /** Runs the garbage collector and returns the heap usage in bytes. */
  readonly heapUsed: () => number;
  /** Returns the CPU time of this process in milliseconds. */
  readonly cpuMs: () => number;
  /**
   * Called with each intermediate result, to show progress. Large networks take minutes to
   * simulate.
   */
  readonly onProgress: (done: string) => void;
}

export interface ScaleSimulationOptions {
  readonly hosts: number;
  readonly seed: number;
  /** Whether the hosts also run IPAM. */
  readonly allocates: boolean;
}

interface Host {
  readonly node: SimNode;
  readonly names: DnsNameRegistry;
  /** The host's IP allocator, or null if the host only relays IPAM gossip. */
  readonly allocator: SimAllocator | null;
}

class ScaleSimulation {
  readonly network: SimNetwork;
  readonly hosts: Host[] = [];
  idleBytesPerMs = 0;
  readonly #allocates: boolean;

  constructor({ seed, allocates }: ScaleSimulationOptions) {
    this.#allocates = allocates;
    const random = new SeededRandom(seed);
    const latency = { minLatencyMs: 0.2, maxLatencyMs: 0.8 };
    const options = { ...latency, blockProbability: 0, cutsWrites: false };
    this.network = new SimNetwork(random, { ...options, password: PASSWORD });
  }

  get living(): SimNode[] {
    return this.hosts.map(({ node }) => node).filter(({ alive }) => alive);
  }

  /** Starts a host and connects it to a few random running hosts. */
  start(name: number): Host {
    const node = this.network.addNode({ name: name as PeerName, channels: [] });
    const names = addNames(node);
    const host = { node, names, allocator: this.#allocates ? new SimAllocator(node) : null };
    const { random } = this.network;
    const others = this.living;
    this.hosts.push(host);
    if (others.length === 0) return host;
    const known = Array.from({ length: KNOWN_HOSTS }, () => random.pick(others));
    host.node.connect([...new Set(known)]);
    return host;
  }

  bytes(): number {
    return this.hosts.reduce((sum, { node }) => sum + node.bytesSent, 0);
  }

  /**
   * Reports whether the mesh has converged, which means that every running host has exactly the
   * running hosts in its topology and routing table.
   */
  isConverged(): boolean {
    const nodes = this.living;
    return nodes.every(
      ({ mesh }) =>
        mesh.topology.peers.size === nodes.length && mesh.routes.unicast.size === nodes.length - 1,
    );
  }

  /**
   * Runs the simulation until `condition` holds. Returns the elapsed milliseconds, or NaN on
   * timeout.
   */
  until(condition: () => boolean): number {
    const { network } = this;
    const startMs = network.nowMs;
    while (!condition()) {
      if (network.nowMs - startMs > LIMIT_MS) return Number.NaN;
      network.run(CHECK_MS);
    }
    return network.nowMs - startMs;
  }

  /**
   * Calls `act` to change the network, and runs the simulation until `isKnown` returns true.
   * Returns the elapsed time and the extra bytes that the change caused each host to send. Normal
   * idle traffic is subtracted from the byte count.
   */
  change(act: () => void, isKnown: () => boolean): { ms: number; bytes: number } {
    const startMs = this.network.nowMs;
    const before = this.bytes();
    act();
    const ms = this.until(isKnown);
    this.network.run(AFTERMATH_MS);
    const idle = this.idleBytesPerMs * (this.network.nowMs - startMs);
    return { ms, bytes: Math.max(0, this.bytes() - before - idle) / this.hosts.length };
  }
}

const seconds = (ms: number): string => `${(ms / 1000).toFixed(1)} s`;
const kilobytes = (bytes: number): string => `${(bytes / 1000).toFixed(1)} KB`;

export function runScaleSimulation(
  options: ScaleSimulationOptions,
  deps: ScaleSimulationDeps,
): ScaleSimulationResult {
  const { hosts: count } = options;
  const { cpuMs, heapUsed, onProgress } = deps;
  const heapBefore = heapUsed();
  const cpuBefore = cpuMs();
  const simulation = new ScaleSimulation(options);
  const { network, hosts } = simulation;
  for (let name = 1; name <= count; name++) simulation.start(name);
  const oneMeshMs = simulation.until(() => simulation.isConverged());
  const startCpuMs = (cpuMs() - cpuBefore) / count;
  onProgress(`mesh converged after ${seconds(oneMeshMs)}`);
  for (const host of hosts.slice(0, WORKLOADS)) {
    const { names, node } = host;
    const record = { type: 'A', data: `10.40.${node.name >> 8}.${node.name & 255}` } as const;
    names.register(`host${node.name}.weave.local.`, `c${node.name}`, record);
    host.allocator?.allocate('workload');
  }
  network.run(SETTLING_MS);
  if (options.allocates) {
    const addresses = new Set(hosts.flatMap(({ allocator }) => allocator?.addresses ?? []));
    assert.equal(
      addresses.size,
      Math.min(count, WORKLOADS),
      'every workload needs its own address',
    );
  }

  const bytesBefore = simulation.bytes();
  const idleCpuBefore = cpuMs();
  network.run(MINUTE_MS);
  const idleBytes = (simulation.bytes() - bytesBefore) / count;
  const idleCpuMs = (cpuMs() - idleCpuBefore) / count;
  simulation.idleBytesPerMs = (idleBytes * count) / MINUTE_MS;
  const heapBytes = (heapUsed() - heapBefore) / count;
  onProgress(
    `idle traffic ${kilobytes(idleBytes)}/min per host, heap ${kilobytes(heapBytes)} per host`,
  );
  const links = Math.max(
    ...simulation.living.map(({ mesh }) => mesh.topology.self.connections.size),
  );

  const costs: number[] = [];
  for (let round = 0; round < NAME_ROUNDS; round++) {
    const origins = hosts.slice(-NAMES_IN_ROUND);
    const dnsName = ({ node }: Host): string => `new${round}-${node.name}.weave.local.`;
    const register = (): void => {
      for (const [index, origin] of origins.entries()) {
        const record = { type: 'A', data: `10.41.${round}.${index}` } as const;
        origin.names.register(dnsName(origin), `n${round}`, record);
      }
    };
    const isKnown = () =>
      hosts.every(({ names }) =>
        origins.every((origin) => [...names.table.lookUp(dnsName(origin))].length === 1),
      );
    costs.push(simulation.change(register, isKnown).bytes / origins.length);
  }
  // Use the median of the batches, because one batch may be inflated by rekeying traffic. All hosts
  // start at the same time, so they also rekey at about the same time.
  const nameBytes = costs.sort((a, b) => a - b)[NAME_ROUNDS >> 1] as number;
  onProgress(`each host sent ${nameBytes.toFixed(0)} bytes per new DNS name`);
  const joined = simulation.change(
    () => simulation.start(count + 1),
    () => simulation.isConverged(),
  );
  const died = simulation.change(
    () => hosts[count >> 1]?.node.kill(),
    () => simulation.isConverged(),
  );
  onProgress(
    `mesh converged ${seconds(joined.ms)} after a host joined; each host sent ${kilobytes(joined.bytes)}`,
  );
  onProgress(
    `host failure detected after ${seconds(died.ms)}, ${kilobytes(died.bytes)} sent per host`,
  );
  network.loss = LOSS;
  const lossy = simulation.change(
    () => simulation.start(count + 2),
    () => simulation.isConverged(),
  );
  network.loss = 0;
  onProgress(`with packet loss, mesh converged ${seconds(lossy.ms)} after a host joined`);
  const fifth = simulation.change(
    () => {
      for (const [i, node] of simulation.living.entries()) if (i % 5 === 0) node.kill();
    },
    () => simulation.isConverged(),
  );
  onProgress(`mesh reconverged ${seconds(fifth.ms)} after 20% of the hosts failed`);
  const { living } = simulation;
  const half = living.length >> 1;
  network.partition(living.slice(0, half), living.slice(half));
  network.run(PARTITION_MS);
  network.heal();
  const healedMs = simulation.until(() => simulation.isConverged());
  onProgress(`mesh reconverged ${seconds(healedMs)} after the partition healed`);
  return {
    lossyMs: lossy.ms,
    fifthMs: fifth.ms,
    healedMs,
    hosts: count,
    links,
    oneMeshMs,
    idleBytes,
    nameBytes,
    heapBytes,
    idleCpuMs,
    startCpuMs,
    newcomerMs: joined.ms,
    newcomerBytes: joined.bytes,
    deadMs: died.ms,
    deadBytes: died.bytes,
  };
}
