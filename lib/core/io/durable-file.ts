/**
 * Stores JSON in a file that survives `kill -9` and power loss. Each update is written to a
 * temporary file, synced and renamed, so the file is always complete. The file includes a format
 * version and a checksum. A corrupt file is reported and renamed, never silently overwritten.
 */
import { hash } from 'node:crypto';
import { readFileSync, statSync } from 'node:fs';
import * as z from 'zod';
import { errorCode, errorText, WeaveError } from '../errors.ts';
import type { Logger } from '../log.ts';
import { renameToBackup } from './backup-file.ts';
import { replaceFile, replaceFileSync } from './replace-file.ts';

/** The largest file that `peek` reads. A full membership store has about a third of this size. */
const MAX_PEEKED_BYTES = 256 * 1024 * 1024;

/**
 * Format version of all state files. Increment it whenever an older router would misread one of
 * them. An older router drops unknown keys, so a key that restricts access needs a new version. So
 * does a missing key or a new enum value, for which that router would treat the file as corrupt.
 */
export const STATE_VERSION = 2;

/**
 * Checks that this router supports a state file's format version.
 * @throws {WeaveError} `state-newer` if a newer version wrote the file.
 */
export function checkStateVersion(path: string, version: number): void {
  if (version <= STATE_VERSION) return;
  throw new WeaveError(
    'state-newer',
    `${path} was written by a newer version of Weave Net and has been left unchanged`,
  );
}

const fileSchema = z.object({
  schema: z.number().int(),
  /** Hex-encoded SHA-256 of the JSON text of `state`. */
  sha256: z.string(),
  state: z.unknown(),
});
const STATE_KEY = '"state":';

const checksum = (text: string): string => hash('sha256', text);

export class DurableFile<T> {
  readonly path: string;
  readonly #schema: z.ZodType<T>;
  readonly #log: Logger;

  constructor(path: string, schema: z.ZodType<T>, { log }: { log: Logger }) {
    this.path = path;
    this.#schema = schema;
    this.#log = log;
  }

  /**
   * Loads the file. Returns null if it is missing or corrupt. A corrupt file is renamed and kept.
   * @throws {WeaveError} `state-newer` if a newer version wrote the file, or `state-unreadable`.
   */
  load(): T | null {
    const text = readStateFile(this.path);
    if (text === null) return null;
    try {
      return this.#parse(text);
    } catch (error) {
      if (error instanceof WeaveError && error.code === 'state-newer') throw error;
      this.#quarantine(errorText(error));
      return null;
    }
  }

  /** Reads the file without side effects. Returns null if it is missing or unusable. */
  peek(): T | null {
    try {
      // This runs before the state files are checked, and reading a FIFO would block forever.
      const stat = statSync(this.path);
      if (!stat.isFile() || stat.size > MAX_PEEKED_BYTES) return null;
      return this.#parse(readFileSync(this.path, 'utf8'));
    } catch {
      return null;
    }
  }

  /**
   * Atomically replaces the file's content.
   * @throws {WeaveError} `state-unwritable`, in which case the previous content is intact.
   */
  replaceSync(content: T): void {
    try {
      replaceFileSync(this.path, this.#format(content));
    } catch (error) {
      throw this.#createWriteError(error);
    }
  }

  /**
   * Atomically replaces the file's content without blocking the event loop. Calls must not overlap.
   * @throws {WeaveError} `state-unwritable`
   */
  async replace(content: T): Promise<void> {
    try {
      await replaceFile(this.path, this.#format(content));
    } catch (error) {
      throw this.#createWriteError(error);
    }
  }

  /**
   * Renames the state file to a backup name, so that it is not overwritten when the router starts
   * with empty state. Returns the new path, or null if the file system is read-only.
   */
  moveAside(suffix: string): string | null {
    return renameToBackup(this.path, suffix);
  }

  #format(content: T): string {
    const state = JSON.stringify(content);
    return `{"schema":${STATE_VERSION},"sha256":"${checksum(state)}",\n${STATE_KEY}${state}}\n`;
  }

  #createWriteError(error: unknown): WeaveError {
    return new WeaveError('state-unwritable', `${this.path}: ${errorText(error)}`);
  }

  #parse(text: string): T {
    const file = fileSchema.parse(JSON.parse(text));
    checkStateVersion(this.path, file.schema);
    // Verify the checksum against the text as it appears in the file. Serialising the parsed value
    // again could give different text, because JavaScript reorders numeric keys.
    const state = text.slice(text.indexOf(STATE_KEY) + STATE_KEY.length, text.lastIndexOf('}'));
    if (checksum(state) !== file.sha256)
      throw new Error('the checksum in the state file does not match its contents');
    return this.#schema.parse(file.state);
  }

  #quarantine(why: string): void {
    this.#log.error('stored state is damaged; starting without it', {
      code: 'state-damaged',
      file: this.path,
      kept: this.moveAside('damaged'),
      why: why.replaceAll('\n', ' '),
    });
  }
}

/**
 * Returns a file's contents, or null if it does not exist.
 * @throws {WeaveError} `state-unreadable` on any other error.
 */
export function readStateFile(path: string): string | null {
  try {
    return readFileSync(path, 'utf8');
  } catch (error) {
    if (errorCode(error) === 'ENOENT') return null;
    throw new WeaveError('state-unreadable', `${path}: ${errorText(error)}`);
  }
}
