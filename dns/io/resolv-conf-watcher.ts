/**
 * Reads the host's resolv.conf and detects changes by polling its modification time and inode.
 * Unlike inotify, polling still works if the file is replaced, is a symbolic link or does not exist
 * yet.
 */
import { statSync } from 'node:fs';
import { errorCode, errorText } from '../../lib/core/errors.ts';
import { readRegularFileOrNull } from '../../lib/core/io/edit-file.ts';
import type { Logger } from '../../lib/core/log.ts';
import { parseNameServers } from '../resolv-conf.ts';

const MAX_FILE_BYTES = 64 * 1024;

export class ResolvConfWatcher {
  readonly #path: string;
  readonly #log: Logger;
  readonly #onServersChanged: (servers: readonly string[]) => void;
  #fileStamp = '';
  #lastError = '';

  /**
   * Creates the watcher. `onServersChanged` receives the listed name servers whenever
   * `reloadIfChanged` reads the file.
   */
  constructor(path: string, log: Logger, onServersChanged: (servers: readonly string[]) => void) {
    this.#path = path;
    this.#log = log;
    this.#onServersChanged = onServersChanged;
  }

  /**
   * Rereads the file if it has changed. If the file cannot be read, the previous list of name
   * servers is kept and the error is logged once.
   */
  reloadIfChanged(): void {
    try {
      const { mtimeMs, ino, size } = statSync(this.#path);
      const fileStamp = `${mtimeMs} ${ino} ${size}`;
      if (fileStamp === this.#fileStamp) return;
      const text = readRegularFileOrNull(this.#path, MAX_FILE_BYTES);
      if (text === null)
        throw new Error(
          `${this.#path} is not a regular file or is larger than ${MAX_FILE_BYTES} bytes`,
        );
      const servers = parseNameServers(text);
      this.#fileStamp = fileStamp;
      this.#lastError = '';
      this.#onServersChanged(servers);
    } catch (error) {
      const text = errorText(error);
      if (text === this.#lastError) return;
      this.#lastError = text;
      const fields = { code: errorCode(error), file: this.#path, error: text };
      this.#log.warn('unable to read upstream config', fields);
    }
  }
}
