/**
 * Stores the state of the allocator: owners of ranges and holders of addresses. A snapshot
 * (durable-file.ts) is followed by a journal of the changes since then (ipam-journal.ts), so that
 * most changes need only one short write.
 *
 *   PREFIXipam.json  snapshot with an id     PREFIXipam.journal  that id, then change after change
 *
 * A new snapshot, which makes the journal obsolete, is written at the first change after a start,
 * when the journal has become larger than the snapshot, and after a failed write.
 */

import { randomUUID } from 'node:crypto';
import { existsSync, linkSync, readFileSync, renameSync, rmSync, statSync } from 'node:fs';
import { StateFile } from '../../api/host-resources.js';
import { errorText, WeaveError } from '../../core/errors.js';
import { DurableFile } from '../../core/io/durable-file.js';
import { moveAside } from '../../core/io/move-aside.js';
import type { Logger } from '../../core/log.js';
import type { IpamChange, IpamSnapshot } from '../../ipam/interfaces.js';
import type { IpamStore } from '../../ipam/io/runner.js';
import { IpamJournal, readJournal } from './ipam-journal.js';
import { type StoredSnapshot, snapshotSchema } from './ipam-schema.js';

/** A smaller journal never causes a new snapshot. */
const MIN_LIMIT_BYTES = 256 * 1024;

export class IpamFileStore implements IpamStore {
  readonly #file: DurableFile<StoredSnapshot>;
  readonly #journalPath: string;
  readonly #log: Logger;
  /** null: the next change is written as a snapshot. */
  #journal: IpamJournal | null = null;
  /** The loaded state, if it includes changes from the journal. */
  #merged: IpamSnapshot | null = null;
  #limitBytes = MIN_LIMIT_BYTES;
  /** Of the snapshot in place. */
  #id: string | null = null;
  readonly #previousFile: DurableFile<StoredSnapshot>;

  /** @param dbPrefix `--db-prefix`; the files are this plus `ipam.json` and `ipam.journal`. */
  constructor(options: { dbPrefix: string }, deps: { log: Logger }) {
    this.#journalPath = `${options.dbPrefix}${StateFile.addressJournal}`;
    const path = `${options.dbPrefix}${StateFile.addresses}`;
    const content = snapshotSchema;
    this.#file = new DurableFile({ path, content }, deps);
    this.#previousFile = new DurableFile({ path: previous(path), content }, deps);
    this.#log = deps.log;
  }

  /** @throws {WeaveError} `state-newer`, `state-unreadable` */
  load(): IpamSnapshot | null {
    const exists = existsSync(this.#file.path);
    const stored = this.#file.load();
    if (stored === null) {
      const rescued = exists ? this.#loadPrevious() : null;
      // Useless without its snapshot, but kept in case somebody repairs that.
      this.#moveJournalAside('without-snapshot');
      this.#merged = rescued;
      return rescued;
    }
    const { id, ...snapshot } = stored;
    this.#id = id;
    const text = readText(this.#journalPath);
    if (text === null) return snapshot;
    const reading = readJournal(text, id, snapshot);
    const { fault, why, changes } = reading;
    if (fault === 'torn') {
      // Harmless: a change takes effect only after it has been written completely.
      this.#log.warn('ignoring an incomplete last change of addresses', { error: why });
    } else if (fault === 'damaged') {
      this.#log.error('stored changes of addresses are damaged; using those before the damage', {
        code: 'state-damaged',
        file: this.#journalPath,
        kept: this.#moveJournalAside('damaged'),
        changes,
        error: why,
      });
    }
    this.#merged = changes > 0 ? reading.snapshot : null;
    return reading.snapshot;
  }

  /** @throws {WeaveError} `state-unwritable`; the previous state remains intact. */
  async save(change: IpamChange): Promise<void> {
    const journal = this.#journal;
    if (journal === null || journal.bytes > this.#limitBytes) {
      return await this.#replace(change);
    }
    try {
      await journal.append(change);
    } catch (error) {
      // An incomplete line may remain, which the next snapshot makes obsolete.
      await this.close();
      throw new WeaveError('state-unwritable', `${this.#journalPath}: ${errorText(error)}`);
    }
  }

