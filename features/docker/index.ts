/**
 * The entry point of Docker support. The implementation is imported on demand, so a host without a
 * container engine doesn't spend memory on it.
 */

import { DOCKER_PLUGIN_SOCKET_PATHS } from '../../lib/api/host-resource-names.ts';
import type { SharedConfig } from '../../lib/api/router-context.ts';
import { DEFAULT_CONTAINER_ENGINE_SOCKETS } from '../../lib/core/containers.ts';
import { isUnprivilegedRelay } from '../../lib/core/io/router-requirements.ts';
import type { ParentContext } from './context.ts';
import type { DockerService } from './docker-service.ts';
import { listPlacedNames } from './placements/signed-placements.ts';
import type { Linger } from './resolver/resolver-manager.ts';

/**
 * Imports the Docker service module ahead of time. This shortens the downtime during an upgrade,
 * because the module is loaded while the old router is still running.
 */
export async function preloadDockerModules({ engineSockets }: SharedConfig): Promise<void> {
  if (engineSockets.length > 0) await import('./docker-service.ts');
}

/**
 * Starts answering DNS queries in the running containers, and publishes this host's networks. Call
 * this before the previous router exits, because a client waits five seconds before it repeats a
 * lost query. Returns null if no container engine is configured.
 */
export async function startDocker(
  context: ParentContext,
  linger: Linger,
): Promise<DockerService | null> {
  const { members, facts, config } = context;
  // An admin without a container engine also grants the names of placed services.
  if (members !== null) facts.placedNames.provide(() => listPlacedNames(members));
  if (config.engineSockets.length === 0) return null;
  // Such a router could not attach any container.
  if (isUnprivilegedRelay()) return null;
  const { DockerService } = await import('./docker-service.ts');
  return new DockerService(context, linger);
}

/**
 * Restores restart policies and deletes Weave Net's Docker networks while the router is stopped.
 * Returns an error message for each failure.
 */
export async function removeDockerLeftovers(dbPrefixes: readonly string[]): Promise<string[]> {
  const { restoreSavedPolicies } = await import('./placements/restart-policies.ts');
  const { removeNetworks } = await import('./remove-networks.ts');
  return [
    ...(await Promise.all(dbPrefixes.map(restoreSavedPolicies))).flat(),
    ...(await removeNetworks(DEFAULT_CONTAINER_ENGINE_SOCKETS, DOCKER_PLUGIN_SOCKET_PATHS.mesh)),
  ];
}
