/** The route of the CNI plugin: a single one, since verb and error code are in the bodies. */
import { ApiPath } from '../api/http-paths.js';
import { clientSignal, jsonBody, type Route, sendJson } from '../core/io/route-helpers.js';
import type { CniControl } from '../router/http/control-interface.js';
import { cniRequest } from './request-schema.js';

export function cniRoutes(cni: CniControl): Route[] {
  return [
    {
      method: 'POST',
      path: ApiPath.cni,
      mayBlock: true,
      handle: async (request, reply) => {
        const asked = jsonBody(cniRequest, request);
        const signal = clientSignal(reply);
        return sendJson(reply, await cni.run(asked, signal));
      },
    },
  ];
}
