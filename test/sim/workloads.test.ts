/**
 * The book of a host's workloads in a random life: containers start, end and are removed, the
 * engine and the router come and go, and miss what happens meanwhile. `SIM_SEED` repeats a run.
 *
 *   containers, each with an interface ── host ── their engine, and one that has none ── book
 */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  NO_WISH,
  type StoredWorkload,
  WorkloadBook,
  type WorkloadBookAction,
} from '../../workloads/registry/workload-book.js';
import { searchSize } from '../support/thoroughness.js';
import { forSeeds, type SeededRandom } from './world/seeded-random.js';

const SECOND = 1000;
const COUNT = 6;
const STEPS = 400;

interface Container {
  readonly id: string;
  state: 'running' | 'stopped' | 'gone';
  /** The host's end of its interface; null: its namespace has none. */
  port: string | null;
  /** The user has attached it, and not detached since. */
  isWanted: boolean;
}

class World {
  readonly containers: readonly Container[];
  /** Addresses by container, as the allocator has stored them. */
  readonly held = new Map<string, string>();
  readonly names = new Set<string>();
  /** Attaching takes the router a moment, in which other things happen. */
  #pending: (() => void)[] = [];
  /** The kernel removes the ports of a namespace seconds after its end. */
  #lingering: { readonly port: string; readonly untilMs: number }[] = [];
  #stored: readonly StoredWorkload[] = [];
  #book: WorkloadBook | null = null;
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
    const one = random.pick(this.containers);
    const happens = random.below(12);
    if (happens < 3) this.#start(one);
    else if (happens < 5) this.#end(one, 'stopped');
    else if (happens === 5 && random.chance(0.3)) this.#end(one, 'gone');
    else if (happens < 9) {
      // Commands for one workload wait for each other.
      this.#finishPending();
      if (happens < 8) this.#attachByUser(one);
      else this.#detachByUser(one);
    } else if (happens === 9) this.#switchEngine(!this.#isEngineUp);
    else if (happens === 10) this.#book = null;
    else this.#startRouter();
    if (random.chance(0.5)) this.#finishPending();
    this.pass(random.below(4) === 0 ? 40 * SECOND : random.below(6 * SECOND));
  }

  #finishPending(): void {
    for (const finish of this.#pending.splice(0)) finish();
  }

  /** Everything works again, and enough time passes. */
  settle(): void {
    this.#switchEngine(true);
    this.#startRouter();
    this.pass(90 * SECOND);
  }

  pass(ms: number): void {
    for (const endMs = this.#nowMs + ms; this.#nowMs < endMs; ) {
      if (ms > 60 * SECOND) this.#finishPending();
      this.#nowMs = Math.min(endMs, this.#nowMs + 5 * SECOND);
      this.#drive((book) => book.handleInterfaces(this.#interfaces(), this.#nowMs));
    }
  }

  #interfaces(): ReadonlySet<string> {
    this.#lingering = this.#lingering.filter(({ untilMs }) => untilMs > this.#nowMs);
    const present = this.containers.flatMap(({ port }) => port ?? []);
    return new Set([...present, ...this.#lingering.map(({ port }) => port)]);
  }

  #startRouter(): void {
    if (this.#book !== null) return;
    this.#isListed = false;
    const stateOf = (id: string) => this.containers.find((one) => one.id === id)?.state ?? 'gone';
    this.#book = new WorkloadBook(this.#stored, {
      containerState: (id, engine) => {
        if (this.#isListed) return stateOf(id);
        return engine === null && this.#random.chance(0.5) ? 'gone' : null;
      },
      engineOf: (id) => (this.#isListed && stateOf(id) !== 'gone' ? 'theirs' : null),
      namespaceExists: () => false,
    });
    const portOf = (id: string) => this.containers.find((one) => one.id === id)?.port ?? null;
    const holders = new Map([...this.held.keys()].map((id) => [id, portOf(id)]));
    this.#drive((book) => book.begin(holders, this.#interfaces(), this.#nowMs));
    for (const id of this.names) if (!this.#book.isAttached(id)) this.names.delete(id);
    this.#switchEngine(this.#isEngineUp);
  }

  #switchEngine(isUp: boolean): void {
    this.#isEngineUp = isUp;
    this.#isListed = isUp && this.#book !== null;
    // The other engine has been reached.
    if (!this.#isListed && this.#random.chance(0.5)) return;
    const present = new Map(
      this.containers.map(({ id, port }) => [port ?? 'none', [this.held.get(id) ?? '']]),
    );
    this.#drive((book) => book.handleListed(present, this.#nowMs));
  }

  #tell(kind: 'started' | 'died' | 'destroyed', { id }: Container): void {
    if (this.#isListed) this.#drive((book) => book.handleContainer({ kind, id }, this.#nowMs));
  }

  #start(one: Container): void {
    if (one.state !== 'stopped') return;
    one.state = 'running';
    this.#tell('started', one);
  }

  #end(one: Container, state: 'stopped' | 'gone'): void {
    if (one.state === 'gone') return;
    const wasRunning = one.state === 'running';
    if (one.port !== null) {
      const untilMs = this.#nowMs + this.#random.below(8 * SECOND);
      this.#lingering.push({ port: one.port, untilMs });
    }
    Object.assign(one, { state, port: null });
    if (wasRunning) this.#tell('died', one);
    if (state === 'gone') {
      one.isWanted = false;
      this.#tell('destroyed', one);
    }
  }

  #attachByUser(one: Container): void {
    // Its engine says where it is.
    if (one.state !== 'running' || this.#book === null || !this.#isListed) return;
    const cidr = this.#attach(one, [this.held.get(one.id) ?? 'net:default']);
    one.isWanted = true;
    this.#drive((book) => book.wish(one.id, { ...NO_WISH, cidrs: [cidr] }));
  }

  #detachByUser(one: Container): void {
    const cidr = this.held.get(one.id);
    if (one.port === null || cidr === undefined || this.#book === null) return;
    Object.assign(one, { port: null, isWanted: false });
    this.held.delete(one.id);
    this.names.delete(one.id);
    this.#drive((book) => book.detach(one.id, [cidr], true));
  }

  /** Allocates, and makes the interface. @throws {Error} with a code, as the router does */
  #attach(one: Container, [wanted = '']: readonly string[]): string {
    const taken = new Set([...this.held].flatMap(([id, cidr]) => (id === one.id ? [] : [cidr])));
    if (taken.has(wanted)) throw Object.assign(new Error('taken'), { code: 'ipam-not-free' });
    const free = Array.from({ length: COUNT + 1 }, (_, index) => `10.0.0.${index + 1}/24`);
    const cidr = wanted.startsWith('net:')
      ? (this.held.get(one.id) ?? (free.find((each) => !taken.has(each)) as string))
      : wanted;
    one.port ??= `p${++this.#ports}`;
    this.held.set(one.id, cidr);
    this.names.add(one.id);
    this.#drive((book) => book.expect(one.id, one.port));
    return cidr;
  }

  #drive(input: (book: WorkloadBook) => void): void {
    const book = this.#book;
    if (book === null) return;
    input(book);
    for (let next = book.pollAction(); next !== null; next = book.pollAction()) {
      this.#perform(next, book);
    }
  }

  #perform(action: WorkloadBookAction, book: WorkloadBook): void {
    if (action.type === 'save') {
      this.#stored = structuredClone(book.list());
      return;
    }
    const one = this.containers.find(({ id }) => id === action.id) as Container;
    const runs = one.state === 'running' && one.port !== null;
    if (action.type === 'ended') {
      assert.ok(!runs, 'a running workload has lost its names');
      this.names.delete(one.id);
    } else if (action.type === 'release-addresses') {
      assert.ok(!runs, 'a running workload has lost its address');
      this.held.delete(one.id);
    } else {
      // A router that ends meanwhile attaches nothing.
      this.#pending.push(() => {
        if (this.#book === book) this.#attachAgain(one, action.addresses, book);
      });
    }
  }

  #attachAgain(one: Container, addresses: readonly string[], book: WorkloadBook): void {
    try {
      const ended = Object.assign(new Error('ended'), { code: 'container-not-running' });
      if (one.state !== 'running') throw ended;
      const cidr = this.#attach(one, addresses);
      this.#drive(() => book.handleAttached(one.id, [cidr], this.#nowMs));
    } catch (error) {
      const { code, message: text } = error as Error & { code: string };
      if (code === undefined || error instanceof assert.AssertionError) throw error;
      this.#drive(() => book.handleRefused(one.id, { code, text }, this.#nowMs));
    }
  }
}

test('who runs keeps address and names, who has ended gives them back, whatever is missed', () => {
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
      assert.equal(new Set(world.held.values()).size, expected.length, 'an address is held twice');
      assert.ok(
        expected.every(({ port }) => port !== null),
        'attached',
      );
    }
  });
});
