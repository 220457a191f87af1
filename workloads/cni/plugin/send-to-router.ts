/**
 * Forwards a CNI request to the router and converts failures into CNI errors. This module uses the
 * low-level HTTP transport, because importing the full API client would double the size of the
 * plugin.
 */
import {
  CniEndpoints,
  CniError,
  CniErrorCode,
  type CniReply,
  type CniRequest,
} from '../../../lib/api/cni-endpoint.js';
import {
  type ApiResponse,
  CNI_TIMEOUT_MS,
  type RouterApiTransport,
  RouterUnreachableError,
} from '../../../lib/api/transport.js';

/**
 * Sends a request to the router. Returns null if the router is not running or exits before
 * replying.
 * @throws {CniError} On a timeout, a permission error or an HTTP error.
 */
export async function sendCniRequestToRouter(
  transport: RouterApiTransport,
  request: CniRequest,
): Promise<CniReply | null> {
  const { method, path } = CniEndpoints.run;
  const timeoutMs = CNI_TIMEOUT_MS;
  let answer: ApiResponse;
  try {
    answer = await transport.send({ method, path, json: request, timeoutMs });
  } catch (error) {
    if (!(error instanceof RouterUnreachableError)) throw error;
    if (error.reason === 'refused') return null;
    const isTimeout = error.reason === 'timeout';
    throw new CniError(
      CniErrorCode.io,
      isTimeout
        ? 'timed out waiting for the Weave router'
        : 'permission denied on the Weave router socket',
      isTimeout ? 'run "weave ipam check" to see pending requests' : error.endpoints.join(),
    );
  }
  if (answer.status === 200) return JSON.parse(answer.body) as CniReply;
  const text = `the Weave router refused the request: ${answer.body.trim()} (status ${answer.status})`;
  throw new CniError(CniErrorCode.io, text);
}
