/** Sends a single HTTP request to a request handler over a real loopback connection. */
import { createServer, type RequestListener, request } from 'node:http';
import type { AddressInfo } from 'node:net';
import { text } from 'node:stream/consumers';

export interface InjectedRequest {
  readonly method: string;
  readonly url: string;
  readonly headers?: Readonly<Record<string, string>>;
  readonly payload?: string | Buffer;
}

export interface InjectedResponse {
  readonly status: number;
  readonly type: string | null;
  readonly body: string;
}

export async function inject(
  handler: RequestListener,
  { method, url, headers = {}, payload = '' }: InjectedRequest,
): Promise<InjectedResponse> {
  const server = createServer(handler);
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve));
  try {
    const { port } = server.address() as AddressInfo;
    return await new Promise((resolve, reject) => {
      const length = { 'content-length': `${Buffer.byteLength(payload)}` };
      const options = { port, method, path: url, headers: { ...length, ...headers } };
      const sent = request(options, (response) => {
        const { statusCode: status = 0, headers: answered } = response;
        const type = answered['content-type'] ?? null;
        text(response).then((body) => resolve({ status, type, body }), reject);
      });
      sent.once('error', reject);
      sent.end(payload);
    });
  } finally {
    server.close();
    server.closeAllConnections();
  }
}
