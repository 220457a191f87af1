/** Serves DNS over UDP on one address. Responses are sent from the address that was queried. */
import type { Socket } from 'node:dgram';
import { DgramAsPromised } from 'dgram-as-promised';
import { setSocketBufferSizes } from '../../lib/sys/socket-options.ts';

/** Receive buffer size. It must absorb bursts, such as hundreds of workloads starting at boot. */
const RECEIVE_BUFFER_BYTES = 4 * 1024 * 1024;
/**
 * Send buffer size, which the kernel doubles. A response to a spoofed address occupies the buffer
 * for the three seconds until ARP fails, and a full buffer blocks the responses to all clients.
 * This size holds all that one workload can cause within the firewall's DNS rate limits.
 */
const SEND_BUFFER_BYTES = 32 * 1024 * 1024;
/** Maximum number of responses that wait for room in the send buffer. Further ones are dropped. */
const MAX_UNSENT = 1024;

export type DnsUdpQueryHandler = (
  message: Buffer,
  client: string,
  reply: (answer: Buffer) => void,
) => void;

export interface DnsSocketListener {
  readonly port: number;
  close(): Promise<void>;
}

/**
 * Listens for DNS over UDP on one address.
 * @param onLost Called if the socket fails after binding. The socket is closed in that case.
 * @param fd A socket that is already bound to the address, to use instead of a new one.
 * @throws {Error} If binding fails, with a code such as EADDRINUSE.
 */
export async function listenForDnsOverUdp(
  address: string,
  port: number,
  handle: DnsUdpQueryHandler,
  onLost: (error: Error) => void,
  fd?: number,
): Promise<DnsSocketListener> {
  const socket = DgramAsPromised.createSocket(
    address.includes(':') ? { type: 'udp6', ipv6Only: true } : { type: 'udp4' },
  );
  // Closing fails only if the socket is already closed.
  const close = (): Promise<void> => socket.close().catch(() => {});
  const bound = await socket
    .bind(fd === undefined ? { address, port } : { fd })
    .catch(async (error: unknown) => {
      await close();
      throw error;
    });
  setSocketBufferSizes(descriptorOf(socket.socket), RECEIVE_BUFFER_BYTES, SEND_BUFFER_BYTES);
  const serve = async (): Promise<void> => {
    // The loop must not await anything else. The library has no queue, so it drops the datagrams
    // that arrive while the loop is not waiting for one.
    for await (const { msg, rinfo } of socket) {
      // Drop queries from port 0, which cannot be answered.
      if (rinfo.port === 0) continue;
      handle(msg, rinfo.address, (answer) => {
        if (socket.socket.getSendQueueCount() >= MAX_UNSENT) return;
        // Ignore send errors. The client will retry, as it would after packet loss.
        socket.send(answer, rinfo.port, rinfo.address).catch(() => {});
      });
    }
  };
  serve().catch((error: Error) => {
    void close();
    onLost(error);
  });
  return { port: bound.port, close };
}

/** Returns a socket's file descriptor, for which Node.js has no public API, or else -1. */
function descriptorOf(socket: Socket): number {
  const symbols = Object.getOwnPropertySymbols(socket);
  const key = symbols.find(({ description }) => description === 'state symbol');
  return (key && Reflect.get(socket, key)?.handle?.fd) ?? -1;
}
