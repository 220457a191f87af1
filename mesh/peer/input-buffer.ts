/**
 * Collects the bytes of a TCP stream until a frame is complete. The total amount of copying is
 * proportional to the number of bytes received, even if they arrive in many small chunks. The
 * buffer grows only as bytes arrive, so a peer cannot force a large allocation by sending a large
 * length prefix.
 */
import { MAX_CONTROL_FRAME_BYTES } from '../../lib/core/limits.ts';

const INITIAL_BYTES = 4096;
/** A buffer that has grown beyond this size is shrunk once its contents have been consumed. */
const KEEP_BYTES = 256 * 1024;

/**
 * Maximum buffer size. It has room for the largest frame, its length prefix, and the rest of the
 * chunk in which the frame ends.
 */
const LARGEST_BYTES = MAX_CONTROL_FRAME_BYTES + 256 * 1024;

export class InputBuffer {
  #bytes = new Uint8Array(INITIAL_BYTES);
  #start = 0;
  #end = 0;

  /** Number of buffered bytes that have not been consumed yet. */
  get length(): number {
    return this.#end - this.#start;
  }

  append(chunk: Uint8Array): void {
    // If the buffer is empty, rewind it, and shrink it if it has grown large.
    if (this.#start === this.#end) {
      this.#start = 0;
      this.#end = 0;
      if (this.#bytes.length > KEEP_BYTES) this.#bytes = new Uint8Array(INITIAL_BYTES);
    }
    if (this.#end + chunk.length > this.#bytes.length) this.#makeRoom(chunk.length);
    this.#bytes.set(chunk, this.#end);
    this.#end += chunk.length;
  }

  /**
   * Returns up to `count` bytes without consuming them. The view is valid until the next append or
   * take.
   */
  peek(count: number): Uint8Array {
    return this.#bytes.subarray(this.#start, Math.min(this.#start + count, this.#end));
  }

  /**
   * Consumes `count` bytes, which must be available. The returned view is valid until the next
   * append.
   */
  take(count: number): Uint8Array {
    if (count > this.length)
      throw new RangeError(
        `cannot read ${count} bytes from the input buffer, which holds only ${this.length}`,
      );
    const taken = this.#bytes.subarray(this.#start, this.#start + count);
    this.#start += count;
    return taken;
  }

  /** Discards all buffered bytes. The buffer remains usable. */
  clear(): void {
    this.#bytes = new Uint8Array(0);
    this.#start = 0;
    this.#end = 0;
  }

  #makeRoom(count: number): void {
    const held = this.peek(this.length);
    const needed = held.length + count;
    const oversized = this.#bytes.length > KEEP_BYTES && needed * 2 <= KEEP_BYTES;
    // Move the data to the start of the existing buffer only if that leaves half of the buffer
    // free. If the buffer were nearly full, every small append would move the data again.
    if (!oversized && needed * 2 <= this.#bytes.length) {
      this.#bytes.copyWithin(0, this.#start, this.#end);
    } else {
      // Grow the buffer to twice the required size. Cap it at the size that the largest frame
      // needs, to limit memory use when there are many connections.
      const wanted = Math.max(Math.min(needed * 2, LARGEST_BYTES), needed, INITIAL_BYTES);
      const bytes = new Uint8Array(wanted);
      bytes.set(held);
      this.#bytes = bytes;
    }
    this.#start = 0;
    this.#end = held.length;
  }
}
