/**
 * What Weave Net 2 has left on this host. Its API proxy made containers with a program that waits,
 * for ever if need be, until they have an interface `ethwe` with a route for multicast: they are
 * attached at each start, like those of `weave attach`. Its router must not start any more.
 */
import type { Env } from '../../core/env.js';
import type { BookRunner } from '../../workloads/registry/book-runner.js';
import { NO_WISH } from '../../workloads/registry/workload-book.js';
import type { DockerEngines } from '../docker-engines.js';
import { wantedAddresses } from '../proxy-rules.js';

const WAITING_PROGRAM = '/w/w';
/** In the container that `weave stop` leaves behind. */
const ROUTER = '/home/weave/weaver';
const KEY = 'router of Weave Net 2';

export interface OriginalContainersDeps {
  readonly engines: Pick<DockerEngines, 'startedBy'>;
  readonly workloads: Pick<BookRunner, 'containerState' | 'restarted' | 'wish'> & {
    readonly book: Pick<BookRunner['book'], 'wishOf' | 'isDetached'>;
  };
  readonly env: Env;
}

export class OriginalContainers {
  /** Containers are attached unless they say otherwise; see `--no-default-ipalloc`. */
  readonly #isDefault: boolean;
  readonly #deps: OriginalContainersDeps;

  constructor(isDefault: boolean, deps: OriginalContainersDeps) {
    this.#isDefault = isDefault;
    this.#deps = deps;
  }

  /** Its router may still start, until its container is removed. */
  get hasRouter(): boolean {
    return this.#deps.env.health.of(KEY).length > 0;
  }

  /** To be called when an engine's list of containers was read. @throws {WeaveError} */
  async follow(): Promise<void> {
    const { engines, workloads } = this.#deps;
    const { health } = this.#deps.env;
    const found = await engines.startedBy([WAITING_PROGRAM, ROUTER]);
    const router = found.find(({ program, restarts }) => program === ROUTER && restarts);
    const text =
      `Docker starts the container "${router?.name}" with the router of Weave Net 2 again and again, ` +
      `at the latest when the host boots; remove it with "docker rm -f ${router?.name}"`;
    health.set(KEY, router === undefined ? null : text);
    for (const { id, program, env, mode } of found) {
      const isKnown = workloads.book.wishOf(id) !== null || workloads.book.isDetached(id);
      if (program !== WAITING_PROGRAM || isKnown) continue;
      const wanted = wantedAddresses(env, mode, this.#isDefault);
      if (wanted === null) continue;
      const cidrs = wanted.length === 0 ? ['net:default'] : wanted;
      const isExact = !cidrs.some((cidr) => cidr.startsWith('net:'));
      workloads.wish(id, { ...NO_WISH, cidrs, isExact, multicastRoute: true });
      // Not awaited: its address may have to wait for other hosts, and the next one has its own.
      if (workloads.containerState(id) === 'running') void workloads.restarted(id);
    }
  }
}
