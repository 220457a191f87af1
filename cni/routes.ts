/** The route of the CNI plugin: a single one, since verb and error code are in the bodies. */
import { CniEndpoints } from '../api/cni.js';
import { postRoute, type Route } from '../core/io/route-helpers.js';
import type { CniService } from './cni-service.js';
import { cniRequest } from './request-schema.js';

export const cniRoutes = (cni: Pick<CniService, 'run'>): Route[] => [
  postRoute(CniEndpoints.run, cniRequest, (request, signal) => cni.run(request, signal), {
    mayBlock: true,
  }),
];
