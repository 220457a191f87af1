/**
 * Safely reads and edits text files that other programs own. The file type is checked first,
 * because reading a pipe or device at that path could block this process indefinitely.
 */
import {
  closeSync,
  constants,
  existsSync,
  fchmodSync,
  fstatSync,
  ftruncateSync,
  openSync,
  readFileSync,
  statSync,
  writeSync,
} from 'node:fs';

/** Maximum file size. Ad-blocking lists can grow /etc/hosts to tens of megabytes. */
const MAX_BYTES = 128 * 1024 * 1024;

/**
 * Reads a regular file. Returns null if it is missing, is not a regular file, or exceeds
 * `maxBytes`. Other errors, such as EACCES, are thrown.
 */
export function readRegularFileOrNull(path: string, maxBytes = MAX_BYTES): string | null {
  const stat = existsSync(path) ? statSync(path) : null;
  return stat?.isFile() && stat.size <= maxBytes ? readFileSync(path, 'latin1') : null;
}

export interface EditFileOptions {
  /** Whether to create a world-readable file if none exists. */
  readonly createIfMissing?: boolean;
  /**
   * The encoding used to read and write the file. Use `latin1` to preserve existing bytes that are
   * not valid UTF-8. In that case, any added text must be ASCII.
   */
  readonly encoding?: 'utf8' | 'latin1';
}

/**
 * Edits a file in place, so that bind mounts keep working. The file is not truncated before it is
 * written, so readers never see an empty file. If writing fails, the old content is restored.
 * @throws {Error} On file system errors, or if the path is a symlink.
 */
export function editFile(
  path: string,
  edit: (text: string) => string,
  { createIfMissing = false, encoding = 'utf8' }: EditFileOptions = {},
): boolean {
  const flags = constants.O_RDWR | constants.O_NOFOLLOW | constants.O_NONBLOCK;
  using stack = new DisposableStack();
  const file = stack.adopt(
    openSync(path, createIfMissing ? flags | constants.O_CREAT : flags),
    closeSync,
  );
  const { size, mode } = fstatSync(file);
  if ((mode & constants.S_IFMT) !== constants.S_IFREG) {
    throw new Error(`${path} is not a regular file`);
  }
  if (size > MAX_BYTES) throw new Error(`${path} is larger than ${MAX_BYTES} bytes`);
  const oldBytes = readFileSync(file);
  const before = oldBytes.toString(encoding);
  const after = edit(before);
  if (after === before) return false;
  if (createIfMissing && size === 0) fchmodSync(file, 0o644);
  try {
    overwrite(file, Buffer.from(after, encoding));
  } catch (error) {
    // The disk is probably full, but the old content fits in the blocks that the file has.
    overwrite(file, oldBytes);
    throw error;
  }
  return true;
}

function overwrite(file: number, bytes: Buffer): void {
  // Loop until all bytes are written. On a nearly full disk, a write can be partial without
  // failing, and only the next write reports the error.
  for (let done = 0; done < bytes.length;) {
    done += writeSync(file, bytes, done, bytes.length - done, done);
  }
  ftruncateSync(file, bytes.length);
}
