/**
 * Closes netfilter netlink sockets on the thread pool. If rules were recently replaced, closing
 * such a socket blocks for an RCU grace period of about 10 ms. Sockets are closed sequentially,
 * because only the first close has to wait. Source: nft_rcv_nl_event in the kernel.
 */
import { declareAsyncCFunction } from '../libc.ts';

const close = declareAsyncCFunction<[fd: number]>('int close(int)');

/** File descriptors that are waiting to be closed. */
const fdsToClose: number[] = [];
let isClosing = false;

/** Queues a socket to be closed in the background. The caller must not use it afterwards. */
export function closeInBackground(fd: number): void {
  fdsToClose.push(fd);
  if (!isClosing) closeNext();
}

function closeNext(): void {
  const fd = fdsToClose.shift();
  isClosing = fd !== undefined;
  if (fd !== undefined) void close(fd).then(closeNext);
}
