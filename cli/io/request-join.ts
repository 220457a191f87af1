/** Performs the network and file I/O for `weave join`. */

import { randomBytes } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { createInterface } from 'node:readline';
import type { RouterIdentityOutput } from '../../api/join/join-endpoints.js';
import { INVALID_JOIN_TOKEN_MESSAGE, parseJoinToken } from '../../api/join/token.js';
import { errorText, WeaveError } from '../../core/errors.js';
import { parsePeerName } from '../../core/peer-name.js';
import type { Random } from '../../core/random.js';
import { CliCommandError, EXIT_CODES } from '../exit-codes-and-errors.js';
import type { AcceptedJoin } from '../host-actions.js';
import { savePassword } from './password-file.js';

const EXIT_CODE_BY_ERROR: Readonly<Record<string, number>> = {
  'join-timeout': EXIT_CODES.timeout,
  'join-unreachable': EXIT_CODES.refused,
};

const random: Random = {
  bytes: (count) => new Uint8Array(randomBytes(count)),
  uint64: () => randomBytes(8).readBigUInt64LE(),
  float: () => randomBytes(4).readUInt32LE() / 2 ** 32,
};

/**
 * Reads a join token from a file, or from stdin if `file` is null.
 * @throws {CliCommandError} If the file cannot be read.
 */
export async function readToken(file: string | null): Promise<string> {
  try {
    if (file !== null) return readFileSync(file, 'utf8').trim();
  } catch (error) {
    throw new CliCommandError(EXIT_CODES.badInput, `--token-file: ${errorText(error)}`);
  }
  if (process.stdin.isTTY) process.stderr.write('Join token: ');
  for await (const line of createInterface({ input: process.stdin })) return line.trim();
  return '';
}

/**
 * Redeems a join token for a host whose router is stopped. Nothing on this host changes until the
 * caller saves the result.
 * @throws {CliCommandError} If the join is rejected.
 */
export async function askToJoin(
  peer: string,
  text: string,
  { name, isNameConfigured, nickname, dbPrefix }: RouterIdentityOutput,
): Promise<AcceptedJoin> {
  const token = parseJoinToken(text);
  if (token === null) throw new CliCommandError(EXIT_CODES.badInput, INVALID_JOIN_TOKEN_MESSAGE);
  // Load the crypto modules lazily, because no other command needs them.
  const { redeemJoinToken } = await import('../../api/join/io/redeem-join-token.js');
  const { readHostKey } = await import('../../api/join/io/host-key-file.js');
  const { getRoleAfterJoin, removePendingJoin, savePendingJoin } = await import(
    '../../api/join/io/pending-join.js'
  );
  const hostKeySeed = readHostKey(dbPrefix);
  const applicant = { name: parsePeerName(name), isNameConfigured, nickname, hostKeySeed };
  const { join, options } = await redeemJoinToken(peer, token, applicant, random).catch((error) => {
    if (!(error instanceof WeaveError)) throw error;
    throw new CliCommandError(EXIT_CODE_BY_ERROR[error.code] ?? EXIT_CODES.failed, error.message);
  });
  const { grant } = join;
  const save = (passwordFile: string): void => {
    let isSaved = false;
    try {
      savePendingJoin(dbPrefix, join);
      isSaved = true;
      if (grant !== null) savePassword(grant.password, passwordFile);
    } catch (error) {
      if (isSaved) removePendingJoin(dbPrefix);
      throw new CliCommandError(
        EXIT_CODES.failed,
        `failed to complete the join: ${errorText(error)}\nThe join token has already been used, so you need a new token to try again`,
      );
    }
  };
  const role = getRoleAfterJoin(dbPrefix, join);
  return { role, newName: join.isRenamed ? join.name : null, options, save };
}
