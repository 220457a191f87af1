/**
 * Stores what `weave join` needs in order to be repeated: the last join that succeeded, and the
 * identity in a later request that the issuer may have accepted without this host learning of it.
 */
import { rmSync } from 'node:fs';
import * as z from 'zod';
import { DurableFile } from '../../../core/io/durable-file.js';
import { silentLogger } from '../../../core/log.js';
import { StateFileName } from '../../host-resource-names.js';
import type { LastJoin } from '../join-endpoints.js';

const hexSeed = z.string().regex(/^[0-9a-f]{64}$/);

const historySchema = z.object({
  lastJoin: z
    .object({
      tokenId: z.string(),
      caKey: z.string().nullable(),
      peer: z.string().nullable(),
      options: z.record(z.string(), z.string()),
    })
    .nullable(),
  unfinished: z
    .object({
      tokenId: z.string(),
      /** The peer name and the key in the request. */
      name: z.string().regex(/^([0-9a-f]{2}:){5}[0-9a-f]{2}$/),
      hostKeySeed: hexSeed,
      /** The host's stored key at the time. The request is out of date once that key changes. */
      formerSeed: hexSeed.nullable(),
    })
    .nullable(),
});

export interface JoinHistory extends Omit<z.infer<typeof historySchema>, 'lastJoin'> {
  readonly lastJoin: LastJoin | null;
}

const openFile = (dbPrefix: string): DurableFile<JoinHistory> =>
  new DurableFile<JoinHistory>(
    { path: `${dbPrefix}${StateFileName.joinHistory}`, schema: historySchema },
    { log: silentLogger },
  );

/** Reads the history. It is empty if the file is missing or unreadable. */
export const readJoinHistory = (dbPrefix: string): JoinHistory =>
  openFile(dbPrefix).peek() ?? { lastJoin: null, unfinished: null };

/** @throws {WeaveError} With code `state-unwritable`. */
export function saveJoinHistory(dbPrefix: string, history: JoinHistory): void {
  const file = openFile(dbPrefix);
  if (history.lastJoin === null && history.unfinished === null) rmSync(file.path, { force: true });
  else file.replaceSync(history);
}
