/**
 * Reads and changes text files that belong to others. Anything may be in their place: a pipe or a
 * device would block this process for ever.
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

/** Lists of advertisers make an /etc/hosts of some ten megabytes. */
const MAX_BYTES = 128 * 1024 * 1024;

/** @returns null if no regular file of at most that size is there. @throws {Error} e.g. EACCES */
export function readIfFile(path: string, maxBytes = MAX_BYTES): string | null {
  const stat = existsSync(path) ? statSync(path) : null;
  return stat?.isFile() && stat.size <= maxBytes ? readFileSync(path, 'latin1') : null;
}

export interface EditOptions {
  /** Make one that everybody can read if there is none. */
  readonly create?: boolean;
  /** `latin1` keeps whatever bytes others have written; only ASCII can be added then. */
  readonly encoding?: 'utf8' | 'latin1';
}

/**
 * The file stays the same one, as it may be mounted elsewhere, too, and is never empty in between.
 * @throws {Error} of the file system, and for a link: it could lead anywhere.
 */
export function editFile(
  path: string,
  edit: (text: string) => string,
  { create = false, encoding = 'utf8' }: EditOptions = {},
): void {
  const flags = constants.O_RDWR | constants.O_NOFOLLOW | constants.O_NONBLOCK;
  const file = openSync(path, create ? flags | constants.O_CREAT : flags);
  try {
    const { size, mode } = fstatSync(file);
    if ((mode & constants.S_IFMT) !== constants.S_IFREG) {
      throw new Error(`${path} is not a regular file`);
    }
    if (size > MAX_BYTES) throw new Error(`${path} is larger than ${MAX_BYTES} bytes`);
    const before = readFileSync(file, encoding);
    const after = edit(before);
    if (after === before) return;
    if (create && size === 0) fchmodSync(file, 0o644);
    const bytes = Buffer.from(after, encoding);
    // A disk that is almost full takes a part, and says why only when it is asked for the rest.
    for (let done = 0; done < bytes.length; ) {
      done += writeSync(file, bytes, done, bytes.length - done, done);
    }
    ftruncateSync(file, bytes.length);
  } finally {
    closeSync(file);
  }
}
