/**
 * Attaches containers that were created through the Docker API proxy of Weave Net 2. They are
 * recognised by their entry point, `/w/w`, which delays the container's command until it has an
 * overlay interface and a multicast route, so they cannot start unless the router attaches them.
 *
 * When such a container is first seen running, its network settings are saved in the workload
 * registry. The registry then attaches it on every start, as it does after `weave attach`.
 * Source: docs/weave-net-2/docker.md 3.
 */
import { toSafeWord } from '../../../lib/core/untrusted-text.js';
import type { WorkloadRegistryRunner } from '../../../workloads/registry/registry-runner.js';
import {
  type AttachSpec,
  EMPTY_ATTACH_SPEC,
} from '../../../workloads/registry/workload-registry.js';
import type { DockerContainerConfig, DockerEngineClient } from '../engine-client.js';

export const WAIT_ENTRY_POINT = '/w/w';
const WAIT_MOUNT_POINT = '/w';
const VARIABLE = 'WEAVE_CIDR=';

export class ProxiedContainers {
  readonly #engines: DockerEngineClient;
  readonly #workloads: WorkloadRegistryRunner;

  constructor(engines: DockerEngineClient, workloads: WorkloadRegistryRunner) {
    this.#engines = engines;
    this.#workloads = workloads;
  }

  /** Handles a container start event. */
  async handleStarted(id: string): Promise<void> {
    if (this.#workloads.registry.getSpec(id) !== null) return;
    for (const socket of await this.#engines.runningSockets()) {
      const container = await this.#engines.container(socket, id);
      if (container !== null) this.attachIfNew(container);
    }
  }

  /** Attaches a running container that uses `/w/w`, unless the registry already knows it. */
  attachIfNew(container: DockerContainerConfig): void {
    const workloads = this.#workloads;
    const { id } = container;
    const spec = deriveAttachSpec(container);
    const isKnown = workloads.registry.getSpec(id) !== null || workloads.registry.isDetached(id);
    if (spec === null || isKnown || workloads.containerState(id) !== 'running') return;
    workloads.addSpec(id, spec);
    workloads.handleRestarted(id);
  }
}

/**
 * Returns a container's overlay network settings, or null if the container was not created through
 * the proxy or should not be attached.
 */
function deriveAttachSpec(container: DockerContainerConfig): AttachSpec | null {
  const { entryPoint, env, networkMode, mounts, hasOwnHostsEntry } = container;
  // An image can set its own entry point, WEAVE_CIDR and volumes, but it cannot declare a
  // read-only mount. Requiring that mount stops an image from attaching itself to the overlay.
  if (entryPoint !== WAIT_ENTRY_POINT || !mounts.get(WAIT_MOUNT_POINT)?.isReadOnly) return null;
  if (!['', 'default', 'bridge', 'none'].includes(networkMode)) return null;
  const args = parseWeaveCidrVariable(env);
  if (args === null) return null;
  const cidrs = args.length === 0 ? ['net:default'] : args.map((arg) => arg.replace(/^ip:/, ''));
  const editsHosts = !hasOwnHostsEntry && !mounts.has('/etc/hosts');
  return {
    ...EMPTY_ATTACH_SPEC,
    cidrs,
    hasStaticAddresses: cidrs.some((cidr) => !cidr.startsWith('net:')),
    multicastRoute: true,
    hosts: editsHosts ? { own: true, others: [] } : null,
  };
}

/**
 * Splits a container's WEAVE_CIDR environment variable into a list of addresses, which use the same
 * syntax as the arguments of `weave attach`. Returns null if the value is `none`.
 */
export function parseWeaveCidrVariable(env: readonly string[]): readonly string[] | null {
  const given = env.findLast((line) => line.startsWith(VARIABLE));
  const value = given?.slice(VARIABLE.length).trim() ?? '';
  // An image can set the variable, and an error about it is printed on the user's terminal.
  return value === 'none' ? null : value.split(/\s+/).flatMap((arg) => toSafeWord(arg) || []);
}
