/** The route of the CNI plugin: a single one, since verb and error code are in the bodies. */
import { ApiPath } from '../api/http-paths.js';
import { clientSignal, jsonBody, type Route, sendJson } from '../core/io/route-helpers.js';
import type { PendingRequests } from '../core/pending-requests.js';
import type { CniControl } from '../router/http/control-interface.js';
import { cniRequest } from './request-schema.js';

export function cniRoutes(cni: CniControl, pending: PendingRequests): Route[] {
  return [
    {
      method: 'POST',
      path: ApiPath.cni,
      handle: async (request, reply) => {
        const asked = jsonBody(cniRequest, request);
        const signal = clientSignal(reply);
        return sendJson(reply, await pending.run(() => cni.run(asked, signal)));
      },
    },
  ];
}
