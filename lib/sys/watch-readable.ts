/** Waits for a file descriptor in the event loop, without occupying a thread of the pool. */
import koffi from 'koffi';

/**
 * Calls `onReadable` when the descriptor is readable or has an error. The watch does not keep the
 * process alive.
 * @param pauseMs The least time between two calls, so that a flood of input is read in batches.
 * @returns A function that ends the watch. Call it before closing the descriptor.
 * @throws {Error} If epoll does not support the descriptor.
 */
export function watchReadable(fd: number, pauseMs: number, onReadable: () => void): () => void {
  let call: NodeJS.Immediate | undefined;
  let pause: NodeJS.Timeout | undefined;
  const onEvent = (): void => {
    handle.stop();
    // Node.js neither runs microtasks nor reports exceptions after a callback from koffi.
    call = setImmediate(() => {
      pause = setTimeout(() => handle.start(onEvent), pauseMs).unref();
      onReadable();
    });
  };
  const handle = koffi.node.poll(fd, onEvent);
  handle.unref();
  return () => {
    clearImmediate(call);
    clearTimeout(pause);
    handle.close();
  };
}
