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
 *
 * The journal has the changes to the state since the last snapshot. Each of its lines holds a
 * checksum and a JSON object, and is appended with one synchronous write. Each checksum also covers
 * the previous checksum, so that damaged, missing and reordered lines are detected.
 *
 * The first line names the snapshot. Each later line is one change, and omits the keys that did not
 * change:
 *
 *    CHECKSUM {"schema":2,"snapshotId":SNAPSHOT_ID,"previousSnapshotId":PREVIOUS_SNAPSHOT_ID}
 *    CHECKSUM {"snapshotHeader":{ring, …},"updated":[allocations],"deleted":[owner IDs]}
 */
import { createHash, randomUUID } from 'node:crypto';
import { constants, existsSync, linkSync, renameSync, rmSync, statSync } from 'node:fs';
import { type FileHandle, open } from 'node:fs/promises';
import { dirname } from 'node:path';
import * as z from 'zod';
import type { IpamSnapshot, IpamStateDelta } from '../../ipam/allocator-types.js';
import type { IpamStore } from '../../ipam/io/ipam-runner.js';
import { StateFileName } from '../../lib/api/host-resource-names.js';
import { errorText, WeaveError } from '../../lib/core/errors.js';
import { createBackupHardLink, renameToBackup } from '../../lib/core/io/backup-file.js';
import { DurableFile, readStateFile, STATE_VERSION } from '../../lib/core/io/durable-file.js';
import { syncDirectory } from '../../lib/core/io/replace-file.js';
import type { Logger } from '../../lib/core/log.js';

const SUM_LENGTH = 16;
const FLAGS =
  constants.O_WRONLY |
  constants.O_CREAT |
  constants.O_TRUNC |
  constants.O_APPEND |
  constants.O_DSYNC;

/** The minimum journal size that triggers a new snapshot. */
const MIN_LIMIT_BYTES = 256 * 1024;

export class IpamFileStore implements IpamStore {
  readonly #file: DurableFile<StoredSnapshot>;
  readonly #journalPath: string;
  readonly #log: Logger;
  /** The open journal, or null if the next change must be written as a snapshot. */
  #journal: IpamJournal | null = null;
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
      await journal.append(change);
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
      this.#journal = await IpamJournal.create(this.#journalPath, id, previousId);
      // The new snapshot already includes this change, but append it to the journal too. If the new
      // snapshot is later corrupted, the state can then be rebuilt from the previous snapshot and
      // the journals.
      await this.#journal.append(change);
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

// Schemas of the allocator's stored state. Source: `IpamSnapshot` in ipam/allocator-types.ts.

const u32 = z.number().int().min(0).max(0xffff_ffff);
const peerName = z
  .number()
  .int()
  .min(0)
  .max(2 ** 48 - 1);
const cidr = z.tuple([u32, z.number().int().min(0).max(32)]);

type ParsedAllocation = IpamSnapshot['owned'][number];
/** The part of a snapshot that excludes the allocated addresses. */
type IpamSnapshotHeader = Omit<IpamSnapshot, 'owned'>;

const allocationSchema = z.object({
  ident: z.string(),
  watched: z.boolean(),
  cidrs: z.array(cidr),
  stranded: z.array(u32).default([]),
  anycast: z.array(u32).optional(),
});

const ipamSnapshotHeaderSchema = z.object({
  localPeer: peerName,
  universe: z.object({
    start: u32,
    end: z
      .number()
      .int()
      .min(1)
      .max(2 ** 32),
  }),
  ring: z.object({
    seeds: z.array(peerName),
    entries: z.array(z.tuple([u32, peerName, u32, u32])),
  }),
  vote: z.string().nullable(),
  uid: z.string().regex(/^\d{1,20}$/),
  reclaimAfterMs: z.number().nullable(),
  releaseVotes: z.array(z.tuple([peerName, peerName])).optional(),
  isUnverified: z.literal(true).optional(),
});

interface StoredSnapshot extends IpamSnapshot {
  /** A unique ID that links the journal to this snapshot. */
  readonly id: string;
}

const snapshotSchema: z.ZodType<StoredSnapshot> = ipamSnapshotHeaderSchema.extend({
  owned: z.array(allocationSchema),
  id: z.string(),
});

const headerSchema = z.object({
  schema: z.number(),
  snapshotId: z.string(),
  /**
   * The ID of the snapshot that preceded `snapshotId`, or null if there was none. If the current
   * snapshot is corrupt, this ID allows the journal to be applied to the older snapshot.
   */
  previousSnapshotId: z.string().nullable(),
});
const changeSchema = z.object({
  snapshotHeader: ipamSnapshotHeaderSchema.optional(),
  updated: z.array(allocationSchema).optional(),
  deleted: z.array(z.string()).optional(),
});

interface JournalReplayResult {
  /** The snapshot with all complete changes applied. */
  readonly snapshot: IpamSnapshot;
  readonly changeCount: number;
  /**
   * The reason why the journal could not be read to its end, or null if there was no error. `torn`
   * means that the last write was interrupted, and `damaged` means any other corruption.
   */
  readonly error: 'torn' | 'damaged' | null;
  readonly errorDetail: string;
}

/**
 * Applies the changes in a journal to a snapshot. A journal that belongs to a different snapshot is
 * ignored.
 * @param text The contents of the journal.
 * @param snapshotId The ID of `snapshot`.
 * @param link The field of the journal's header that must contain that ID. Normally this is
 *   `snapshotId`. Pass `previousSnapshotId` to apply the journal to the preceding snapshot, when
 *   the snapshot that the journal was written for has been lost.
 */
function replayIpamJournal(
  text: string,
  snapshotId: string,
  snapshot: IpamSnapshot,
  link: 'snapshotId' | 'previousSnapshotId' = 'snapshotId',
): JournalReplayResult {
  const lines = text.split('\n');
  const rest = lines.pop() as string;
  const owned = new Map(snapshot.owned.map((allocation) => [allocation.ident, allocation]));
  let head: IpamSnapshotHeader = snapshot;
  let sum = '';
  let changeCount = 0;
  const result = (
    fault: JournalReplayResult['error'],
    errorDetail: string,
  ): JournalReplayResult => ({
    snapshot: { ...head, owned: [...owned.values()] },
    changeCount,
    error: fault,
    errorDetail,
  });
  for (const [index, line] of lines.entries()) {
    const json = line.slice(SUM_LENGTH + 1);
    const isLast = index === lines.length - 1 && rest === '';
    const expected = chainedChecksum(sum, json);
    if (line.slice(0, SUM_LENGTH + 1) !== `${expected} `) {
      return result(isLast ? 'torn' : 'damaged', `line ${index + 1}: checksum mismatch`);
    }
    sum = expected;
    try {
      if (index === 0) {
        if (headerSchema.parse(JSON.parse(json))[link] !== snapshotId) return result(null, '');
        continue;
      }
      const change = changeSchema.parse(JSON.parse(json));
      head = change.snapshotHeader ?? head;
      for (const allocation of change.updated ?? []) owned.set(allocation.ident, allocation);
      for (const ident of change.deleted ?? []) owned.delete(ident);
      changeCount += 1;
    } catch (error) {
      return result('damaged', `line ${index + 1}: ${errorText(error).replaceAll('\n', ' ')}`);
    }
  }
  return result(rest === '' ? null : 'torn', 'the last line is incomplete');
}

/**
 * Appends changes to a journal file. After a write error, the instance must be discarded. Changes
 * that were written before the error remain intact.
 */
export class IpamJournal {
  readonly #file: FileHandle;
  #lastChecksum = '';
  #sizeBytes = 0;

