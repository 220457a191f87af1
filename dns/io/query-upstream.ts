/**
 * Sends one query to one resolver, over UDP or TCP. Each query uses a new socket, so an attacker
 * who forges responses must guess the source port as well as the random query ID (RFC 5452).
 */
import { once } from 'node:events';
import { connect, Socket } from 'node:net';
import { DgramAsPromised } from 'dgram-as-promised';
import { WeaveError } from '../../lib/core/errors.ts';
import { DNS_HEADER_BYTES } from '../parse-query.ts';

export type DnsTransport = 'udp' | 'tcp';

export interface QueryUpstreamOptions {
  readonly address: string;
  readonly port: number;
  readonly transport: DnsTransport;
  /** Total timeout for connecting and receiving the response. */
  readonly timeoutMs: number;
  /** Aborts the exchange. */
  readonly signal: AbortSignal;
  /**
   * An open socket to use instead of a new one. A TCP socket must already be connecting. The socket
   * is closed after the exchange.
   */
  readonly socketFd?: number;
}

/**
 * A callback that ends an upstream query with its response or an error. Only the first call has any
 * effect.
 */
type QueryResultCallback = (result: Buffer | WeaveError) => void;

const unreachable = (error: Error): WeaveError =>
  new WeaveError('upstream-unreachable', error.message);

/**
 * Sends a query and returns the response that matches its ID and question.
 * @param query A complete DNS message with a fresh random ID.
 * @throws {WeaveError} `upstream-timeout`, `upstream-unreachable` or `upstream-malformed`.
 */
export function queryUpstream(query: Buffer, options: QueryUpstreamOptions): Promise<Buffer> {
  const { transport, timeoutMs, signal } = options;
  return new Promise<Buffer>((resolve, reject) => {
    let isFinished = false;
    const finish: QueryResultCallback = (result) => {
      if (isFinished) return;
      isFinished = true;
      clearTimeout(timer);
      signal.removeEventListener('abort', expire);
      close();
      if (result instanceof WeaveError) reject(result);
      else resolve(result);
    };
    const expire = (): void =>
      finish(new WeaveError('upstream-timeout', 'timed out waiting for the upstream resolver'));
    const timer = setTimeout(expire, timeoutMs);
    signal.addEventListener('abort', expire);
    const close = (transport === 'udp' ? overUdp : overTcp)(query, options, finish);
  });
}

/** Sends the query over UDP. Returns a function that closes the socket. */
function overUdp(
  query: Buffer,
  { address, port, socketFd }: QueryUpstreamOptions,
  finish: QueryResultCallback,
): () => void {
  const udp = DgramAsPromised.createSocket(address.includes(':') ? 'udp6' : 'udp4');
  const exchange = async (): Promise<void> => {
    await udp.bind(socketFd === undefined ? {} : { fd: socketFd });
    // Connect the UDP socket, so that it only accepts datagrams from this resolver. A connected
    // socket also reports ICMP errors such as "port unreachable". This needs the raw socket: the
    // library has no `connect`, and its `send` throws on a connected socket.
    udp.socket.connect(port, address);
    await once(udp.socket, 'connect');
    udp.socket.send(query, (error) => {
      if (error !== null) finish(unreachable(error));
    });
    for await (const { msg } of udp) if (isResponseTo(query, msg)) finish(msg);
  };
  exchange().catch((error: Error) => finish(unreachable(error)));
  return () => void udp.close();
}

/** Sends the query over TCP. Returns a function that closes the socket. */
function overTcp(
  query: Buffer,
  { address, port, socketFd }: QueryUpstreamOptions,
  finish: QueryResultCallback,
): () => void {
  const socket =
    socketFd === undefined ? connect({ host: address, port }) : new Socket({ fd: socketFd });
  const length = Buffer.allocUnsafe(2);
  length.writeUInt16BE(query.length);
  socket.write(Buffer.concat([length, query]));
  let received: Buffer = Buffer.alloc(0);
  // Collect the response. The buffer cannot grow much beyond 64 KiB, because the length prefix has
  // 16 bits and the connection is closed after one message.
  socket.on('data', (chunk: Buffer) => {
    received = Buffer.concat([received, chunk]);
    const wanted = received.length < 2 ? null : 2 + received.readUInt16BE(0);
    if (wanted === null || received.length < wanted) return;
    const answer = received.subarray(2, wanted);
    const text = "the upstream resolver's response does not match the query";
    finish(isResponseTo(query, answer) ? answer : new WeaveError('upstream-malformed', text));
  });
  socket.on('error', (error) => finish(unreachable(error)));
  socket.once('end', () => finish(unreachable(new Error('the resolver closed the connection'))));
  return () => socket.destroy();
}

/**
 * Returns whether a message is the response to `query`. The IDs must match. If the response has a
 * question section, the question must match too.
 */
function isResponseTo(query: Buffer, answer: Buffer): boolean {
  if (answer.length < DNS_HEADER_BYTES || (answer[2] as number) < 0x80) return false;
  if (answer.readUInt16BE(0) !== query.readUInt16BE(0)) return false;
  // A server that refuses a query may omit the question section.
  if (answer.readUInt16BE(4) === 0) return true;
  const end = findDnsQuestionEnd(query);
  const questionOf = (message: Buffer): string =>
    message.toString('latin1', DNS_HEADER_BYTES, end).toLowerCase();
  return questionOf(query) === questionOf(answer);
}

/** Returns the offset of the end of the question section. The message must be well-formed. */
export function findDnsQuestionEnd(query: Buffer): number {
  let at = DNS_HEADER_BYTES;
  while ((query[at] ?? 0) !== 0) at += 1 + (query[at] as number);
  return at + 5;
}
