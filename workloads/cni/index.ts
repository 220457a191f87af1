/**
 * The entry point of CNI support in the router. The plugin script that container runtimes execute
 * is in plugin/. The plugin forwards each call to the router's `POST /cni` endpoint, and must not
 * import this file.
 */
import type { RouterFeature } from '../../lib/api/router-feature.js';
import { CniService, type CniServiceDeps, type CniServiceOptions } from './cni-service.js';
import { createCniApiRoutes } from './http-routes.js';

/**
 * The router's CNI feature. Wait for `start` to complete before starting the router's API server.
 * `start` replays the requests that the CNI plugin saved to disk while the router was down, and
 * those must run before any new request.
 */
export interface CniFeature
  extends RouterFeature,
    Pick<
      CniService,
      | 'start'
      | 'run'
      | 'connectedPods'
      | 'interfaceNames'
      | 'lostAttachments'
      | 'discardAttachment'
      | 'counters'
    > {}

export function createCniFeature(config: CniServiceOptions, deps: CniServiceDeps): CniFeature {
  const service = new CniService(config, deps);
  return {
    routes: createCniApiRoutes(service),
    report: () => ({ diagnostics: { Cni: service.counters() } }),
    start: (router) => service.start(router),
    run: (request, signal) => service.run(request, signal),
    connectedPods: () => service.connectedPods(),
    interfaceNames: (netns) => service.interfaceNames(netns),
    lostAttachments: () => service.lostAttachments(),
    discardAttachment: (ident) => service.discardAttachment(ident),
    counters: () => service.counters(),
    stop: () => service.stop(),
  };
}
