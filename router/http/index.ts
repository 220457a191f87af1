/**
 * The entry point of the router's HTTP API. The server code is imported only when the API is
 * started, so that loading it does not delay the first connections to peers.
 */
import type { Route } from '../../lib/core/http/io/route-helpers.ts';
import { openOptionalListener } from '../../lib/core/io/optional-listeners.ts';
import type { RouterContext } from '../context.ts';
import { lookUpClientUid } from './access-control.ts';
import { createMetricsClientFilter } from './metrics-access.ts';
import { ApiRejectionCounters } from './rejection-counters.ts';
import type { ApiServer } from './server.ts';

export interface RouterHttpApi {
  readonly rejectionCounters: ApiRejectionCounters;
  /**
   * Checks that the API is still reachable. Returns null if it is, or an error message if, for
   * example, its Unix socket was deleted.
   */
  socketError(): string | null;
  /** Opens the API listeners and arranges for them to be closed on shutdown. */
  start(routes: readonly Route[]): Promise<void>;
}

export function createRouterHttpApi({
  config,
  env,
  scope,
  kubernetes,
}: RouterContext): RouterHttpApi {
  const { log } = env;
  const rejectionCounters = new ApiRejectionCounters();
  let server: ApiServer | null = null;
  return {
    rejectionCounters,
    socketError: () => server?.socketError ?? null,
    start: async (routes) => {
      const { ApiServer } = await import('./server.ts');
      const clientUidLookup = config.httpChanges === 'root' ? lookUpClientUid : null;
      server = new ApiServer(config, {
        routes,
        counters: rejectionCounters,
        lookUpClientUid: clientUidLookup,
        isMetricsClient: createMetricsClientFilter(
          config,
          (address) => kubernetes?.isClusterAddress(address) ?? false,
        ),
        log,
      });
      await server.start((option, open) => openOptionalListener(option, open, env));
      scope.add('control API', () => server?.close());
      log.info('control API is listening', { addresses: server.addresses.join(' ') });
    },
  };
}
