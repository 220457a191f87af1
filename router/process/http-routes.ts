/**
 * The HTTP routes that stop the daemon: `weave reset`, `weave stop` and the take-over during an
 * upgrade. Another route tells `weave launch` whether the daemon has to be replaced.
 */
import * as z from 'zod';
import { ApiPath } from '../../lib/api/http-paths.ts';
import type { ResetReply } from '../../lib/api/router-client.ts';
import { type RunningSettings, SETTINGS_ENDPOINT } from '../../lib/api/settings-endpoint.ts';
import type { HttpRequest } from '../../lib/core/http/io/http-routes.ts';
import {
  createPostRoute,
  getParameterValues,
  type Route,
  sendJson,
  sendText,
} from '../../lib/core/http/io/route-helpers.ts';

export interface RouterLifecycleHandlers {
  /**
   * Implements `weave reset`: removes the bridge, the workloads' interfaces and the firewall rules.
   * The API client must then send a separate request to stop the router.
   */
  reset(): Promise<ResetReply>;
  /** Starts a clean shutdown. */
  stop(): void;
  /**
   * Starts a clean shutdown so that a new router process can replace this one.
   * @param mayLinger Whether the successor asked this process to keep forwarding
   * (see lingering-router.ts).
   */
  handOver(mayLinger: boolean): void;
  describeSettings(): RunningSettings;
}

export const createLifecycleRoutes = (lifecycle: RouterLifecycleHandlers): Route[] => [
  {
    method: 'POST',
    path: ApiPath.reset,
    // The state is about to be deleted, so a full disk must not prevent this.
    skipsBarrier: true,
    handle: async (_request, reply) => sendJson(reply, await lifecycle.reset()),
  },
  createPostRoute(SETTINGS_ENDPOINT, z.strictObject({}), () => lifecycle.describeSettings(), {
    skipsBarrier: true,
  }),
  shutdownRoute(ApiPath.stop, () => lifecycle.stop()),
  shutdownRoute(ApiPath.handOver, (request) =>
    lifecycle.handOver(getParameterValues(request, 'linger').includes('true')),
  ),
];

/**
 * Creates an HTTP route that shuts the router down. The response is sent first, because the
 * shutdown closes the client's connection.
 */
const shutdownRoute = (path: string, shutDown: (request: HttpRequest) => void): Route => ({
  method: 'POST',
  path,
  skipsBarrier: true,
  handle: async (request, reply) => {
    reply.once('close', () => shutDown(request));
    return sendText(reply, 202, '');
  },
});
