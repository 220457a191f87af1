/**
 * Takes snapshots of the network. A whole report costs more with every host, name and rule, so a
 * network in which nothing changes is sampled less often, and then only its links are. Each sample
 * also logs the problems that have begun or ended.
 */
import { setImmediate as nextTurn } from 'node:timers/promises';
import type { RouterStatusReport } from '../../lib/api/status-report.ts';
import { identifyProblem } from '../../lib/core/problem.ts';
import { buildNetworkSnapshot, type NetworkSnapshot } from '../../lib/health/build-overview.ts';

export const SAMPLE_INTERVAL_MS = 10_000;
/** An event needs two consecutive samples that agree, and some of its causes arrive late. */
const SAMPLES_PER_CHANGE = 3;
/** Without changes, the intervals between samples of the links, and between whole ones. */
const QUIET_INTERVALS = 3;
const MAX_INTERVALS = 60;
/**
 * After a whole sample, one interval is skipped for every HOSTS_PER_SKIP hosts. MAX_SKIPS ensures
 * that every minute still gets a sample.
 */
const HOSTS_PER_SKIP = 250;
const MAX_SKIPS = 4;

export interface SampledReporter {
  report(): Promise<RouterStatusReport>;
  reportLinks(): Promise<RouterStatusReport>;
}

export class NetworkSampler {
  readonly #reporter: SampledReporter;
  readonly #countChanges: () => number;
  #changeCount = -1;
  #samplesDue = 0;
  #skips = 0;
  #last: NetworkSnapshot | null = null;
  #intervalsSinceLast = 0;
  /** The hosts' states and the problems in the previous sample of the links. */
  #linkStates = '';

  constructor(reporter: SampledReporter, countChanges: () => number) {
    this.#reporter = reporter;
    this.#countChanges = countChanges;
  }

  /** Makes the next samples whole ones. */
  wake(): void {
    this.#samplesDue = SAMPLES_PER_CHANGE;
  }

  /** Call this every `SAMPLE_INTERVAL_MS`. Returns null if no sample is due. */
  async sample(): Promise<NetworkSnapshot | null> {
    if (this.#skips-- > 0) return null;
    const count = this.#countChanges();
    if (count !== this.#changeCount) this.wake();
    this.#changeCount = count;
    const last = this.#last;
    if (last === null || this.#samplesDue > 0 || ++this.#intervalsSinceLast >= MAX_INTERVALS)
      return await this.#sampleAll();
    return this.#intervalsSinceLast % QUIET_INTERVALS === 0 ? await this.#sampleLinks(last) : null;
  }

  async #sampleAll(): Promise<NetworkSnapshot> {
    this.#samplesDue = Math.max(0, this.#samplesDue - 1);
    const report = await this.#reporter.report();
    await nextTurn();
    const snapshot = buildNetworkSnapshot(report);
    // An event must not be confirmed by a copy of the sample that first showed it.
    if (this.#last !== null && describeStates(snapshot) !== describeStates(this.#last)) this.wake();
    [this.#last, this.#intervalsSinceLast] = [snapshot, 0];
    this.#skips = Math.min(MAX_SKIPS, Math.floor(snapshot.hosts.length / HOSTS_PER_SKIP));
    await nextTurn();
    return snapshot;
  }

  async #sampleLinks(last: NetworkSnapshot): Promise<NetworkSnapshot> {
    const links = buildNetworkSnapshot(await this.#reporter.reportLinks());
    const before = this.#linkStates;
    this.#linkStates = describeStates(links);
    if (this.#linkStates !== before) return await this.#sampleAll();
    const paths = new Map(links.hosts.map(({ name, path }) => [name, path]));
    const hosts = last.hosts.map((host) => ({ ...host, path: paths.get(host.name) ?? null }));
    return { ...last, hosts };
  }
}

const describeStates = ({ hosts, problems }: NetworkSnapshot): string =>
  [
    ...hosts.map(({ name, state, level }) => `${name} ${state} ${level}`),
    ...problems.map(identifyProblem),
  ].join();
