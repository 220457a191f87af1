/**
 * One simulated network of a given size, from its start to the death of a host, and what that
 * takes. Routers are the product's own machines; time, sockets and datagrams are simulated.
 */
import { utf8 } from '../../core/bytes.js';
import type { PeerName } from '../../core/peer-name.js';
import type { Names } from '../../dns/names.js';
import { addNames, SimAllocator } from '../../test/sim/world/machines.js';
import { SeededRandom } from '../../test/sim/world/seeded-random.js';
import { SimNetwork } from '../../test/sim/world/sim-network.js';
import type { SimNode } from '../../test/sim/world/sim-node.js';

const MINUTE_MS = 60_000;
const CHECK_MS = 100;
const LIMIT_MS = 10 * MINUTE_MS;
/** Connections that only the start needed end after a minute. */
const SETTLING_MS = 1.5 * MINUTE_MS;
/** After each change, to see all that it causes. */
const AFTERMATH_MS = 10_000;
/** Rounds in which names are registered, each on a host of its own. */
const NAME_ROUNDS = 3;
const NAMES_IN_ROUND = 30;
/** Others that each host is given when it starts. */
const KNOWN_HOSTS = 3;
/** With a name and an address each: the cost of having them is measured by one name more. */
const WORKLOADS = 30;
/** Longer than routers wait for each other. */
const PARTITION_MS = 2 * MINUTE_MS;
const LOSS = 0.05;
const PASSWORD = utf8('wfvAwt7sj');

export interface Growth {
  readonly hosts: number;
  /** Links of the host that has most. */
  readonly links: number;
  /** Until every host knows and reaches every other one. */
  readonly oneMeshMs: number;
  /** Until all know it. */
  readonly newcomerMs: number;
  /** Until all have dropped a host that died. */
  readonly deadMs: number;
  /** Until those left are one mesh after a fifth of all hosts has died at once. */
  readonly fifthMs: number;
  /** Until two halves that could not see each other are one mesh. */
  readonly healedMs: number;
  /** As newcomerMs, while 5 % of all packets get lost. */
  readonly lossyMs: number;
  /** Bytes sent per host and minute while nothing happens. */
  readonly idleBytes: number;
  /** Bytes sent per host because of one new name, one new host, and one that died. */
  readonly nameBytes: number;
  readonly newcomerBytes: number;
  readonly deadBytes: number;
  /** Of the control plane, per host. */
  readonly heapBytes: number;
  /** Processor time per host and simulated minute while nothing happens. */
  readonly idleCpuMs: number;
  /** Processor time per host until there is one mesh. */
  readonly startCpuMs: number;
}

export interface GrowthModules {
  /** Bytes in use after a collection of garbage. */
  readonly heapUsed: () => number;
  /** Processor time of this process, milliseconds. */
  readonly cpuMs: () => number;
  /** Large networks take minutes. @param done what has been measured, per host */
  readonly onProgress: (done: string) => void;
}

export interface GrowthOptions {
  readonly hosts: number;
  readonly seed: number;
  /**
   * Hosts also allocate addresses. Any two allocators shake hands, so a start costs each host some
   * messages for every other one, and most of the time here.
   */
  readonly allocates: boolean;
}

interface Host {
  readonly node: SimNode;
  readonly names: Names;
  /** null: it only relays what allocators say. */
  readonly allocator: SimAllocator | null;
}

class Measured {
  readonly network: SimNetwork;
  readonly hosts: Host[] = [];
  idleBytesPerMs = 0;
  readonly #allocates: boolean;

  constructor({ seed, allocates }: GrowthOptions) {
    this.#allocates = allocates;
    const random = new SeededRandom(seed);
    const latency = { minLatencyMs: 0.2, maxLatencyMs: 0.8 };
    const options = { ...latency, blockProbability: 0, cutsWrites: false };
    this.network = new SimNetwork(random, { ...options, password: PASSWORD });
  }

  get living(): SimNode[] {
    return this.hosts.map(({ node }) => node).filter(({ alive }) => alive);
  }

  /** The host is given some that live. */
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

  /** All know and reach all that live, and nobody else. */
  isOne(): boolean {
    const nodes = this.living;
    return nodes.every(
      ({ mesh }) =>
        mesh.topology.peers.size === nodes.length && mesh.routes.unicast.size === nodes.length - 1,
    );
  }

