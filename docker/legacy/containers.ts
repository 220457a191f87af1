/**
 * Handles containers that Weave Net 2 left on this host.
 *
 * Containers created through its API proxy have an entry point that blocks until an `ethwe`
 * interface with a multicast route exists. They are therefore attached on every start, as if by
 * `weave attach`. This module also warns if Docker is set to restart the Weave Net 2 router.
 */
import type { Env } from '../../core/env.js';
import type { BookRunner } from '../../workloads/registry/book-runner.js';
import { NO_WISH } from '../../workloads/registry/workload-book.js';
import type { DockerEngines } from '../docker-engines.js';
import { wantedAddresses } from '../proxy-rules.js';

const WEAVEWAIT_ENTRY_POINT = '/w/w';
/** The entry point of the Weave Net 2 router container, which `weave stop` does not remove. */
const ROUTER_ENTRY_POINT = '/home/weave/weaver';
const WARNING_KEY = 'Weave Net 2 router';

export interface OriginalContainersDeps {
  readonly engines: Pick<DockerEngines, 'startedBy'>;
  readonly workloads: Pick<BookRunner, 'containerState' | 'restarted' | 'wish'> & {
    readonly book: Pick<BookRunner['book'], 'wishOf' | 'isDetached'>;
  };
  readonly env: Env;
}

export class OriginalContainers {
  /** Whether containers without WEAVE_CIDR are attached. See `--no-default-ipalloc`. */
  readonly #isDefault: boolean;
  readonly #deps: OriginalContainersDeps;

  constructor(isDefault: boolean, deps: OriginalContainersDeps) {
    this.#isDefault = isDefault;
    this.#deps = deps;
  }

  /** Whether a Weave Net 2 router container with a restart policy still exists. */
  get hasRouter(): boolean {
    return this.#deps.env.health.of(WARNING_KEY).length > 0;
  }

  /**
   * Scans the engines for legacy containers and registers them for attachment. Call this whenever
   * an engine's containers have been listed.
   * @throws {WeaveError} If an engine request fails.
   */
  async follow(): Promise<void> {
    const { engines, workloads } = this.#deps;
    const { health } = this.#deps.env;
    const found = await engines.startedBy([WEAVEWAIT_ENTRY_POINT, ROUTER_ENTRY_POINT]);
    const router = found.find(
      ({ program, restarts }) => program === ROUTER_ENTRY_POINT && restarts,
    );
    const text = `Docker will keep restarting the Weave Net 2 router in container "${router?.name}", including at boot; remove it with "docker rm -f ${router?.name}"`;
    health.set(WARNING_KEY, router === undefined ? null : text);
    for (const { id, program, env, mode } of found) {
      const isKnown = workloads.book.wishOf(id) !== null || workloads.book.isDetached(id);
      if (program !== WEAVEWAIT_ENTRY_POINT || isKnown) continue;
      const wanted = wantedAddresses(env, mode, this.#isDefault);
      if (wanted === null) continue;
      const cidrs = wanted.length === 0 ? ['net:default'] : wanted;
      const isExact = !cidrs.some((cidr) => cidr.startsWith('net:'));
      workloads.wish(id, { ...NO_WISH, cidrs, isExact, multicastRoute: true });
      // Don't await this: allocation may block on other hosts, which must not delay the remaining
      // containers.
      if (workloads.containerState(id) === 'running') void workloads.restarted(id);
    }
  }
}
