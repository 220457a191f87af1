/**
 * Sends one CNI request to the router's Unix socket.
 *
 * Loading and running `node:http` would take more CPU time than the rest of the plugin, so this file
 * speaks HTTP/1.0 itself. In that version, a response is never chunked, and ends when the server
 * closes the connection. Source: RFC 1945 section 7.2.2.
 */
import { connect } from 'node:net';
import {
  CniEndpoints,
  CniError,
  CniErrorCode,
  type CniReply,
  type CniRequest,
} from '../../../lib/api/cni-endpoint.ts';
import { classifyRequestFailure } from '../../../lib/api/transport.ts';
import { errorCode } from '../../../lib/core/errors.ts';
import { parseJsonOrNull } from '../../../lib/core/untrusted-text.ts';

/**
 * Returns the router's reply, or null if the router is not running or exits before it has sent the
 * whole reply.
 * @throws {CniError} On a timeout, a permission error or an HTTP error.
 */
export async function sendToRouter(
  socketPath: string,
  request: CniRequest,
  timeoutMs: number,
): Promise<CniReply | null> {
  let response: string;
  try {
    response = await exchange(socketPath, JSON.stringify(request), timeoutMs);
  } catch (error) {
    const reason = classifyRequestFailure(errorCode(error));
    if (reason === null) throw error;
    if (reason === 'refused') return null;
    const isTimeout = reason === 'timeout';
    throw new CniError(
      CniErrorCode.io,
      isTimeout
        ? 'timed out waiting for the Weave router'
        : 'permission denied on the Weave router socket',
      isTimeout ? 'run "weave ipam check" to see pending requests' : socketPath,
    );
  }
  const [, status, body = ''] = /^HTTP\S+ (\d+).*?\r\n\r\n(.*)/s.exec(response) ?? [];
  // A reply is a JSON object, so one that was cut short does not parse.
  if (status === undefined || status === '200') return parseJsonOrNull(body) as CniReply | null;
  const text = `the Weave router refused the request: ${body.trim()} (status ${status})`;
  throw new CniError(CniErrorCode.io, text);
}

/** Posts a JSON body, and returns everything that arrives until the connection is closed. */
function exchange(socketPath: string, body: string, timeoutMs: number): Promise<string> {
  return new Promise((resolve, reject) => {
    const chunks: Buffer[] = [];
    const socket = connect({ path: socketPath, timeout: timeoutMs })
      .on('data', (chunk: Buffer) => chunks.push(chunk))
      .on('end', () => resolve(Buffer.concat(chunks).toString()))
      .on('error', reject)
      .on('timeout', () => socket.destroy(Object.assign(new Error(), { code: 'ETIMEDOUT' })));
    // Keep this side open, because the router cancels the request of a client that has closed it.
    socket.write(
      `POST ${CniEndpoints.run.path} HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: ${Buffer.byteLength(body)}\r\n\r\n${body}`,
    );
  });
}