  private constructor(file: FileHandle) {
    this.#file = file;
  }

  /**
   * Creates an empty journal, replacing any existing file.
   * @param snapshotId The ID of the snapshot that the changes apply to.
   * @param previousSnapshotId The ID of the previous snapshot.
   */
  static async create(
    path: string,
    snapshotId: string,
    previousSnapshotId: string | null,
  ): Promise<IpamJournal> {
    const journal = new IpamJournal(await open(path, FLAGS, 0o600));
    try {
      await journal.#append({ schema: STATE_VERSION, snapshotId, previousSnapshotId });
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

  /** Appends a change, and resolves once it is on disk. */
  async append({ stateWithoutAllocations, changedAllocations }: IpamStateDelta): Promise<void> {
    const updated: ParsedAllocation[] = [];
    const deleted: string[] = [];
    for (const [ident, allocation] of changedAllocations) {
      if (allocation === null) deleted.push(ident);
      else updated.push(allocation);
    }
    const change = {
      ...(stateWithoutAllocations !== null && { snapshotHeader: stateWithoutAllocations }),
      ...(updated.length > 0 && { updated }),
      ...(deleted.length > 0 && { deleted }),
    };
    if (Object.keys(change).length > 0) await this.#append(change);
  }

  async close(): Promise<void> {
    await this.#file.close();
  }

  async #append(value: object): Promise<void> {
    const json = JSON.stringify(value);
    const sum = chainedChecksum(this.#lastChecksum, json);
    const line = Buffer.from(`${sum} ${json}\n`);
    const { bytesWritten } = await this.#file.write(line);
    if (bytesWritten !== line.length) throw new Error('incomplete write to the IPAM journal');
    this.#lastChecksum = sum;
    this.#sizeBytes += line.length;
  }
}

const chainedChecksum = (before: string, json: string): string =>
  createHash('sha256').update(before).update(json).digest('hex').slice(0, SUM_LENGTH);
