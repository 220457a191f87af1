/**
 * Handles containers that Weave Net 2 left on this host.
 *
 * Containers created through the Weave Net 2 API proxy have an entry point that blocks until an
 * `ethwe` interface with a multicast route exists. They are therefore attached on every start, as
 * if by `weave attach`. This module also warns if Docker is set to restart the Weave Net 2 router.
 */
import type { Env } from '../../core/env.js';
import type { WorkloadRegistryRunner } from '../../workloads/registry/registry-runner.js';
import { EMPTY_ATTACH_SPEC } from '../../workloads/registry/workload-registry.js';
import type { DockerEngineClient } from '../docker-engines.js';
import { parseWeaveCidrVariable } from '../proxy-rules.js';

const WEAVEWAIT_ENTRY_POINT = '/w/w';
/**
 * The entry point of the Weave Net 2 router container. That container still exists after `weave
 * stop`.
 */
const ROUTER_ENTRY_POINT = '/home/weave/weaver';
const WARNING_KEY = 'Weave Net 2 router';

export interface LegacyContainerScannerDeps {
  readonly engines: Pick<DockerEngineClient, 'findByEntryPoint'>;
  readonly workloads: Pick<WorkloadRegistryRunner, 'containerState' | 'restarted' | 'addSpec'> & {
    readonly registry: Pick<WorkloadRegistryRunner['registry'], 'getSpec' | 'isDetached'>;
  };
  readonly env: Env;
}

export class LegacyContainerScanner {
  /**
   * Whether to attach containers that don't set the WEAVE_CIDR environment variable. The
   * `--no-default-ipalloc` option sets this to false.
   */
  readonly #isDefault: boolean;
  readonly #deps: LegacyContainerScannerDeps;

  constructor(isDefault: boolean, deps: LegacyContainerScannerDeps) {
    this.#isDefault = isDefault;
    this.#deps = deps;
  }

  /** Whether a Weave Net 2 router container with a restart policy still exists. */
  get hasRouter(): boolean {
    return this.#deps.env.health.get(WARNING_KEY).length > 0;
  }

  /**
   * Scans the engines for legacy containers and registers them for attachment. Call this whenever
   * an engine's containers have been listed.
   * @throws {WeaveError} If an engine request fails.
   */
  async scan(): Promise<void> {
    const { engines, workloads } = this.#deps;
    const { health } = this.#deps.env;
    const found = await engines.findByEntryPoint([WEAVEWAIT_ENTRY_POINT, ROUTER_ENTRY_POINT]);
    const router = found.find(
      ({ program, restarts }) => program === ROUTER_ENTRY_POINT && restarts,
    );
    const text = `Docker will keep restarting the Weave Net 2 router in container "${router?.name}", including at boot; remove it with "docker rm -f ${router?.name}"`;
    health.set(WARNING_KEY, router === undefined ? null : text);
    for (const { id, program, env, mode } of found) {
      const isKnown = workloads.registry.getSpec(id) !== null || workloads.registry.isDetached(id);
      if (program !== WEAVEWAIT_ENTRY_POINT || isKnown) continue;
      const wanted = parseWeaveCidrVariable(env, mode, this.#isDefault);
      if (wanted === null) continue;
      const cidrs = wanted.length === 0 ? ['net:default'] : wanted;
      const isExact = !cidrs.some((cidr) => cidr.startsWith('net:'));
      workloads.addSpec(id, { ...EMPTY_ATTACH_SPEC, cidrs, isExact, multicastRoute: true });
      // Attach the running container in the background. Allocating its address may have to wait for
      // other hosts, and that must not delay the remaining containers.
      if (workloads.containerState(id) === 'running') void workloads.restarted(id);
    }
  }
}
