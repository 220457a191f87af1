/**
 * Tests the workload registry with random event sequences. Containers start, stop and are removed,
 * while the container engine and the router go down and miss events. The host also has a second
 * engine with no containers. Set `SIM_SEED` to repeat a run.
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  EMPTY_ATTACH_SPEC,
  type StoredWorkload,
  WorkloadRegistry,
  type WorkloadRegistryAction,
} from '../../../workloads/registry/workload-registry.ts';
import { searchSize } from '../../support/thoroughness.ts';
import { forSeeds, type SeededRandom } from '../world/seeded-random.ts';

const SECOND = 1000;
const COUNT = 6;
const STEPS = 400;

interface Container {
  readonly id: string;
  state: 'running' | 'stopped' | 'gone';
  /**
   * Name of the host end of the container's veth pair, or null if the container has no interface.
   */
  port: string | null;
  /** Whether the user has attached the container and not detached it since. */
  isWanted: boolean;
}

class World {
  readonly containers: readonly Container[];
  /** The address that the allocator has stored for each container. */
  readonly held = new Map<string, string>();
  readonly names = new Set<string>();
  /** Attach operations in progress. Other events can happen before they complete. */
  #pending: (() => void)[] = [];
  /** Bridge ports of deleted namespaces. The kernel takes a few seconds to remove them. */
  #lingering: { readonly port: string; readonly untilMs: number }[] = [];
  #stored: readonly StoredWorkload[] = [];
  #registry: WorkloadRegistry | null = null;
  #isEngineUp = true;
  #isListed = false;
  #nowMs = 0;
  #ports = 0;
  readonly #random: SeededRandom;

  constructor(random: SeededRandom) {
    this.#random = random;
    this.containers = Array.from({ length: COUNT }, (_, index) => ({
      id: `${index}`.repeat(64),
      state: 'stopped',
      port: null,
      isWanted: false,
    }));
    this.#startRouter();
  }

  step(): void {
    const random = this.#random;
    const container = random.pick(this.containers);
    const roll = random.below(12);
    if (roll < 3) this.#start(container);
    else if (roll < 5) this.#end(container, 'stopped');
    else if (roll === 5 && random.chance(0.3)) this.#end(container, 'gone');
    else if (roll < 9) {
      // Commands for the same workload are serialised.
      this.#finishPending();
      if (roll < 8) this.#attachByUser(container);
      else this.#detachByUser(container);
    } else if (roll === 9) this.#switchEngine(!this.#isEngineUp);
    else if (roll === 10) this.#registry = null;
    else this.#startRouter();
    if (random.chance(0.5)) this.#finishPending();
    this.pass(random.below(4) === 0 ? 40 * SECOND : random.below(6 * SECOND));
  }

  #finishPending(): void {
    for (const finish of this.#pending.splice(0)) finish();
  }

  /** Brings the engine and the router back up and lets the registry converge. */
  settle(): void {
    this.#switchEngine(true);
    this.#startRouter();
    this.pass(90 * SECOND);
  }

  pass(ms: number): void {
    for (const endMs = this.#nowMs + ms; this.#nowMs < endMs;) {
      if (ms > 60 * SECOND) this.#finishPending();
      this.#nowMs = Math.min(endMs, this.#nowMs + 5 * SECOND);
      this.#drive((registry) => registry.handleLivenessCheck(this.#interfaces(), this.#nowMs));
    }
  }

  #interfaces(): ReadonlySet<string> {
    this.#lingering = this.#lingering.filter(({ untilMs }) => untilMs > this.#nowMs);
    const present = this.containers.flatMap(({ port }) => port ?? []);
    return new Set([...present, ...this.#lingering.map(({ port }) => port)]);
  }

  #startRouter(): void {
    if (this.#registry !== null) return;
    this.#isListed = false;
    const stateOf = (id: string) =>
      this.containers.find((container) => container.id === id)?.state ?? 'gone';
    this.#registry = new WorkloadRegistry(this.#stored, {
      containerState: (id, engine) => {
        if (this.#isListed) return stateOf(id);
        return engine === null && this.#random.chance(0.5) ? 'gone' : null;
      },
      engineOf: (id) => (this.#isListed && stateOf(id) !== 'gone' ? 'theirs' : null),
      namespaceExists: () => false,
    });
    const portOf = (id: string) =>
      this.containers.find((container) => container.id === id)?.port ?? null;
    const owners = new Map([...this.held.keys()].map((id) => [id, portOf(id)]));
    this.#drive((registry) => registry.begin(owners, this.#interfaces(), this.#nowMs));
    for (const id of this.names) if (!this.#registry.isAttached(id)) this.names.delete(id);
    this.#switchEngine(this.#isEngineUp);
  }

  #switchEngine(isUp: boolean): void {
    this.#isEngineUp = isUp;
    this.#isListed = isUp && this.#registry !== null;
    // Even when this engine is down, the second engine may report its container list.
    if (!this.#isListed && this.#random.chance(0.5)) return;
    const present = new Map(
      this.containers.map(({ id, port }) => [port ?? 'none', [this.held.get(id) ?? '']]),
    );
    this.#drive((registry) => registry.handleListed(present, this.#nowMs));
  }

  #emit(kind: 'started' | 'died' | 'destroyed', { id }: Container): void {
    if (this.#isListed)
      this.#drive((registry) => registry.handleContainer({ kind, id }, this.#nowMs));
  }

  #start(container: Container): void {
    if (container.state !== 'stopped') return;
    container.state = 'running';
    this.#emit('started', container);
  }

  #end(container: Container, state: 'stopped' | 'gone'): void {
    if (container.state === 'gone') return;
    const wasRunning = container.state === 'running';
    if (container.port !== null) {
      const untilMs = this.#nowMs + this.#random.below(8 * SECOND);
      this.#lingering.push({ port: container.port, untilMs });
    }
    Object.assign(container, { state, port: null });
    if (wasRunning) this.#emit('died', container);
    if (state === 'gone') {
      container.isWanted = false;
      this.#emit('destroyed', container);
    }
  }

