/** Tells from the state files which kind of network this host was in before the router starts. */
import { existsSync } from 'node:fs';
import * as z from 'zod';
import { LEGACY_DATABASE_FILES, StateFileName } from '../../lib/api/host-resource-names.ts';
import { hasStoredMembership } from '../../lib/api/join/io/join-files.ts';
import { DurableFile } from '../../lib/core/io/durable-file.ts';
import { silentLogger } from '../../lib/core/log.ts';

/** The database of Weave Net 2 does not record whether its network has a password. */
export type EarlierNetwork = 'none' | 'encrypted' | 'unencrypted' | 'weave-net-2';

const stateSchema = z.object({ handshakeSettings: z.string().nullish() });

export function readEarlierNetwork(dbPrefix: string): EarlierNetwork {
  if (hasStoredMembership(dbPrefix)) return 'encrypted';
  if (hasRunUnencrypted(dbPrefix)) return 'unencrypted';
  const hasDatabase = LEGACY_DATABASE_FILES.some((name) => existsSync(dbPrefix + name));
  return hasDatabase ? 'weave-net-2' : 'none';
}

/** The mere existence of the state file proves nothing, because a failed first start leaves one. */
function hasRunUnencrypted(dbPrefix: string): boolean {
  const path = dbPrefix + StateFileName.router;
  const state = new DurableFile(path, stateSchema, { log: silentLogger }).peek();
  // The settings begin with whether the router had a password (see `formatHandshakeSettings`).
  return state?.handshakeSettings?.startsWith('[false,') === true;
}
