/**
 * Defines the API route for the CNI plugin. One route is enough, because the command and error code
 * are carried in the bodies.
 */
import { CniEndpoints } from '../api/cni.js';
import { postRoute, type Route } from '../core/io/route-helpers.js';
import type { CniService } from './cni-service.js';
import { cniRequest } from './request-schema.js';

export const cniRoutes = (cni: Pick<CniService, 'run'>): Route[] => [
  postRoute(CniEndpoints.run, cniRequest, (request, signal) => cni.run(request, signal), {
    mayBlock: true,
  }),
];
