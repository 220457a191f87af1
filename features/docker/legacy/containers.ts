/**
 * Attaches containers that were created through the Docker API proxy of Weave Net 2. They are
 * recognised by their entry point, `/w/w`, which delays the container's command until it has an
 * overlay interface and a multicast route, so they cannot start unless the router attaches them.
 *
 * When such a container is first seen running, its network settings are saved in the workload
 * registry. The registry then attaches it on every start, as it does after `weave attach`.
 *
 * This file also reports the Weave Net 2 router container, which still exists after `weave stop`.
 * Source: spec/weave-net-2/docker.md 3.
 */

import { errorText } from '../../../lib/core/errors.ts';
import { OwnedFact } from '../../../lib/core/facts.ts';
import { fixByCommand, type Problem } from '../../../lib/core/problem.ts';
import { sh } from '../../../lib/core/shell.ts';
import { toSafeWord } from '../../../lib/core/untrusted-text.ts';
import {
  type AttachSpec,
  EMPTY_ATTACH_SPEC,
} from '../../../workloads/registry/workload-registry.ts';
import type { DockerContext } from '../context.ts';
import type { DockerContainerConfig } from '../engine-client.ts';
import { LEGACY_ROUTER_RESTARTS } from '../problems.ts';

const ROUTER_ENTRY_POINT = '/home/weave/weaver';
const WAIT_ENTRY_POINT = '/w/w';
const WAIT_MOUNT_POINT = '/w';
const VARIABLE = 'WEAVE_CIDR=';

export class LegacyContainers {
  /**
   * Whether the containers must be listed again. A failed request may have hidden one that is
   * waiting to be attached, and no event reports a change of the router's restart policy.
   */
  readonly needsScan = new OwnedFact(false);
  readonly #context: DockerContext;
  /** The Weave Net 2 router that Docker is set to restart, as of the last scan. */
  #router: DockerContainerConfig | null = null;

  constructor(context: DockerContext) {
    this.#context = context;
    context.env.health.watch(() => this.#router && createLegacyRouterWarning(this.#router));
  }

  /** Finds the router container, and the containers that are waiting to be attached. */
  async scan(): Promise<void> {
    this.needsScan.value = false;
    try {
      const found = await this.#context.engines.findByEntryPoint([
        WAIT_ENTRY_POINT,
        ROUTER_ENTRY_POINT,
      ]);
      this.#router =
        found.find((each) => each.entryPoint === ROUTER_ENTRY_POINT && each.hasRestartPolicy) ??
        null;
      this.needsScan.value ||= this.#router !== null;
      for (const container of found) this.#attachIfNew(container);
    } catch (error) {
      this.#scanLater(error);
    }
  }

  async handleStarted(id: string): Promise<void> {
    const { workloads, engines } = this.#context;
    if (workloads.registry.getSpec(id) !== null) return;
    try {
      for (const socket of await engines.runningSockets()) {
        const container = await engines.container(socket, id);
        if (container !== null) this.#attachIfNew(container);
      }
    } catch (error) {
      this.#scanLater(error);
    }
  }

  #scanLater(error: unknown): void {
    this.needsScan.value = true;
    this.#context.env.log.warn('failed to inspect Docker containers; retrying', {
      error: errorText(error),
    });
  }

  /** Attaches a running container that uses `/w/w`, unless the registry already knows it. */
  #attachIfNew(container: DockerContainerConfig): void {
    const { workloads } = this.#context;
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

function createLegacyRouterWarning(router: DockerContainerConfig): Problem {
  return LEGACY_ROUTER_RESTARTS.create(
    'Docker',
    `Docker will keep restarting the Weave Net 2 router in container "${router.name}", including at boot`,
    fixByCommand(sh`docker rm -f ${router.name}`, sh`remove it with "docker rm -f ${router.name}"`),
  );
}
