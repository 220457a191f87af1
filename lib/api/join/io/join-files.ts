/**
 * Stores the result of `weave join` until the router has applied it. A join can change the peer
 * name, the host key and the membership state, which are in three different files. Writing the
 * result to a single file first makes the join atomic: if the router stops halfway through, it
 * applies the result again at its next start.
 *
 * A second file lets `weave join` be repeated. It holds the last join that succeeded, and the
 * identity in a later request that the issuer may have accepted without this host learning of it.
 */

import { rmSync } from 'node:fs';
import * as z from 'zod';
import { decodeHex, decodeUtf8 } from '../../../core/bytes.ts';
import { WeaveError } from '../../../core/errors.ts';
import { DurableFile } from '../../../core/io/durable-file.ts';
import { silentLogger } from '../../../core/log.ts';
import { StateFileName } from '../../host-resource-names.ts';
import { listStateFiles } from '../../io/state-files.ts';
import type { LastJoin } from '../join-endpoints.ts';

const hexBytes = (count: number) => z.string().regex(new RegExp(`^[0-9a-f]{${2 * count}}$`));

export const joinGrantSchema = z.object({
  psk: hexBytes(16),
  caKey: hexBytes(32),
  certificate: z.string().regex(/^([0-9a-f]{2})+$/),
  password: z.string().min(1).nullable(),
});

/** A worker token that this host or a clone of it can redeem again. */
export const reusableTokenSchema = z.object({
  /** The `HOST:PORT` of the router that issued the token. */
  issuerAddress: z.string(),
  token: z.string(),
  /**
   * The trust record that this host got for the token, in hex. The trust store discards it some
   * time after an expiry, but the host needs it in order to return.
   */
  certificate: z.string().default(''),
});
export type ReusableToken = z.infer<typeof reusableTokenSchema>;

const pendingJoinSchema = z.object({
  /** The peer name under which this host was admitted, in MAC address format. */
  name: z.string(),
  /**
   * Whether this host had to choose a new peer name in order to join. If so, the IP addresses that
   * it allocated under the old name must be discarded.
   */
  isRenamed: z.boolean(),
  /** The hex-encoded seed of the host key with which this host joined. */
  hostKeySeed: hexBytes(32),
  /** The certificate and the network's keys, or null if the network is not encrypted. */
  grant: joinGrantSchema.nullable(),
  /**
   * The join token that this host used, if it is ephemeral or for several hosts. With it, this host
   * can return after an expiry, and a VM cloned from this host can join under a new identity.
   */
  reusableToken: reusableTokenSchema.nullable(),
});

/** The result of a successful join. It contains secrets. */
export type PendingJoin = z.infer<typeof pendingJoinSchema>;

const openFile = <T>(path: string, schema: z.ZodType<T>): DurableFile<T> =>
  new DurableFile(path, schema, { log: silentLogger });

const pendingJoinFile = (dbPrefix: string): DurableFile<PendingJoin> =>
  openFile(`${dbPrefix}${StateFileName.pendingJoin}`, pendingJoinSchema);

const membershipSchema = z.object({
  caKey: z.string(),
  password: z.object({ text: z.string() }).nullable(),
  psk: z.string(),
  configuredCaKey: z.string().nullable(),
  retiredCaKeys: z.array(z.string()),
  records: z.array(z.string()),
});
const neighboursSchema = z.object({ neighbours: z.array(z.unknown()).default([]) });

const peekMembership = (dbPrefix: string): z.infer<typeof membershipSchema> | null =>
  openFile(`${dbPrefix}${StateFileName.members}`, membershipSchema).peek();

export interface KnownPasswords {
  /** The network's current password, or null if this host is not an admin. It is secret. */
  readonly text: string | null;
  /** The public CA keys, in hex, of all passwords that this host has run with or has retired. */
  readonly caKeys: readonly string[];
  /** The network's pre-shared key in hex, which all of its passwords share. It is secret. */
  readonly psk?: string | undefined;
  /** Whether this host knows no other, and has no signed entry besides its own certificate. */
  readonly isAlone?: boolean;
}

