/**
 * Persists the allocator's state, which consists of range ownership and allocated addresses. The
 * state is stored as a snapshot (durable-file.ts) plus a journal of later changes, so
 * most changes need only one short write.
 *
 *    PREFIXipam.json     the snapshot and its ID
 *    PREFIXipam.journal  that ID, followed by one line per change
 *
 * A new snapshot is written on the first change after startup, when the journal outgrows the
 * snapshot, and after a failed write.
 */

import { randomUUID } from 'node:crypto';
import { existsSync, linkSync, renameSync, rmSync, statSync } from 'node:fs';
import type { IpamSnapshot, IpamStateDelta } from '../../ipam/allocator-types.ts';
import type { IpamStore } from '../../ipam/io/ipam-runner.ts';
import { StateFileName } from '../../lib/api/host-resource-names.ts';
import { errorText, WeaveError } from '../../lib/core/errors.ts';
import { createBackupHardLink, renameToBackup } from '../../lib/core/io/backup-file.ts';
import { DurableFile, readStateFile } from '../../lib/core/io/durable-file.ts';
import type { JournalFile } from '../../lib/core/io/journal-file.ts';
import { assertWritesAllowed } from '../../lib/core/io/write-freeze.ts';
import type { Logger } from '../../lib/core/log.ts';
import { appendIpamChange, createIpamJournal, replayIpamJournal } from './ipam-journal.ts';
import { type StoredSnapshot, snapshotSchema } from './ipam-schema.ts';

/** The minimum journal size that triggers a new snapshot. */
const MIN_LIMIT_BYTES = 256 * 1024;

export class IpamFileStore implements IpamStore {
  readonly #file: DurableFile<StoredSnapshot>;
  readonly #journalPath: string;
  readonly #log: Logger;
  /** The open journal, or null if the next change must be written as a snapshot. */
  #journal: JournalFile | null = null;
  /**
   * The state that was loaded at startup by applying the journal to the snapshot. It is null if the
   * journal contained no changes.
   */
  #loadedSnapshot: IpamSnapshot | null = null;
  #maxJournalBytes = MIN_LIMIT_BYTES;
  /** The ID of the current snapshot. */
  #snapshotId: string | null = null;
  readonly #previousFile: DurableFile<StoredSnapshot>;

  /**
   * Creates the store.
   * @param options.dbPrefix The value of `--db-prefix`. The file names `ipam.json` and
   *   `ipam.journal` are appended to this prefix.
   */
  constructor(options: { dbPrefix: string }, deps: { log: Logger }) {
    this.#journalPath = `${options.dbPrefix}${StateFileName.addressJournal}`;
    const path = `${options.dbPrefix}${StateFileName.addresses}`;
    const schema = snapshotSchema;
    this.#file = new DurableFile(path, schema, deps);
    this.#previousFile = new DurableFile(previous(path), schema, deps);
    this.#log = deps.log;
  }

