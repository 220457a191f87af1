/**
 * The Docker API proxy. It rewrites requests that create a container, and relays all other requests
 * to the engine.
 *
 *   client ── create container ──> rewrite ──> engine ──> connect to networks ──> response
 *          └─ any other request ─────────────> engine     (builds, logs, attach: raw byte stream)
 *
 * The proxy sets `Connection: close`, because it inspects only the first request on a connection. A
 * second request would bypass the rewrite.
 * Source: docs/reference/docker.md 3; Docker Engine API, "Attach to a container".
 */
import {
  createServer as createHttpServer,
  request as httpRequest,
  type IncomingMessage,
  type ServerResponse,
} from 'node:http';
import { connect, createServer, type Socket } from 'node:net';
import { errorCode, errorText, RequestError, WeaveError } from '../core/errors.js';
import { bindServer } from '../core/io/listen.js';
import type { Logger } from '../core/log.js';
import { parseLosslessJson, stringifyLosslessJson } from './lossless-json.js';
import type { JsonObject } from './proxy-rules.js';

/** Maximum size of a buffered body. Real container specifications are far smaller. */
const MAX_BODY_BYTES = 16 * 1024 * 1024;
const MAX_HEAD_BYTES = 64 * 1024;
const END_OF_HEAD = '\r\n\r\n';
const CREATE = /^POST (?:\/v[\d.]+)?\/containers\/create[? ]/;

/**
 * Rewrites a container creation request before it is sent to the engine.
 * @throws {WeaveError} To reject the request.
 */
export type ContainerCreateHook = (
  body: JsonObject,
  name: string,
) => Promise<RewrittenCreateRequest>;

export interface RewrittenCreateRequest {
  readonly body: JsonObject;
  /**
   * Called with the container's ID after the Docker engine has created the container. If this
   * function throws, the proxy removes the container.
   */
  readonly afterCreate: (id: string) => Promise<void>;
}

interface EngineResponse {
  readonly status: number;
  readonly headers: IncomingMessage['headers'];
  readonly body: Buffer;
}

