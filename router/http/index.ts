/**
 * The entry point of the HTTP server. The server is imported on demand, so that loading it doesn't
 * delay the first connections to peers.
 */
import type { Env } from '../../core/env.js';
import { openOptionalListener } from '../../core/io/optional-listeners.js';
import type { Route } from '../../core/io/route-helpers.js';
import type { ShutdownCoordinator } from '../../core/shutdown.js';
import type { RouterConfig } from '../options/router-config.js';
import { lookUpClientUid } from './caller-uid.js';
import { ApiRejectionCounters } from './counters.js';
import type { ApiServer } from './server.js';

export interface ApiContext {
  readonly config: RouterConfig;
  readonly env: Env;
  readonly shutdown: ShutdownCoordinator;
}

export interface Api {
  readonly counters: ApiRejectionCounters;
  /**
   * Returns an error message if clients cannot reach one of the API listeners, or null otherwise.
   */
  fault(): string | null;
  /** Opens the API listeners and arranges for them to be closed on shutdown. */
  start(routes: readonly Route[]): Promise<void>;
}

export function createApi({ config, env, shutdown }: ApiContext): Api {
  const { log } = env;
  const counters = new ApiRejectionCounters();
  let server: ApiServer | null = null;
  return {
    counters,
    fault: () => server?.fault ?? null,
    start: async (routes) => {
      const { ApiServer } = await import('./server.js');
      const clientUidLookup = config.httpChanges === 'root' ? lookUpClientUid : null;
      server = new ApiServer(config, { routes, counters, lookUpClientUid: clientUidLookup, log });
      await server.start((option, open) => openOptionalListener(option, open, env));
      shutdown.add('control API', () => server?.close());
      log.info('control API is listening', { addresses: server.addresses.join(' ') });
    },
  };
}