  /** @returns how long it took; NaN if it never happened. */
  until(condition: () => boolean): number {
    const { network } = this;
    const startMs = network.nowMs;
    while (!condition()) {
      if (network.nowMs - startMs > LIMIT_MS) return Number.NaN;
      network.run(CHECK_MS);
    }
    return network.nowMs - startMs;
  }

  /** @returns milliseconds until all know of the change, and the bytes that it caused per host. */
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

export function grow(options: GrowthOptions, modules: GrowthModules): Growth {
  const { hosts: count } = options;
  const { cpuMs, heapUsed, onProgress } = modules;
  const heapBefore = heapUsed();
  const cpuBefore = cpuMs();
  const world = new Measured(options);
  const { network, hosts } = world;
  for (let name = 1; name <= count; name++) world.start(name);
  const oneMeshMs = world.until(() => world.isOne());
  const startCpuMs = (cpuMs() - cpuBefore) / count;
  onProgress(`one mesh after ${seconds(oneMeshMs)}`);
  for (const host of hosts.slice(0, WORKLOADS)) {
    const { names, node } = host;
    const record = { type: 'A', data: `10.40.${node.name >> 8}.${node.name & 255}` } as const;
    names.register(`host${node.name}.weave.local.`, `c${node.name}`, record);
    host.allocator?.allocate('workload');
  }
  network.run(SETTLING_MS);

  const [bytesBefore, idleCpuBefore] = [world.bytes(), cpuMs()];
  network.run(MINUTE_MS);
  const idleBytes = (world.bytes() - bytesBefore) / count;
  const idleCpuMs = (cpuMs() - idleCpuBefore) / count;
  world.idleBytesPerMs = (idleBytes * count) / MINUTE_MS;
  const heapBytes = (heapUsed() - heapBefore) / count;
  onProgress(`${kilobytes(idleBytes)} in an idle minute, heap ${kilobytes(heapBytes)}`);
  const links = Math.max(...world.living.map(({ mesh }) => mesh.topology.self.connections.size));

  const costs: number[] = [];
  for (let round = 0; round < NAME_ROUNDS; round++) {
    const authors = hosts.slice(-NAMES_IN_ROUND);
    const nameOf = ({ node }: Host): string => `new${round}-${node.name}.weave.local.`;
    const register = (): void => {
      for (const [index, author] of authors.entries()) {
        const record = { type: 'A', data: `10.41.${round}.${index}` } as const;
        author.names.register(nameOf(author), `n${round}`, record);
      }
    };
    const isKnown = () =>
      hosts.every(({ names }) =>
        authors.every((author) => [...names.table.lookUp(nameOf(author))].length === 1),
      );
    costs.push(world.change(register, isKnown).bytes / authors.length);
  }
  // The median: all hosts have started at once, so they all renew their keys during one of these.
  const nameBytes = costs.sort((a, b) => a - b)[NAME_ROUNDS >> 1] as number;
  onProgress(`${nameBytes.toFixed(0)} bytes for a new name`);
  const joined = world.change(
    () => world.start(count + 1),
    () => world.isOne(),
  );
  const died = world.change(
    () => hosts[count >> 1]?.node.kill(),
    () => world.isOne(),
  );
  onProgress(`newcomer known after ${seconds(joined.ms)}, ${kilobytes(joined.bytes)}`);
  onProgress(`death known after ${seconds(died.ms)}, ${kilobytes(died.bytes)}`);
  network.loss = LOSS;
  const lossy = world.change(
    () => world.start(count + 2),
    () => world.isOne(),
  );
  network.loss = 0;
  onProgress(`with loss, newcomer known after ${seconds(lossy.ms)}`);
  const fifth = world.change(
    () => {
      for (const [i, node] of world.living.entries()) if (i % 5 === 0) node.kill();
    },
    () => world.isOne(),
  );
  onProgress(`one mesh ${seconds(fifth.ms)} after the death of a fifth`);
  const { living } = world;
  const half = living.length >> 1;
  network.partition(living.slice(0, half), living.slice(half));
  network.run(PARTITION_MS);
  network.heal();
  const healedMs = world.until(() => world.isOne());
  onProgress(`one mesh ${seconds(healedMs)} after two halves see each other`);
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
