/**
 * An append-only file of JSON values. Each line holds a checksum and a value, and is appended with
 * one synchronous write. Each checksum also covers the previous one, so that damaged, missing and
 * reordered lines are detected.
 */
import { createHash } from 'node:crypto';
import { constants } from 'node:fs';
import { type FileHandle, open } from 'node:fs/promises';
import { dirname } from 'node:path';
import { errorText } from '../errors.ts';
import { syncDirectory } from './replace-file.ts';
import { assertWritesAllowed } from './write-freeze.ts';

const SUM_LENGTH = 16;
const FLAGS =
  constants.O_WRONLY |
  constants.O_CREAT |
  constants.O_TRUNC |
  constants.O_APPEND |
  constants.O_DSYNC;

export interface JournalEnd {
  /**
   * The reason why the journal could not be read to its end, or null if there was no error. `torn`
   * means that the last write was interrupted, and `damaged` means any other corruption.
   */
  readonly error: 'torn' | 'damaged' | null;
  readonly errorDetail: string;
}

/**
 * Passes each intact value of a journal to `apply`, unless `isWanted` refuses the first one, which
 * is the header. A value for which either of them throws counts as damaged.
 */
export function replayJournal(
  text: string,
  isWanted: (header: unknown) => boolean,
  apply: (value: unknown) => void,
): JournalEnd {
  const lines = text.split('\n');
  const rest = lines.pop() as string;
  let sum = '';
  for (const [index, line] of lines.entries()) {
    const json = line.slice(SUM_LENGTH + 1);
    sum = chainedChecksum(sum, json);
    if (line.slice(0, SUM_LENGTH + 1) !== `${sum} `) {
      const error = index === lines.length - 1 && rest === '' ? 'torn' : 'damaged';
      return { error, errorDetail: `line ${index + 1}: checksum mismatch` };
    }
    try {
      if (index > 0) apply(JSON.parse(json));
      else if (!isWanted(JSON.parse(json))) return { error: null, errorDetail: '' };
    } catch (error) {
      const reason = errorText(error).replaceAll('\n', ' ');
      return { error: 'damaged', errorDetail: `line ${index + 1}: ${reason}` };
    }
  }
  return { error: rest === '' ? null : 'torn', errorDetail: 'the last line is incomplete' };
}

/** After a write error, the instance must be discarded. The earlier values remain intact. */
export class JournalFile {
  readonly #file: FileHandle;
  #lastChecksum = '';
  #sizeBytes = 0;

  private constructor(file: FileHandle) {
    this.#file = file;
  }

  /** Creates a journal that has only its header, replacing any existing file. */
  static async create(path: string, header: object): Promise<JournalFile> {
    assertWritesAllowed();
    const journal = new JournalFile(await open(path, FLAGS, 0o600));
    try {
      await journal.append(header);
      // Sync the directory too, so that a newly created journal file survives a crash.
      await syncDirectory(dirname(path));
      return journal;
    } catch (error) {
      await journal.close();
      throw error;
    }
  }

  get sizeBytes(): number {
    return this.#sizeBytes;
  }

  /** Appends a value, and resolves once it is on disk. */
  async append(value: object): Promise<void> {
    assertWritesAllowed();
    const json = JSON.stringify(value);
    const sum = chainedChecksum(this.#lastChecksum, json);
    const line = Buffer.from(`${sum} ${json}\n`);
    const { bytesWritten } = await this.#file.write(line);
    if (bytesWritten !== line.length) throw new Error('incomplete write to a journal');
    this.#lastChecksum = sum;
    this.#sizeBytes += line.length;
  }

  async close(): Promise<void> {
    await this.#file.close();
  }
}

const chainedChecksum = (before: string, json: string): string =>
  createHash('sha256').update(before).update(json).digest('hex').slice(0, SUM_LENGTH);