  #attachByUser(container: Container): void {
    // Attaching requires the engine, which provides the container's network namespace.
    if (container.state !== 'running' || this.#registry === null || !this.#isListed) return;
    const cidr = this.#attach(container, [this.held.get(container.id) ?? 'net:default']);
    container.isWanted = true;
    this.#drive((registry) =>
      registry.addSpec(container.id, { ...EMPTY_ATTACH_SPEC, cidrs: [cidr] }),
    );
  }

  #detachByUser(container: Container): void {
    const cidr = this.held.get(container.id);
    if (container.port === null || cidr === undefined || this.#registry === null) return;
    Object.assign(container, { port: null, isWanted: false });
    this.held.delete(container.id);
    this.names.delete(container.id);
    this.#drive((registry) => registry.detach(container.id, [cidr], true));
  }

  /**
   * Allocates an address and creates the interface.
   * @throws {Error} With code `ipam-not-free` if the address is taken, as the router does.
   */
  #attach(container: Container, [wanted = '']: readonly string[]): string {
    const taken = new Set(
      [...this.held].flatMap(([id, cidr]) => (id === container.id ? [] : [cidr])),
    );
    if (taken.has(wanted)) throw Object.assign(new Error('taken'), { code: 'ipam-not-free' });
    const free = Array.from({ length: COUNT + 1 }, (_, index) => `10.0.0.${index + 1}/24`);
    const cidr = wanted.startsWith('net:')
      ? (this.held.get(container.id) ?? (free.find((each) => !taken.has(each)) as string))
      : wanted;
    container.port ??= `p${++this.#ports}`;
    this.held.set(container.id, cidr);
    this.names.add(container.id);
    this.#drive((registry) => registry.expectWorkload(container.id, container.port));
    return cidr;
  }

  #drive(input: (registry: WorkloadRegistry) => void): void {
    const registry = this.#registry;
    if (registry === null) return;
    input(registry);
    for (let next = registry.pollAction(); next !== null; next = registry.pollAction()) {
      this.#perform(next, registry);
    }
  }

  #perform(action: WorkloadRegistryAction, registry: WorkloadRegistry): void {
    if (action.type === 'save') {
      this.#stored = structuredClone(registry.list());
      return;
    }
    const container = this.containers.find(({ id }) => id === action.id) as Container;
    const runs = container.state === 'running' && container.port !== null;
    if (action.type === 'ended' || action.type === 'remove-names') {
      assert.ok(!runs, 'a running workload has lost its names');
      this.names.delete(container.id);
    } else if (action.type === 'release-addresses') {
      assert.ok(!runs, 'a running workload has lost its address');
      this.held.delete(container.id);
    } else {
      // Skip the attach if the router has exited in the meantime.
      this.#pending.push(() => {
        if (this.#registry === registry) this.#reattach(container, action.addresses, registry);
      });
    }
  }

  #reattach(container: Container, addresses: readonly string[], registry: WorkloadRegistry): void {
    try {
      const ended = Object.assign(new Error('ended'), { code: 'container-not-running' });
      if (container.state !== 'running') throw ended;
      const cidr = this.#attach(container, addresses);
      this.#drive(() => registry.handleAttached(container.id, [cidr], this.#nowMs));
    } catch (error) {
      const { code, message: text } = error as Error & { code: string };
      if (code === undefined || error instanceof assert.AssertionError) throw error;
      this.#drive(() => registry.handleRefused(container.id, { code, text }, this.#nowMs));
    }
  }
}

test('only running containers keep their addresses and DNS names, even if container engine events are missed', () => {
  forSeeds(50_000, searchSize(100, 5_000), (random) => {
    const world = new World(random);
    for (let step = 0; step < STEPS; step++) {
      world.step();
      if (step % 40 !== 39) continue;
      world.settle();
      const expected = world.containers.filter(
        ({ isWanted, state }) => isWanted && state === 'running',
      );
      const ids = expected.map(({ id }) => id[0]).join('');
      const sorted = (all: Iterable<string>): string =>
        [...all]
          .map((id) => id[0])
          .sort()
          .join('');
      assert.equal(sorted(world.held.keys()), ids, 'addresses');
      assert.equal(sorted(world.names), ids, 'names');
      assert.equal(
        new Set(world.held.values()).size,
        expected.length,
        'an address was allocated twice',
      );
      assert.ok(
        expected.every(({ port }) => port !== null),
        'every workload is attached',
      );
    }
  });
});
