/**
 * Checks what must hold at every moment, even during a recovery: forbidden connections fail,
 * addresses are unique, and traffic between the nodes that a step does not touch keeps flowing.
 */
import { underLoad } from '../../support/wait.ts';
import { createRandom } from '../random.ts';
import { type Violation, violation } from '../violation.ts';
import { listPaths, type Path, TrafficJudge } from './expected-traffic.ts';
import { isUp, type Model, NODES } from './model.ts';
import type { Step } from './operations.ts';
import { addressesOf } from './probes.ts';
import { orElse } from './router-logs.ts';
import type { Testbed } from './testbed.ts';

const TICK_MS = 100;
const TICKS_PER_UPDATE = 3;
const FORBIDDEN_PROBES_PER_TICK = 5;
/** The longest interruption on an idle machine. An upgrade causes one of about a second. */
const MAX_PAUSE_MS = 3000;

/** A path between pods on two nodes, which is probed at every tick. */
interface Stream {
  readonly path: Path;
  lostInARow: number;
}

export class Monitor {
  /** The longest interruption of a stream during the current step. */
  longestPauseMs = 0;
  readonly #testbed: Testbed;
  readonly #versionsOf: (node: string) => readonly Model[];
  readonly #random = createRandom(0);
  readonly #violations = new Map<string, Violation>();
  readonly #timer: NodeJS.Timeout;
  #model: Model;
  #judge: TrafficJudge;
  #forbidden: readonly Path[] = [];
  #streams: readonly Stream[] = [];
  /** The machines for which `#judge` and `#forbidden` were computed. */
  #machinesKey = '';
  #ticks = 0;

  /** @param versionsOf Returns all versions of the model that a node may be enforcing. */
  constructor(testbed: Testbed, model: Model, versionsOf: (node: string) => readonly Model[]) {
    this.#testbed = testbed;
    this.#model = model;
    this.#versionsOf = versionsOf;
    this.#judge = new TrafficJudge([], versionsOf);
    this.#timer = setInterval(() => this.#tick(), TICK_MS);
  }

  /** Call this before a step runs. */
  beginStep({ model, interrupts = [] }: Step): void {
    const nodes = NODES.filter((node) => isUp(this.#model, node) && !interrupts.includes(node));
    this.#model = model;
    this.#machinesKey = '';
    this.longestPauseMs = 0;
    this.#update();
    const { machines, readyPods } = this.#testbed;
    const open = listPaths(model, machines).filter(
      (path) =>
        path.kind === 'pod' &&
        path.protocol === 'UDP' &&
        this.#judge.mustAnswer(path, model, readyPods),
    );
    this.#streams = nodes.flatMap((a) =>
      nodes.flatMap((b) => {
        const path = open.findLast(({ from, backends }) => {
          return a < b && from.node === a && backends[0]?.node === b;
        });
        const earlier = this.#streams.find((stream) => stream.path.title === path?.title);
        return path === undefined ? [] : { path, lostInARow: earlier?.lostInARow ?? 0 };
      }),
    );
  }

  /** Returns the violations since the last call. */
  takeViolations(): Violation[] {
    const found = [...this.#violations.values()];
    this.#violations.clear();
    return found;
  }

  stop(): void {
    clearInterval(this.#timer);
  }

  #report(kind: string, subject: string, detail: string): void {
    const time = new Date().toISOString().slice(11, 23);
    const key = `${kind} ${subject}`;
    if (this.#violations.has(key)) return;
    this.#violations.set(key, violation(kind, subject, `${detail}, at ${time}`));
  }

  #tick(): void {
    if (this.#ticks++ % TICKS_PER_UPDATE === 0) this.#update();
    for (const stream of this.#streams) void this.#probeStream(stream);
    for (let i = 0; i < Math.min(FORBIDDEN_PROBES_PER_TICK, this.#forbidden.length); i++) {
      void this.#probeForbidden(this.#random.pick(this.#forbidden));
    }
  }

  #update(): void {
    this.#testbed.updateRunningPods(this.#model);
    const { machines } = this.#testbed;
    const key = JSON.stringify(machines);
    if (key === this.#machinesKey) return;
    this.#machinesKey = key;
    const judge = new TrafficJudge(machines, this.#versionsOf);
    this.#judge = judge;
    this.#forbidden = listPaths(this.#model, machines).filter((path) =>
      path.backends.some(({ id }) => judge.judge(path, id) === 'denied'),
    );
    const owners = new Map<string, string>();
    for (const { id, kind, address, netns } of machines) {
      const all = kind === 'node' ? orElse(() => addressesOf(netns, 'weave'), []) : [address];
      for (const used of all) {
        const other = owners.get(used);
        if (other !== undefined) this.#report('duplicate-address', used, `${other} and ${id}`);
        owners.set(used, id);
      }
    }
  }

  async #probeForbidden(path: Path): Promise<void> {
    const judges = [this.#judge];
    const { receiver } = await this.#testbed.prober.probe(path);
    // The next step may have begun while the probe was under way.
    judges.push(this.#judge);
    if (receiver === null || judges.some((judge) => judge.judge(path, receiver) !== 'denied'))
      return;
    const detail = `${path.from.address} to ${path.address}:${path.port}, received by ${receiver}`;
    this.#report(`policy-bypassed:${path.kind}`, path.title, detail);
  }

  async #probeStream(stream: Stream): Promise<void> {
    const { isAnswered } = await this.#testbed.prober.probe(stream.path);
    if (!this.#streams.includes(stream)) return;
    stream.lostInARow = isAnswered ? 0 : stream.lostInARow + 1;
    const pauseMs = stream.lostInARow * TICK_MS;
    this.longestPauseMs = Math.max(this.longestPauseMs, pauseMs);
    if (pauseMs <= underLoad(MAX_PAUSE_MS)) return;
    this.#report('traffic-interrupted', stream.path.title, `no answer for ${pauseMs} ms`);
  }
}
