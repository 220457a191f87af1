/** Performs the network and file I/O for `weave join`. */

import { randomBytes } from 'node:crypto';
import {
  type JoinPath,
  STATUS_BY_TRANSIENT_JOIN_ERROR,
} from '../../lib/api/join/join-endpoints.ts';
import { INVALID_JOIN_TOKEN_MESSAGE, parseJoinToken } from '../../lib/api/join/token.ts';
import type { RequestedSettings } from '../../lib/api/settings-endpoint.ts';
import { errorCode, errorText, WeaveError } from '../../lib/core/errors.ts';
import { parsePeerName } from '../../lib/core/peer-name.ts';
import type { Random } from '../../lib/core/random.ts';
import { CliCommandError, EXIT_CODES, IssuerUnreachableError } from '../command-interface.ts';
import type { AcceptedJoin } from '../host-actions.ts';
import { savePassword } from './password-file.ts';

const random: Random = {
  bytes: (count) => new Uint8Array(randomBytes(count)),
  uint64: () => randomBytes(8).readBigUInt64LE(),
  float: () => randomBytes(4).readUInt32LE() / 2 ** 32,
};

/**
 * Redeems a join token for a host whose router is stopped. This host stays in its former network
 * until the caller saves the result.
 * @throws {CliCommandError} If the join is rejected.
 */
export async function askToJoin(
  path: JoinPath,
  text: string,
  local: Pick<RequestedSettings, 'name' | 'isNameConfigured' | 'nickname' | 'dbPrefix'> & {
    readonly standing: Pick<RequestedSettings['standing'], 'hasExpired' | 'isEphemeral'>;
  },
): Promise<AcceptedJoin> {
  const token = parseJoinToken(text);
  if (token === null) throw new CliCommandError(INVALID_JOIN_TOKEN_MESSAGE, EXIT_CODES.badInput);
  // Load the crypto modules lazily, because no other command needs them.
  const { redeemJoinToken } = await import('../../lib/api/join/io/redeem-join-token.ts');
  const { getRoleAfterJoin, removePendingJoin, saveJoinHistory, savePendingJoin } = await import(
    '../../lib/api/join/io/join-files.ts'
  );
  const { dbPrefix } = local;
  const applicant = {
    ...local,
    name: parsePeerName(local.name),
    hasExpired: local.standing.hasExpired,
    isEphemeral: local.standing.isEphemeral,
  };
  const { join, lastJoin } = await redeemJoinToken(path, token, applicant, random).catch(
    (error) => {
      if (!(error instanceof WeaveError)) throw error;
      if (error.code in STATUS_BY_TRANSIENT_JOIN_ERROR)
        throw new IssuerUnreachableError(
          error.code === 'join-timeout',
          error.message,
          error.code === 'join-issuer-offline',
        );
      throw new CliCommandError(error.message);
    },
  );
  const { grant } = join;
  const save = (passwordFile: string): void => {
    let isSaved = false;
    try {
      savePendingJoin(dbPrefix, join);
      isSaved = true;
      if (grant !== null) savePassword(grant.password, passwordFile);
      saveJoinHistory(dbPrefix, { lastJoin, unfinished: null });
    } catch (error) {
      if (isSaved) removePendingJoin(dbPrefix);
      const advice =
        errorCode(error) === 'ca-key-retired'
          ? ''
          : '\nFix the problem, then run the same command again';
      throw new CliCommandError(`failed to complete the join: ${errorText(error)}${advice}`);
    }
  };
  const { peer, options } = lastJoin;
  const role = getRoleAfterJoin(dbPrefix, join);
  return { peer, role, newName: join.isRenamed ? join.name : null, options, save };
}
