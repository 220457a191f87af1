/**
 * Defines the router's HTTP API routes for Docker support. plugin-request-handler.ts serves the
 * plugin protocol.
 */
import { ApiPath } from '../api/http-paths.js';
import { type Route, sendText } from '../core/http/io/route-helpers.js';
import type { DockerService } from './docker-service.js';

export const createDockerRoutes = (docker: Pick<DockerService, 'status'>): Route[] => [
  {
    method: 'GET',
    path: ApiPath.proxyAddresses,
    handle: (_request, reply) => {
      const { proxy } = docker.status();
      if (proxy === null) return sendText(reply, 404, '404 page not found\n');
      return sendText(reply, 200, proxy.map((address) => `${address}\n`).join(''));
    },
  },
];
