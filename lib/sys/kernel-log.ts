/**
 * Reads new messages from the kernel log (/dev/kmsg). Each read returns one record in this text
 * format, possibly followed by continuation lines:
 *
 *   PRIORITY,SEQUENCE,MICROSECONDS,FLAGS;MESSAGE
 *
 * Source: Documentation/ABI/testing/dev-kmsg.
 */
import { Buffer } from 'node:buffer';
import { statSync } from 'node:fs';
import { checkSyscall, Errno, errno, libc, sysError } from './libc.ts';
import { NativeMemory } from './native-memory.ts';
import { watchReadable } from './watch-readable.ts';

const PATH = '/dev/kmsg';
/** The device number of /dev/kmsg (1:11). */
const DEVICE = 0x10b;
const O_NONBLOCK = 0o4000;
const O_CLOEXEC = 0o2000000;
const SEEK_END = 2;
/**
 * Maximum record size. The kernel rejects a read into a buffer that is too small for the record.
 */
const RECORD_BYTES = 8192;
/**
 * The first field of a log record is the syslog facility times 8, plus the level. The kernel's
 * facility is 0, so a value below 8 identifies a message from the kernel rather than from user
 * space.
 */
const KERNEL_PRIORITIES = 8;

export class KernelLog {
  readonly #fd: number;
  readonly #record = new NativeMemory(RECORD_BYTES);

  /** Opens the kernel log and seeks to its end. Throws if the log is missing or not readable. */
  constructor(path = PATH) {
    // Check that the path really is the kernel log device. In containers that run a kubelet, such
    // as kind nodes, /dev/kmsg can be a link to the console or to /dev/null.
    if (statSync(path).rdev !== DEVICE) throw new Error(`${path} is not the kernel log device`);
    this.#fd = checkSyscall(libc.open(path, O_NONBLOCK | O_CLOEXEC), 'open', path);
    libc.lseek(this.#fd, 0, SEEK_END);
  }

  /**
   * Returns the next message without blocking, or null if none is available. Messages written by
   * user space are returned as empty strings.
   */
  readNextMessage(): string | null {
    for (;;) {
      const bytes = libc.read(this.#fd, this.#record.bytes, RECORD_BYTES);
      if (bytes >= 0) {
        return (
          parseKernelLogRecord(Buffer.from(this.#record.bytes.subarray(0, bytes)).toString()) ?? ''
        );
      }
      const code = errno();
      if (code === Errno.EAGAIN) return null;
      // EPIPE means that some records were overwritten before being read, so continue with the next
      // one.
      if (code !== Errno.EPIPE && code !== Errno.EINTR) throw sysError('read', PATH, code);
    }
  }

  /** Calls `onMessages` when there are unread messages. See `watchReadable`. */
  watch(pauseMs: number, onMessages: () => void): () => void {
    return watchReadable(this.#fd, pauseMs, onMessages);
  }

  close(): void {
    libc.close(this.#fd);
  }
}

/** Returns the first line of a log record, or null if the record did not come from the kernel. */
export function parseKernelLogRecord(record: string): string | null {
  const text = /^(\d+),[^;]*;([^\n]*)/.exec(record);
  return text === null || Number(text[1]) >= KERNEL_PRIORITIES ? null : (text[2] as string);
}