  /**
   * Loads the stored state, or returns null if there is none.
   * @throws {WeaveError} `state-newer` or `state-unreadable`.
   */
  load(): IpamSnapshot | null {
    const exists = existsSync(this.#file.path);
    const stored = this.#file.load();
    if (stored === null) {
      const recovered = exists ? this.#loadPrevious() : null;
      if (recovered !== null) this.#saveRecovered(recovered);
      // The journal cannot be applied without its snapshot. Rename it instead of deleting it, so
      // that an administrator can still inspect it.
      if (existsSync(this.#journalPath)) renameToBackup(this.#journalPath, 'without-snapshot');
      this.#loadedSnapshot = recovered;
      return recovered;
    }
    const { id, ...snapshot } = stored;
    this.#snapshotId = id;
    const text = readStateFile(this.#journalPath);
    if (text === null) return snapshot;
    const reading = replayIpamJournal(text, id, snapshot);
    const { error: fault, errorDetail, changeCount } = reading;
    if (fault === 'torn') {
      // An incomplete last entry is harmless, because a change only takes effect once it has been
      // written completely.
      this.#log.warn('ignoring incomplete last entry in the IPAM journal', { error: errorDetail });
    } else if (fault === 'damaged') {
      this.#log.error('IPAM journal is corrupt; using only the entries before the corruption', {
        code: 'state-damaged',
        file: this.#journalPath,
        // The journal stays in place, because it has the only copy of its valid entries.
        kept: createBackupHardLink(this.#journalPath, 'damaged'),
        changes: changeCount,
        error: errorDetail,
      });
    }
    this.#loadedSnapshot = changeCount > 0 ? reading.snapshot : null;
    return reading.snapshot;
  }

  /**
   * Writes a change to disk.
   * @throws {WeaveError} `state-unwritable` on failure. The previous state remains intact.
   */
  async save(change: IpamStateDelta): Promise<void> {
    const journal = this.#journal;
    if (journal === null || journal.sizeBytes > this.#maxJournalBytes) {
      return await this.#replaceSnapshot(change);
    }
    try {
      await appendIpamChange(journal, change);
    } catch (error) {
      // The failed write may have left a partial line in the journal. Close the journal, so that
      // the next change is written as a complete snapshot.
      await this.close();
      throw new WeaveError('state-unwritable', `${this.#journalPath}: ${errorText(error)}`);
    }
  }

  setAside(reason: 'other-peer' | 'other-range' | 'damaged'): void {
    // Before moving the state aside as a backup, merge the journal into the snapshot. A single file
    // is easier for an administrator to restore.
    if (this.#loadedSnapshot !== null)
      this.#file.replaceSync({ ...this.#loadedSnapshot, id: randomUUID() });
    rmSync(this.#journalPath, { force: true });
    this.#removePrevious();
    const fields = { reason, file: this.#file.path, kept: this.#file.moveAside(reason) };
    if (reason === 'damaged') {
      const text = 'stored IPAM range ownership is inconsistent; starting with empty IPAM state';
      this.#log.error(text, { code: 'state-damaged', ...fields });
      return;
    }
    const text =
      'stored IPAM state belongs to a different peer name or range; starting with empty state';
    this.#log.warn(text, fields);
  }

  /** Closes the journal. Do not call this while a write is in progress. */
  async close(): Promise<void> {
    const journal = this.#journal;
    this.#journal = null;
    await journal?.close().catch(() => {});
  }

  async #replaceSnapshot(change: IpamStateDelta): Promise<void> {
    // A refused write must not replace the backup.
    assertWritesAllowed();
    await this.close();
    const id = randomUUID();
    const previousId = this.#snapshotId;
    this.#backUpSnapshot();
    await this.#file.replace({ ...change.snapshot(), id });
    this.#snapshotId = id;
    this.#maxJournalBytes = Math.max(MIN_LIMIT_BYTES, statSync(this.#file.path).size);
    try {
      const isFile = statSync(this.#journalPath, { throwIfNoEntry: false })?.isFile() === true;
      if (isFile) renameSync(this.#journalPath, previous(this.#journalPath));
      this.#journal = await createIpamJournal(this.#journalPath, id, previousId);
      // The new snapshot already includes this change, but append it to the journal too. If the new
      // snapshot is later corrupted, the state can then be rebuilt from the previous snapshot and
      // the journals.
      await appendIpamChange(this.#journal, change);
    } catch (error) {
      await this.close();
      // The snapshot was saved, so nothing is lost. The next change will also be written as a
      // snapshot.
      const fields = { file: this.#journalPath, error: errorText(error) };
      this.#log.warn('failed to write the IPAM journal; writing snapshots instead', fields);
    }
  }

  /** Hard-links the current snapshot as a backup, so that it survives being replaced. */
  #backUpSnapshot(): void {
    const kept = previous(this.#file.path);
    try {
      rmSync(kept, { force: true });
      if (existsSync(this.#file.path)) linkSync(this.#file.path, kept);
    } catch (error) {
      const fields = { file: kept, error: errorText(error) };
      this.#log.warn('failed to back up the IPAM snapshot', fields);
    }
  }

  /**
   * Rebuilds the state from the previous snapshot and both journals, for when the current snapshot
   * is corrupt.
   */
  #loadPrevious(): IpamSnapshot | null {
    const stored = this.#previousFile.load();
    if (stored === null) return null;
    const { id, ...snapshot } = stored;
    let reading = { snapshot, changeCount: 0 };
    const older = readStateFile(previous(this.#journalPath));
    if (older !== null) reading = replayIpamJournal(older, id, snapshot);
    const newer = readStateFile(this.#journalPath);
    if (newer !== null) {
      const { snapshot: last, changeCount } = replayIpamJournal(
        newer,
        id,
        reading.snapshot,
        'previousSnapshotId',
      );
      reading = { snapshot: last, changeCount: reading.changeCount + changeCount };
    }
    this.#log.warn('recovered IPAM state from the previous snapshot and journals', {
      file: this.#previousFile.path,
      changes: reading.changeCount,
      holders: reading.snapshot.owned.length,
    });
    return reading.snapshot;
  }

  /** Writes a recovered state as the current snapshot, because the next start needs one. */
  #saveRecovered(snapshot: IpamSnapshot): void {
    const id = randomUUID();
    try {
      this.#file.replaceSync({ ...snapshot, id });
      this.#snapshotId = id;
    } catch (error) {
      // The router can still run, and the next change will be written as a snapshot.
      this.#log.warn('failed to save the recovered IPAM state', { error: errorText(error) });
    }
  }

  #removePrevious(): void {
    for (const path of [this.#file.path, this.#journalPath])
      rmSync(previous(path), { force: true });
  }
}

const previous = (path: string): string => `${path}.previous`;
