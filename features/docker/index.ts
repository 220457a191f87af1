/**
 * The entry point of Docker support. The implementation is imported on demand, so a host without a
 * container engine doesn't spend memory on it.
 */

import { DOCKER_PLUGIN_SOCKET_PATHS } from '../../lib/api/host-resource-names.js';
import type { RouterFeature } from '../../lib/api/router-feature.js';
import { DEFAULT_CONTAINER_ENGINE_SOCKETS } from '../../lib/core/container-types.js';
import { isUnprivilegedRelay } from '../../lib/core/io/router-requirements.js';
import type { DockerService, DockerServiceDeps } from './docker-service.js';
import type { DockerConfig } from './options.js';

/** The part of the router's configuration that Docker support reads. */
export interface DockerFeatureConfig {
  readonly docker: DockerConfig;
  readonly bridge: string;
  readonly engineSockets: readonly string[];
}

/**
 * The Docker feature. It does not create the plugin socket until `start` is called, because an
 * engine calls the plugin as soon as the socket exists.
 */
export interface DockerFeature
  extends RouterFeature,
    Pick<
      DockerService,
      'startResolvers' | 'start' | 'prepareHandOver' | 'discard' | 'renumber' | 'hasLostLease'
    > {}

/**
 * Imports the Docker service module ahead of time. This shortens the downtime during an upgrade,
 * because the module is loaded while the old router is still running.
 */
export async function preloadDockerModules({ engineSockets }: DockerFeatureConfig): Promise<void> {
  if (engineSockets.length > 0) await import('./docker-service.js');
}

/** Creates the router's Docker integration. Returns null if no container engine is configured. */
export async function createDockerFeature(
  { docker: config, bridge, engineSockets }: DockerFeatureConfig,
  deps: DockerServiceDeps,
): Promise<DockerFeature | null> {
  if (engineSockets.length === 0) return null;
  // Such a router could not attach any container.
  if (isUnprivilegedRelay()) return null;
  const { DockerService } = await import('./docker-service.js');
  const service = new DockerService({ config, bridge, engineSockets }, deps);
  return {
    report: () => service.report(),
    startResolvers: () => service.startResolvers(),
    start: () => service.start(),
    prepareHandOver: () => service.prepareHandOver(),
    discard: () => service.discard(),
    renumber: (address) => service.renumber(address),
    hasLostLease: (port, workloadId) => service.hasLostLease(port, workloadId),
    stop: () => service.stop(),
  };
}

/**
 * Deletes Weave Net's Docker networks while the router is stopped. Returns an error message for
 * each failure.
 */
export async function removeLeftoverDockerNetworks(): Promise<string[]> {
  const { removeNetworks } = await import('./remove-networks.js');
  return await removeNetworks(DEFAULT_CONTAINER_ENGINE_SOCKETS, DOCKER_PLUGIN_SOCKET_PATHS.mesh);
}