export class DockerApiProxy {
  readonly #engineSocket: string;
  readonly #beforeCreate: ContainerCreateHook;
  readonly #log: Logger;
  readonly #server = createServer({ allowHalfOpen: true }, (client) => this.#accept(client));
  /**
   * The HTTP server that parses container creation requests. It has no listening socket, and
   * receives its connections from `#accept`.
   */
  readonly #createServer = createHttpServer((request, response) => {
    void this.#create(request, response);
  });
  /**
   * The open client connections. Their number is not limited. A limit would not add security,
   * because any client of the Docker API already has the equivalent of root access.
   */
  readonly #clients = new Set<Socket>();

  constructor(engineSocket: string, beforeCreate: ContainerCreateHook, log: Logger) {
    this.#engineSocket = engineSocket;
    this.#beforeCreate = beforeCreate;
    this.#log = log;
  }

  /**
   * Starts listening on a Unix socket.
   * @throws {WeaveError} `listen-failed`
   */
  async listen(path: string): Promise<void> {
    await bindServer(this.#server, { kind: 'unix', path });
  }

  async close(): Promise<void> {
    const closed = new Promise<void>((resolve) => this.#server.close(() => resolve()));
    for (const client of this.#clients) client.destroy();
    await closed;
  }

  #accept(client: Socket): void {
    this.#clients.add(client);
    client.on('close', () => this.#clients.delete(client));
    client.on('error', () => client.destroy());
    let received = Buffer.alloc(0);
    const take = (): void => {
      received = Buffer.concat([received, (client.read() as Buffer | null) ?? Buffer.alloc(0)]);
      const end = received.indexOf(END_OF_HEAD);
      if (end < 0) {
        if (received.length > MAX_HEAD_BYTES || client.readableEnded) client.destroy();
        return;
      }
      client.off('readable', take);
      const head = received.toString('latin1', 0, end);
      if (CREATE.test(head)) {
        client.unshift(received);
        this.#createServer.emit('connection', client);
      } else {
        this.#relay(client, withoutKeepAlive(head), received.subarray(end + END_OF_HEAD.length));
      }
    };
    client.on('readable', take);
  }

  /** Relays bytes between the client and the engine. Either side may half-close the connection. */
  #relay(client: Socket, head: string, rest: Buffer): void {
    const engine = connect({ path: this.#engineSocket, allowHalfOpen: true });
    engine.on('error', (error) => {
      if (engine.bytesRead === 0) client.end(this.#errorResponse(error));
      else client.destroy();
    });
    // End the client's socket rather than destroying it, so that a slow client still receives the
    // buffered data.
    engine.on('close', () => client.end());
    client.on('close', () => engine.destroy());
    // Send the headers and the start of the body in a single write. If they were written
    // separately, the Docker engine could respond and close the connection between the two writes.
    engine.write(Buffer.concat([Buffer.from(head, 'latin1'), rest]));
    client.pipe(engine);
    engine.pipe(client);
  }

  async #create(request: IncomingMessage, response: ServerResponse): Promise<void> {
    response.shouldKeepAlive = false;
    try {
      const given = await readBody(request);
      const body = parseObject(given);
      const name = new URL(request.url ?? '', 'http://localhost').searchParams.get('name') ?? '';
      // Forward invalid JSON unchanged, and let the engine reject it.
      const planned = body === null ? null : await this.#beforeCreate(body, name);
      const sent = planned === null ? given : Buffer.from(stringifyLosslessJson(planned.body));
      const engineResponse = await this.#callEngine('POST', request.url ?? '', sent);
      const id = parseObject(engineResponse.body)?.['Id'];
      if (engineResponse.status === 201 && planned !== null && typeof id === 'string') {
        await planned.afterCreate(id).catch(async (error: unknown) => {
          await this.#callEngine('DELETE', `/containers/${id}?force=true`).catch(() => {});
          throw error;
        });
      }
      response.writeHead(engineResponse.status, {
        'Content-Type': engineResponse.headers['content-type'] ?? 'application/json',
        'Content-Length': engineResponse.body.length,
      });
      response.end(engineResponse.body);
    } catch (error) {
      response.socket?.end(this.#errorResponse(error));
    }
  }

  #callEngine(
    method: string,
    path: string,
    body: Buffer = Buffer.alloc(0),
  ): Promise<EngineResponse> {
    const headers = { 'Content-Type': 'application/json', 'Content-Length': body.length };
    return new Promise((resolve, reject) => {
      const socketPath = this.#engineSocket;
      const call = httpRequest(
        { socketPath, agent: false, method, path, headers },
        (engineResponse) => {
          const { statusCode: status = 502, headers: given } = engineResponse;
          readBody(engineResponse).then(
            (text) => resolve({ status, headers: given, body: text }),
            reject,
          );
        },
      );
      call.on('error', reject);
      call.end(body);
    });
  }

  /**
   * Logs an error and formats it as a Docker API error response, so that clients display the
   * message.
   */
  #errorResponse(error: unknown): string {
    const isWeaveError = error instanceof WeaveError;
    const reason = `${isWeaveError ? '' : 'cannot reach the container engine: '}${errorText(error)}`;
    this.#log.warn('Docker API proxy request failed', { code: errorCode(error), error: reason });
    const status = error instanceof RequestError ? error.httpStatus : 500;
    const body = JSON.stringify({ message: `Weave Net: ${reason}` });
    return [
      `HTTP/1.1 ${status} ${status === 500 ? 'Internal Server Error' : 'Refused'}`,
      'Content-Type: application/json',
      `Content-Length: ${Buffer.byteLength(body)}`,
      `Connection: close${END_OF_HEAD}${body}`,
    ].join('\r\n');
  }
}

/**
 * Rewrites the headers of an HTTP request to disable keep-alive. It also sets the Host header to
 * `localhost`. Old Docker clients put the socket path in that header, and HTTP servers reject that
 * value.
 * @param head The request line and headers.
 */
function withoutKeepAlive(head: string): string {
  const [first = '', ...headers] = head.split('\r\n');
  const kept = headers.filter((line) => !/^(host|connection|keep-alive):/i.test(line));
  const isUpgrade = kept.some((line) => /^upgrade:/i.test(line));
  const connection = `Connection: ${isUpgrade ? 'Upgrade, ' : ''}close`;
  return [first, 'Host: localhost', connection, ...kept].join('\r\n') + END_OF_HEAD;
}

async function readBody(message: IncomingMessage): Promise<Buffer> {
  const chunks: Buffer[] = [];
  let bytes = 0;
  for await (const chunk of message as AsyncIterable<Buffer>) {
    bytes += chunk.length;
    if (bytes > MAX_BODY_BYTES) {
      throw new RequestError('too-large', 'the container specification is too large', 413);
    }
    chunks.push(chunk);
  }
  return Buffer.concat(chunks);
}

function parseObject(body: Buffer): JsonObject | null {
  try {
    const value = parseLosslessJson(body.toString('utf8'));
    return typeof value === 'object' && value !== null && !Array.isArray(value)
      ? (value as JsonObject)
      : null;
  } catch {
    return null;
  }
}
