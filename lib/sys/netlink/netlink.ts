/**
 * A netlink socket for requests and dumps. The kernel handles a request during the write call, so
 * reading the response never blocks. The socket stays in the network namespace in which it was
 * opened. Source: netlink(7).
 */
import { DecodeError, errorCode } from '../../core/errors.ts';
import {
  checkSyscall,
  declareAsyncCFunction,
  Errno,
  errno,
  errnoName,
  libc,
  type Pointer,
  sysError,
} from '../libc.ts';
import { createSocket, SOCK_RAW, trySetIntSocketOption } from '../socket-options.ts';
import { closeInBackground } from './background-close.ts';
import { AF_NETLINK, NETLINK_NETFILTER, SOL_NETLINK } from './netlink-event-socket.ts';
import {
  type NetlinkMessage,
  type NetlinkWriter,
  NLM_F_ACK_TLVS,
  NLM_F_DUMP_INTR,
  NLMSG_DONE,
  NLMSG_ERROR,
  parseNetlinkAttributes,
  parseNetlinkMessages,
  parseStringAttribute,
} from './netlink-message.ts';

const NETLINK_CAP_ACK = 10;
const NETLINK_EXT_ACK = 11;
const NETLINK_GET_STRICT_CHK = 12;
const NLMSGERR_ATTR_MSG = 1;
/** Size of an error message body: the errno followed by the request's header. */
const ERROR_BYTES = 4 + 16;
/** Maximum size of a netlink datagram from the kernel. */
const RECEIVE_BYTES = 65536;

export const NETLINK_ROUTE = 0;
const MAX_ATTEMPTS = 5;

/**
 * Receive buffer shared by all sockets of this thread. Each response is copied out before the next
 * read.
 */
const received = new Uint8Array(RECEIVE_BYTES);

const write = declareAsyncCFunction<[fd: number, data: Pointer, bytes: number]>(
  'intptr_t write(int, void*, size_t)',
);

export class Netlink {
  readonly #fd: number;
  readonly #protocol: number;
  #sequence = 0;

