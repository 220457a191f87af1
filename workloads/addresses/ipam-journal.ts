/**
 * The journal of the changes to the allocator's state since the last snapshot.
 *
 * The first line names the snapshot. Each later line is one change, and omits the keys that did not
 * change:
 *
 *    CHECKSUM {"schema":2,"snapshotId":SNAPSHOT_ID,"previousSnapshotId":PREVIOUS_SNAPSHOT_ID}
 *    CHECKSUM {"snapshotHeader":{ring, …},"updated":[allocations],"deleted":[owner IDs]}
 */

import * as z from 'zod';
import type { IpamSnapshot, IpamStateDelta } from '../../ipam/allocator-types.ts';
import { STATE_VERSION } from '../../lib/core/io/durable-file.ts';
import { type JournalEnd, JournalFile, replayJournal } from '../../lib/core/io/journal-file.ts';
import {
  allocationSchema,
  type IpamSnapshotHeader,
  ipamSnapshotHeaderSchema,
  type ParsedAllocation,
} from './ipam-schema.ts';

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

interface JournalReplayResult extends JournalEnd {
  /** The snapshot with all complete changes applied. */
  readonly snapshot: IpamSnapshot;
  readonly changeCount: number;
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
  const owned = new Map(snapshot.owned.map((allocation) => [allocation.ident, allocation]));
  let head: IpamSnapshotHeader = snapshot;
  let changeCount = 0;
  const end = replayJournal(
    text,
    (header) => headerSchema.parse(header)[link] === snapshotId,
    (value) => {
      const change = changeSchema.parse(value);
      head = change.snapshotHeader ?? head;
      for (const allocation of change.updated ?? []) owned.set(allocation.ident, allocation);
      for (const ident of change.deleted ?? []) owned.delete(ident);
      changeCount += 1;
    },
  );
  return { ...end, snapshot: { ...head, owned: [...owned.values()] }, changeCount };
}

/**
 * Creates an empty journal, replacing any existing file.
 * @param snapshotId The ID of the snapshot that the changes apply to.
 */
export const createIpamJournal = (
  path: string,
  snapshotId: string,
  previousSnapshotId: string | null,
): Promise<JournalFile> =>
  JournalFile.create(path, { schema: STATE_VERSION, snapshotId, previousSnapshotId });

/** Appends a change, and resolves once it is on disk. */
export async function appendIpamChange(
  journal: JournalFile,
  { stateWithoutAllocations, changedAllocations }: IpamStateDelta,
): Promise<void> {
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
  if (Object.keys(change).length > 0) await journal.append(change);
}
