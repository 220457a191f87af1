/**
 * A journal of the changes to the allocator's state since the last snapshot. Each line holds a
 * checksum and a JSON object, and is appended with one synchronous write. Each checksum also covers
 * the previous checksum, so that damaged, missing and reordered lines are detected.
 *
 * The first line names the snapshot. Each later line is one change, and omits the keys that did not
 * change:
 *
 *    CHECKSUM {"schema":2,"snapshotId":SNAPSHOT_ID,"previousSnapshotId":PREVIOUS_SNAPSHOT_ID}
 *    CHECKSUM {"snapshotHeader":{ring, …},"updated":[allocations],"deleted":[owner IDs]}
 */
import { createHash } from 'node:crypto';
import { constants } from 'node:fs';
import { type FileHandle, open } from 'node:fs/promises';
import { dirname } from 'node:path';
import * as z from 'zod';
import type { IpamSnapshot, IpamStateDelta } from '../../ipam/allocator-types.js';
import { errorText } from '../../lib/core/errors.js';
import { STATE_VERSION } from '../../lib/core/io/durable-file.js';
import { syncDirectory } from '../../lib/core/io/replace-file.js';
import {
  allocationSchema,
  type IpamSnapshotHeader,
  ipamSnapshotHeaderSchema,
  type ParsedAllocation,
} from './ipam-schema.js';

const SUM_LENGTH = 16;
const FLAGS =
  constants.O_WRONLY |
  constants.O_CREAT |
  constants.O_TRUNC |
  constants.O_APPEND |
  constants.O_DSYNC;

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
export function replayIpamJournal(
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