/** Reads what the state files say about this host's passwords. No file is changed. */
export function readKnownPasswords(dbPrefix: string): KnownPasswords {
  const grant = readPendingJoin(dbPrefix)?.grant;
  const state = peekMembership(dbPrefix);
  const stored = state?.password ? decodeUtf8(decodeHex(state.password.text)) : null;
  const caKeys = [state?.caKey, state?.configuredCaKey, ...(state?.retiredCaKeys ?? [])];
  const hasNoNeighbours = (): boolean =>
    openFile(dbPrefix + StateFileName.router, neighboursSchema).peek()?.neighbours.length === 0;
  return {
    isAlone: !grant && stored !== null && state?.records.length === 1 && hasNoNeighbours(),
    text: grant?.password ?? stored,
    caKeys: caKeys.flatMap((key) => key ?? []),
    psk: state?.psk,
  };
}

/**
 * Returns the role that this host has after a join, or null if the network is not encrypted. A host
 * that is already an admin of the network remains one even if it joins with a worker token, because
 * it still has the current password.
 */
export function getRoleAfterJoin(
  dbPrefix: string,
  { grant }: PendingJoin,
): 'admin' | 'worker' | null {
  if (grant === null) return null;
  const state = peekMembership(dbPrefix);
  const hasPassword = state?.caKey === grant.caKey && state.password !== null;
  return grant.password !== null || hasPassword ? 'admin' : 'worker';
}

/**
 * Reads the saved result of a `weave join` that the router has not applied yet. Returns null if the
 * file is missing or unreadable.
 */
export const readPendingJoin = (dbPrefix: string): PendingJoin | null =>
  pendingJoinFile(dbPrefix).peek();

/**
 * Saves the result of a join, in a file that only root can read.
 * @throws {WeaveError} With code `ca-key-retired` if the token's issuer still uses an old network
 *   password, or with code `state-unwritable`. Nothing has changed in either case.
 */
export function savePendingJoin(dbPrefix: string, join: PendingJoin): void {
  const state = peekMembership(dbPrefix);
  if (join.grant !== null && state?.retiredCaKeys.includes(join.grant.caKey)) {
    throw new WeaveError(
      'ca-key-retired',
      'the host that issued the token still uses an old network password; use a token from an admin that has the current password',
    );
  }
  pendingJoinFile(dbPrefix).replaceSync(join);
}

export function removePendingJoin(dbPrefix: string): void {
  rmSync(pendingJoinFile(dbPrefix).path, { force: true });
}

/** Returns the paths of the membership state files, including backups of corrupt files. */
export const listMembershipFiles = (dbPrefix: string): string[] =>
  listStateFiles(dbPrefix).filter((path) => path.includes(StateFileName.members, dbPrefix.length));

/**
 * Returns whether this host's state files show that it belongs to an encrypted network. The result
 * is true even if the membership file is corrupt, so that file corruption cannot cause the router
 * to start without encryption.
 */
export function hasStoredMembership(dbPrefix: string): boolean {
  const pending = readPendingJoin(dbPrefix);
  if (pending !== null) return pending.grant !== null;
  const names = [StateFileName.members, StateFileName.pendingJoin];
  try {
    return listStateFiles(dbPrefix).some((path) =>
      names.some((name) => path.includes(name, dbPrefix.length)),
    );
  } catch {
    // Only root may list the state directory. Other users can't start a router anyway.
    return true;
  }
}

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
      hostKeySeed: hexBytes(32),
      /** The host's stored key at the time. The request is out of date once that key changes. */
      formerSeed: hexBytes(32).nullable(),
    })
    .nullable(),
});

interface JoinHistory extends Omit<z.infer<typeof historySchema>, 'lastJoin'> {
  readonly lastJoin: LastJoin | null;
}

const openHistory = (dbPrefix: string) =>
  openFile<JoinHistory>(`${dbPrefix}${StateFileName.joinHistory}`, historySchema);

/** Reads the history. It is empty if the file is missing or unreadable. */
export const readJoinHistory = (dbPrefix: string): JoinHistory =>
  openHistory(dbPrefix).peek() ?? { lastJoin: null, unfinished: null };

/** @throws {WeaveError} With code `state-unwritable`. */
export function saveJoinHistory(dbPrefix: string, history: JoinHistory): void {
  const file = openHistory(dbPrefix);
  if (history.lastJoin === null && history.unfinished === null) rmSync(file.path, { force: true });
  else file.replaceSync(history);
}
