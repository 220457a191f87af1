/**
 * Decides whether this host already has what a join token would give it. The decision needs no
 * contact with the issuer, so it also works for a token that is used up, expired or revoked.
 */
import { createHmac } from 'node:crypto';
import { equalBytes, toHex } from '../../core/bytes.js';
import type { JoinStanding, JoinTokenReply } from './join-endpoints.js';
import { type JoinToken, TOKEN_ID_BYTES } from './token.js';

type Role = JoinTokenReply['role'] | 'ephemeral';

/**
 * Derives a token's ID from its secret, so that a member can tell from a token alone which network
 * and role it is for. Source: docs/protocol.md 12.
 * @param caKey The network's public CA key in hex, or null if the network is not encrypted.
 */
export function deriveTokenId(secret: Uint8Array, caKey: string | null, role: Role): Uint8Array {
  const mac = createHmac('sha256', secret).update(
    `weave-net 3 token id ${caKey ?? ''} ${role ?? ''}`,
  );
  return new Uint8Array(mac.digest().subarray(0, TOKEN_ID_BYTES));
}

export const isForUnencryptedNetwork = ({ id, secret }: JoinToken): boolean =>
  equalBytes(id, deriveTokenId(secret, null, null));

/**
 * Compares a token with this host's membership of an encrypted network.
 * - `held`: This host is a member of the token's network, in the token's role.
 * - `demotion`: This host is an admin of that network, and the token is for a worker.
 * - `permanent`: This host is a permanent worker of that network, and the token is ephemeral.
 * - `needed`: The token has to be redeemed.
 */
export function compareTokenWithMembership(
  token: JoinToken,
  { role, isEphemeral, caKeys, hostId, lastJoin }: JoinStanding,
): 'held' | 'demotion' | 'permanent' | 'needed' {
  const isFor = (wanted: Role): boolean =>
    caKeys.some((caKey) => equalBytes(token.id, deriveTokenId(token.secret, caKey, wanted)));
  const isNewReplacement = token.replaces !== undefined && lastJoin?.tokenId !== toHex(token.id);
  if (role === null || isNewReplacement || toHex(token.issuer) === hostId) return 'needed';
  if (role === 'worker' && !isEphemeral && isFor('ephemeral')) return 'permanent';
  // An ordinary token makes an ephemeral worker permanent.
  const isForWorker = isFor('ephemeral') || (!isEphemeral && isFor('worker'));
  if (role === 'worker') return isForWorker ? 'held' : 'needed';
  if (isFor('admin')) return 'held';
  return isForWorker ? 'demotion' : 'needed';
}