  /** Opens a socket in the calling thread's network namespace. */
  constructor(protocol: number) {
    this.#fd = createSocket(AF_NETLINK, SOCK_RAW, protocol, 'AF_NETLINK');
    this.#protocol = protocol;
    // Enable extended ACKs if available. Older kernels return less detailed errors.
    trySetIntSocketOption(this.#fd, SOL_NETLINK, NETLINK_CAP_ACK, 1);
    trySetIntSocketOption(this.#fd, SOL_NETLINK, NETLINK_EXT_ACK, 1);
  }

  /**
   * Sends a request and returns copies of the response messages, excluding the final ACK.
   * @param operation Describes the request in error messages.
   * @throws {SysError} With the kernel's errno and message. The socket remains usable.
   */
  request(writer: NetlinkWriter, operation: string): NetlinkMessage[] {
    return checkResponses(this.#exchange(writer, operation), operation);
  }

  /**
   * Runs an NLM_F_DUMP request, retrying if the dump is interrupted. Errors are reported as for
   * `request`.
   * @param makeRequest Builds the request for each attempt.
   */
  dump(makeRequest: () => NetlinkWriter, operation: string): NetlinkMessage[] {
    return checkResponses(
      readConsistentDump(() => this.#exchange(makeRequest(), operation)),
      operation,
    );
  }

  /**
   * Like `dump`, but the kernel returns only what matches the request's attributes. Kernels before
   * 4.20 ignore them, so the caller must filter too.
   */
  filteredDump(makeRequest: () => NetlinkWriter, operation: string): NetlinkMessage[] {
    trySetIntSocketOption(this.#fd, SOL_NETLINK, NETLINK_GET_STRICT_CHK, 1);
    try {
      return this.dump(makeRequest, operation);
    } finally {
      trySetIntSocketOption(this.#fd, SOL_NETLINK, NETLINK_GET_STRICT_CHK, 0);
    }
  }

  #exchange(writer: NetlinkWriter, operation: string): NetlinkMessage[] {
    this.#sequence += 1;
    const bytes = writer.finish(this.#sequence);
    const written = libc.write(this.#fd, bytes, bytes.length);
    // Zero the request, because some requests contain secret keys.
    bytes.fill(0);
    checkSyscall(written, 'netlink', operation);
    return this.#readResponses(operation);
  }

  /**
   * Sends a request like `request`, but performs the write on the thread pool so that a slow
   * operation does not block the event loop. The caller must not use or close the socket until the
   * promise resolves or rejects.
   */
  async requestAsync(writer: NetlinkWriter, operation: string): Promise<NetlinkMessage[]> {
    this.#sequence += 1;
    const bytes = writer.finish(this.#sequence);
    const written = await write(this.#fd, bytes, bytes.length);
    // Report a failed write as EIO. The real errno is not available here, because errno is
    // thread-local and the write ran on another thread.
    if (written !== bytes.length) throw sysError('netlink', operation, Errno.EIO);
    return checkResponses(this.#readResponses(operation), operation);
  }

  /** Reads the responses to the current request, including the final ACK or NLMSG_DONE. */
  #readResponses(operation: string): NetlinkMessage[] {
    const responses: NetlinkMessage[] = [];
    for (;;) {
      for (const response of this.#receive(operation)) {
        // Skip messages left over from an earlier dump that failed partway through.
        if (response.sequence !== this.#sequence) continue;
        responses.push(response);
        if (response.type === NLMSG_ERROR || response.type === NLMSG_DONE) return responses;
      }
    }
  }

  close(): void {
    if (this.#protocol === NETLINK_NETFILTER) closeInBackground(this.#fd);
    else libc.close(this.#fd);
  }

  [Symbol.dispose](): void {
    this.close();
  }

  #receive(operation: string): NetlinkMessage[] {
    let bytes = libc.read(this.#fd, received, RECEIVE_BYTES);
    while (bytes < 0 && errno() === Errno.EINTR) {
      bytes = libc.read(this.#fd, received, RECEIVE_BYTES);
    }
    checkSyscall(bytes, 'netlink', operation);
    return parseNetlinkMessages(Buffer.from(received.subarray(0, bytes)));
  }
}

/**
 * Calls `read` until it returns a consistent netlink dump, up to MAX_ATTEMPTS times. A dump can
 * miss entries if objects are added or removed while it is being read. The kernel marks such a dump
 * with NLM_F_DUMP_INTR.
 */
export function readConsistentDump(read: () => NetlinkMessage[]): NetlinkMessage[] {
  for (let attempt = 1; ; attempt++) {
    const responses = read();
    const isInterrupted = responses.some(({ flags }) => (flags & NLM_F_DUMP_INTR) !== 0);
    if (!isInterrupted || attempt === MAX_ATTEMPTS) return responses;
  }
}

/** Checks the status in the final message, and returns the messages before it. */
function checkResponses(responses: NetlinkMessage[], operation: string): NetlinkMessage[] {
  const { type, flags, body } = responses.pop() as NetlinkMessage;
  if (body.length < 4)
    throw new DecodeError(
      'netlink-message',
      `failed to parse the kernel's netlink response to the "${operation}" request: the status code is missing`,
    );
  const error = -body.readInt32LE(0);
  if (error === 0) return responses;
  // Unlike NLMSG_ERROR, NLMSG_DONE has no request header between the status code and the
  // attributes.
  const attributesAt = type === NLMSG_DONE ? 4 : ERROR_BYTES;
  const explained = (flags & NLM_F_ACK_TLVS) !== 0 && body.length > attributesAt;
  const attributes = explained ? parseNetlinkAttributes(body.subarray(attributesAt)) : null;
  const detail = parseStringAttribute(attributes?.get(NLMSGERR_ATTR_MSG));
  throw sysError('netlink', detail === '' ? operation : `${operation}: ${detail}`, error);
}

/** Returns whether an error has one of the given errno values. */
export function hasErrno(error: unknown, ...numbers: readonly number[]): boolean {
  return numbers.map(errnoName).includes(errorCode(error));
}
