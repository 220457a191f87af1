/**
 * The entry point of Docker support: the network plugin and the Docker API proxy. The implementation
 * is imported on demand, so a host without a container engine doesn't spend memory on it.
 */
import type { Feature } from '../api/feature.js';
import type { DockerService, DockerServiceDeps, DockerServiceOptions } from './docker-service.js';
import type { DockerConfig } from './options.js';
import type { PluginSocket } from './plugin-server.js';
import { dockerReport } from './report.js';
import { dockerRoutes } from './routes.js';

/** `start` is a second phase, because an engine calls the plugin as soon as its socket exists. */
export interface Docker extends Feature, Pick<DockerService, 'start' | 'discard' | 'renumber'> {}

export interface ManagedPluginSocket extends Feature {
  readonly socket: PluginSocket;
}

/**
 * Opens the plugin's socket ahead of everything else, because an engine that runs the router as a
 * managed plugin waits only a few seconds for it. Returns null if the router is not a managed plugin.
 */
export async function openManagedPluginSocket({
  managed,
  globalSocket,
}: DockerConfig): Promise<ManagedPluginSocket | null> {
  if (managed === null || globalSocket === null) return null;
  const { PluginSocket } = await import('./plugin-server.js');
  const socket = await PluginSocket.listen(globalSocket);
  return { socket, stop: () => socket.close() };
}

/** Imports the implementation early, so that doing so doesn't lengthen the pause of an upgrade. */
export async function preloadDocker({
  engineSockets,
}: Pick<DockerServiceOptions, 'engineSockets'>): Promise<void> {
  if (engineSockets.length > 0) await import('./docker-service.js');
}

/** Creates the feature. Returns null if no container engine is configured. */
export async function createDocker(
  options: DockerServiceOptions,
  deps: DockerServiceDeps,
): Promise<Docker | null> {
  if (options.engineSockets.length === 0 && options.config.managed === null) return null;
  const { DockerService } = await import('./docker-service.js');
  const service = new DockerService(options, deps);
  return {
    routes: dockerRoutes(service),
    report: () => ({ ...dockerReport(service.status()), counters: service.counters }),
    start: () => service.start(),
    discard: () => service.discard(),
    renumber: (address) => service.renumber(address),
    stop: () => service.stop(),
  };
}
