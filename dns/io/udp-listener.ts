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
 * @throws {Error} If binding fails, with a code such as EADDRINUSE.
 */
export async function listenForDnsOverUdp(
  address: string,
  port: number,
  handle: DnsUdpQueryHandler,
  onLost: (error: Error) => void,
): Promise<DnsSocketListener> {
  const promised = DgramAsPromised.createSocket({
    ...(address.includes(':') ? { type: 'udp6', ipv6Only: true } : { type: 'udp4' }),
    recvBufferSize: RECEIVE_BUFFER_BYTES,
  });
  const bound = await promised.bind({ address, port });
  const { socket } = promised;
  let isOpen = true;
  const close = async (): Promise<void> => {
    if (!isOpen) return;
    isOpen = false;
    await promised.close();
  };
  socket.on('error', (error) => {
    void close();
    onLost(error);
  });
  // Use the `message` event instead of the library's `recv` method, which drops datagrams that
  // arrive between calls.
  socket.on('message', (message, source) => {
    // Drop queries from port 0, because `send` would throw when replying.
    if (source.port === 0) return;
    handle(message, source.address, (answer) => {
      // Ignore send errors. The client will retry, as it would after packet loss.
      if (isOpen) socket.send(answer, source.port, source.address, () => {});
    });
  });
  return { port: bound.port, close };
}
