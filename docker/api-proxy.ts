/**
 * The Docker API proxy. It changes requests for a new container, and passes all others as they are.
 *
 *   client ── create container ──> changed ──> engine ──> connected with networks ──> answer
 *          └─ anything else ─────────────────> engine     builds, logs, attach: bytes both ways
 *
 * The headers tell both ends that each connection carries one request, so no later one passes
 * unseen. Source: docs/reference/docker.md 3; Docker Engine API, "Attach to a container".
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
import { parseExactly, stringifyExactly } from './json-digits.js';
import type { Json } from './proxy-rules.js';

/** More than any description of a container has. */
const MAX_BODY_BYTES = 16 * 1024 * 1024;
const MAX_HEAD_BYTES = 64 * 1024;
const END_OF_HEAD = '\r\n\r\n';
const CREATE = /^POST (?:\/v[\d.]+)?\/containers\/create[? ]/;

/** @returns the request as the engine is to get it. @throws {WeaveError} */
export type CreateHook = (body: Json, name: string) => Promise<PlannedContainer>;

export interface PlannedContainer {
  readonly body: Json;
  /** @throws {WeaveError}: the container is removed again. */
  readonly afterCreate: (id: string) => Promise<void>;
}

interface Answer {
  readonly status: number;
  readonly headers: IncomingMessage['headers'];
  readonly body: Buffer;
}

export class ApiProxy {
  readonly #engineSocket: string;
  readonly #beforeCreate: CreateHook;
  readonly #log: Logger;
  readonly #server = createServer({ allowHalfOpen: true }, (client) => this.#accept(client));
  /** Gets connections from #server. */
  readonly #creations = createHttpServer((request, response) => {
    void this.#create(request, response);
  });
  /** BOUNDED by the clients, which are root. */
  readonly #clients = new Set<Socket>();

  constructor(engineSocket: string, beforeCreate: CreateHook, log: Logger) {
    this.#engineSocket = engineSocket;
    this.#beforeCreate = beforeCreate;
    this.#log = log;
  }

  /** @throws {WeaveError} `listen-failed` */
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
        this.#creations.emit('connection', client);
      } else {
        this.#relay(client, asOnlyRequest(head), received.subarray(end + END_OF_HEAD.length));
      }
    };
    client.on('readable', take);
  }

  /** Either side may end its own direction first. */
  #relay(client: Socket, head: string, rest: Buffer): void {
    const engine = connect({ path: this.#engineSocket, allowHalfOpen: true });
    engine.on('error', (error) => {
      if (engine.bytesRead === 0) client.end(this.#refusal(error));
      else client.destroy();
    });
    // The engine will not take any more; a slow client has yet to get what waits for it.
    engine.on('close', () => client.end());
    client.on('close', () => engine.destroy());
    // By one call: the engine may have answered and closed before a second one.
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
      // What is no JSON is for the engine to refuse.
      const planned = body === null ? null : await this.#beforeCreate(body, name);
      const sent = planned === null ? given : Buffer.from(stringifyExactly(planned.body));
      const answer = await this.#ask('POST', request.url ?? '', sent);
      const id = parseObject(answer.body)?.['Id'];
      if (answer.status === 201 && planned !== null && typeof id === 'string') {
        await planned.afterCreate(id).catch(async (error: unknown) => {
          await this.#ask('DELETE', `/containers/${id}?force=true`).catch(() => {});
          throw error;
        });
      }
      response.writeHead(answer.status, {
        'Content-Type': answer.headers['content-type'] ?? 'application/json',
        'Content-Length': answer.body.length,
      });
      response.end(answer.body);
    } catch (error) {
      response.socket?.end(this.#refusal(error));
    }
  }

  #ask(method: string, path: string, body: Buffer = Buffer.alloc(0)): Promise<Answer> {
    const headers = { 'Content-Type': 'application/json', 'Content-Length': body.length };
    return new Promise((resolve, reject) => {
      const socketPath = this.#engineSocket;
      const call = httpRequest({ socketPath, agent: false, method, path, headers }, (answer) => {
        const { statusCode: status = 502, headers: given } = answer;
        readBody(answer).then((text) => resolve({ status, headers: given, body: text }), reject);
      });
      call.on('error', reject);
      call.end(body);
    });
  }

  /** An answer in the engine's form, so that clients show the text. */
  #refusal(error: unknown): string {
    const isOurs = error instanceof WeaveError;
    const reason = `${isOurs ? '' : 'cannot reach the container engine: '}${errorText(error)}`;
    this.#log.warn('a request to the Docker API failed', { code: errorCode(error), error: reason });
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
 * Old clients send the path of the socket as their host, which no server accepts.
 * @param head request line and headers.
 */
function asOnlyRequest(head: string): string {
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
      throw new RequestError('too-large', 'the description of a container is too long', 413);
    }
    chunks.push(chunk);
  }
  return Buffer.concat(chunks);
}

function parseObject(body: Buffer): Json | null {
  try {
    const value = parseExactly(body.toString('utf8'));
    return typeof value === 'object' && value !== null && !Array.isArray(value)
      ? (value as Json)
      : null;
  } catch {
    return null;
  }
}
