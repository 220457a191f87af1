/**
 * Passes a request on to the router, and turns what may go wrong into errors for the runtime. It
 * uses the transport directly, because the client of all routes would double the plugin's code.
 */
import { CniCode, CniEndpoints, CniError, type CniReply, type CniRequest } from '../../api/cni.js';
import { CNI_TIMEOUT_MS } from '../../api/limits.js';
import { type ApiAnswer, type Transport, Unreachable } from '../../api/transport.js';

/** @returns null if no router answers, or if it stops before it has answered. @throws {CniError} */
export async function askRouter(
  transport: Transport,
  request: CniRequest,
): Promise<CniReply | null> {
  const { method, path } = CniEndpoints.run;
  const timeoutMs = CNI_TIMEOUT_MS;
  let answer: ApiAnswer;
  try {
    answer = await transport.send({ method, path, json: request, timeoutMs });
  } catch (error) {
    if (!(error instanceof Unreachable)) throw error;
    if (error.reason === 'refused') return null;
    const isLate = error.reason === 'timeout';
    throw new CniError(
      CniCode.io,
      isLate
        ? 'the router did not answer in time'
        : 'permission denied on the socket of the router',
      isLate ? '"weave ipam check" shows pending requests' : error.endpoints.join(),
    );
  }
  if (answer.status === 200) return JSON.parse(answer.body) as CniReply;
  const text = `the router refused the request: ${answer.body.trim()} (status ${answer.status})`;
  throw new CniError(CniCode.io, text);
}
