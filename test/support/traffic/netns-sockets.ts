/** Opens sockets in this process that belong to the network namespace of a host or workload. */
import { createSocket, type Socket as UdpSocket } from 'node:dgram';
import { type RequestOptions, request } from 'node:http';
import { connect, isIP, type Socket } from 'node:net';
import { text } from 'node:stream/consumers';
import { withNetns } from '../../../lib/sys/netns.ts';

export const REQUEST_TIMEOUT_MS = 10_000;

/** Node creates a socket after its lookup, which must therefore finish inside `withNetns`. */
const lookUpNow =
  (address?: string) =>
  (name: string, _options: unknown, callback: (error: null, ip: string, family: number) => void) =>
    callback(null, address ?? name, isIP(address ?? name));

/** Opens a socket in the current namespace, and ignores its errors. Call it in `withNetns`. */
export const openUdpSocket = (port: number, type: 'udp4' | 'udp6' = 'udp4'): UdpSocket =>
  createSocket({ type, lookup: lookUpNow() })
    .on('error', () => {})
    .bind(port);

export const connectFrom = (netns: string, address: string, port: number): Socket =>
  withNetns(netns, () =>
    connect({ host: 'peer', port, family: isIP(address) || 4, lookup: lookUpNow(address) }),
  );

/** Returns the body of an HTTP response. Throws unless the request succeeds. */
export function send(options: RequestOptions, body?: string): Promise<string> {
  return new Promise((resolve, reject) => {
    const signal = AbortSignal.timeout(REQUEST_TIMEOUT_MS);
    request({ ...options, signal }, async (response) => {
      const reply = await text(response).catch((error: Error) => error);
      if (typeof reply === 'string' && (response.statusCode ?? 0) < 300) resolve(reply);
      else reject(new Error(`${options.path}: status ${response.statusCode}: ${reply}`));
    })
      .on('error', reject)
      .end(body);
  });
}