  setAside(reason: 'other-peer' | 'other-range' | 'damaged'): void {
    // A single complete file is easier to restore.
    if (this.#merged !== null) this.#file.replaceSync({ ...this.#merged, id: randomUUID() });
    rmSync(this.#journalPath, { force: true });
    this.#removePrevious();
    const fields = { reason, file: this.#file.path, kept: this.#file.moveAside(reason) };
    if (reason === 'damaged') {
      const text = 'stored owners of address ranges contradict each other; starting without them';
      this.#log.error(text, { code: 'state-damaged', ...fields });
      return;
    }
    const text = 'stored addresses belong to another peer name or range; starting without them';
    this.#log.warn(text, fields);
  }

  /** Must not be called during a write. */
  async close(): Promise<void> {
    const journal = this.#journal;
    this.#journal = null;
    await journal?.close().catch(() => {});
  }

  async #replace(change: IpamChange): Promise<void> {
    await this.close();
    const id = randomUUID();
    const after = this.#id;
    this.#keepSnapshot();
    await this.#file.replace({ ...change.snapshot(), id });
    this.#id = id;
    this.#limitBytes = Math.max(MIN_LIMIT_BYTES, statSync(this.#file.path).size);
    try {
      const isFile = statSync(this.#journalPath, { throwIfNoEntry: false })?.isFile() === true;
      if (isFile) renameSync(this.#journalPath, previous(this.#journalPath));
      const journal = await IpamJournal.create(this.#journalPath, id, after);
      // With the snapshot before this one, its journal and this change the state can be rebuilt.
      await journal.append(change);
      this.#journal = journal;
    } catch (error) {
      // The snapshot is stored; the next change will be written as a snapshot, too.
      const fields = { file: this.#journalPath, error: errorText(error) };
      this.#log.warn('journal of addresses cannot be written; writing snapshots instead', fields);
    }
  }

  /**
   * The snapshot in place gets a second name, under which it stays when the next one replaces it.
   */
  #keepSnapshot(): void {
    const kept = previous(this.#file.path);
    try {
      rmSync(kept, { force: true });
      if (existsSync(this.#file.path)) linkSync(this.#file.path, kept);
    } catch (error) {
      const fields = { file: kept, error: errorText(error) };
      this.#log.warn('no second copy of the addresses can be kept', fields);
    }
  }

  /** The newest snapshot is damaged: the one before it with all changes since then is the same. */
  #loadPrevious(): IpamSnapshot | null {
    const stored = this.#previousFile.load();
    if (stored === null) return null;
    const { id, ...snapshot } = stored;
    let reading = { snapshot, changes: 0 };
    const older = readText(previous(this.#journalPath));
    if (older !== null) reading = readJournal(older, id, snapshot);
    const newer = readText(this.#journalPath);
    if (newer !== null) {
      const { snapshot: last, changes } = readJournal(newer, id, reading.snapshot, 'after');
      reading = { snapshot: last, changes: reading.changes + changes };
    }
    this.#log.warn('using the addresses of the previous copy, with the changes since', {
      file: this.#previousFile.path,
      changes: reading.changes,
      holders: reading.snapshot.owned.length,
    });
    return reading.snapshot;
  }

  #removePrevious(): void {
    for (const path of [this.#file.path, this.#journalPath])
      rmSync(previous(path), { force: true });
  }

  /** @returns the new path, or null if there is no journal. */
  #moveJournalAside(suffix: string): string | null {
    return existsSync(this.#journalPath) ? moveAside(this.#journalPath, suffix) : null;
  }
}

const previous = (path: string): string => `${path}.previous`;

/** @returns null if there is no such file. @throws {WeaveError} `state-unreadable` */
function readText(path: string): string | null {
  try {
    return readFileSync(path, 'utf8');
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return null;
    throw new WeaveError('state-unreadable', `${path}: ${errorText(error)}`);
  }
}
