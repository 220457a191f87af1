/** Serves DNS over UDP on one address. Responses are sent from the address that was queried. */
import { DgramAsPromised } from 'dgram-as-promised';

/** Receive buffer size. It must absorb bursts, such as hundreds of workloads starting at boot. */
const RECEIVE_BUFFER_BYTES = 4 * 1024 * 1024;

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
  const socket = DgramAsPromised.createSocket({
    ...(address.includes(':') ? { type: 'udp6', ipv6Only: true } : { type: 'udp4' }),
    recvBufferSize: RECEIVE_BUFFER_BYTES,
  });
  // Closing fails only if the socket is already closed.
  const close = (): Promise<void> => socket.close().catch(() => {});
  const bound = await socket
    .bind(fd === undefined ? { address, port } : { fd })
    .catch(async (error: unknown) => {
      await close();
      throw error;
    });
  const serve = async (): Promise<void> => {
    // The loop must not await anything else. The library has no queue, so it drops the datagrams
    // that arrive while the loop is not waiting for one.
    for await (const { msg, rinfo } of socket) {
      // Drop queries from port 0, which cannot be answered.
      if (rinfo.port === 0) continue;
      handle(msg, rinfo.address, (answer) => {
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
