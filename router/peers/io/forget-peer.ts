/**
 * Another host has the peer name of this one and keeps it (mesh/peer/duplicate-peer-name.ts): the
 * disk is a copy. Deletes what belongs to that name: ranges and addresses, join tokens, the key.
 * Names of workloads are stored with it and go by themselves. What a host needs to come back into
 * its network stays. Not while a router uses the state.
 */
import { rmSync } from 'node:fs';
import { StateFile } from '../../../api/host-resources.js';

const FILES = [
  ...[StateFile.addresses, StateFile.addressJournal],
  ...[StateFile.joinTokens, StateFile.hostKey, StateFile.members],
] as const;

/** @param dbPrefix `--db-prefix` */
export function forgetPeer(dbPrefix: string): void {
  for (const file of FILES) rmSync(`${dbPrefix}${file}`, { force: true });
}
