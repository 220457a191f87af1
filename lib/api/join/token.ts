/**
 * Formats and parses join tokens. A token is `weave-` followed by 40 bytes in base64url:
 * - 8 bytes: the token ID, by which the issuing router looks up the token.
 * - 16 bytes: the secret, which is never sent over the network.
 * - 16 bytes: the issuing router's host ID, which lets the new host authenticate that router.
 *
 * A token that replaces a member has 6 more bytes, which are that member's peer name.
 */

import { createHmac } from 'node:crypto';
import { concatBytes, equalBytes } from '../../core/bytes.ts';
import { HOST_ID_BYTES } from '../../core/crypto/sizes.ts';
import { type PeerName, peerNameFromBytes, peerNameToBytes } from '../../core/peer-name.ts';
import type { JoinStanding, JoinTokenReply } from './join-endpoints.ts';

const PREFIX = 'weave-';
export const TOKEN_ID_BYTES = 8;
/** Matches a token ID in the form that commands print and accept. */
export const TOKEN_ID_PATTERN = /^[\da-f]{16}$/;
export const TOKEN_SECRET_BYTES = 16;
const ISSUER_OFFSET = TOKEN_ID_BYTES + TOKEN_SECRET_BYTES;
const REPLACES_OFFSET = ISSUER_OFFSET + HOST_ID_BYTES;
/** Length of the 40 token bytes when encoded as base64url. */
const TOKEN_BASE64_LENGTH = 54;
const REPLACEMENT_BASE64_LENGTH = 62;

export const INVALID_JOIN_TOKEN_MESSAGE = `invalid join token: expected 'weave-' and ${TOKEN_BASE64_LENGTH} characters (${REPLACEMENT_BASE64_LENGTH} with --replace), as printed by 'weave join-token'`;

export interface JoinToken {
  readonly id: Uint8Array;
  readonly secret: Uint8Array;
  /** The host ID of the issuing router. */
  readonly issuer: Uint8Array;
  /** The member that the new host replaces, and whose peer name it must use. */
  readonly replaces?: PeerName | undefined;
}

export function formatJoinToken({ id, secret, issuer, replaces }: JoinToken): string {
  const name = replaces === undefined ? new Uint8Array(0) : peerNameToBytes(replaces);
  return PREFIX + Buffer.from(concatBytes(id, secret, issuer, name)).toString('base64url');
}

/** Returns whether `text` is the beginning of a token, and too short to be a whole one. */
export const isPartialJoinToken = (text: string): boolean =>
  text.startsWith(PREFIX) &&
  text.length < PREFIX.length + REPLACEMENT_BASE64_LENGTH &&
  parseJoinToken(text) === null;

/** Parses a join token. Returns null if it is malformed. */
export function parseJoinToken(text: string): JoinToken | null {
  const encoded = text.slice(PREFIX.length);
  if (!text.startsWith(PREFIX) || !/^[\w-]+$/.test(encoded)) return null;
  const bytes = new Uint8Array(Buffer.from(encoded, 'base64url'));
  const isReplacement = encoded.length === REPLACEMENT_BASE64_LENGTH;
  if (encoded.length !== TOKEN_BASE64_LENGTH && !isReplacement) return null;
  return {
    id: bytes.slice(0, TOKEN_ID_BYTES),
    secret: bytes.slice(TOKEN_ID_BYTES, ISSUER_OFFSET),
    issuer: bytes.slice(ISSUER_OFFSET, REPLACES_OFFSET),
    ...(isReplacement && { replaces: peerNameFromBytes(bytes.slice(REPLACES_OFFSET)) }),
  };
}

type Role = JoinTokenReply['role'] | 'ephemeral' | 'hand-over';

/**
 * Derives a token's ID from its secret, so that a member can tell from a token alone which network
 * and role it is for. Source: spec/protocol.md 12.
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

/** Returns the current or retired CA key for which a hand-over token was issued, or else null. */
export const findHandOverCaKey = (
  { id, secret }: JoinToken,
  { caKeys }: Pick<JoinStanding, 'caKeys'>,
): string | null =>
  caKeys.find((caKey) => equalBytes(id, deriveTokenId(secret, caKey, 'hand-over'))) ?? null;

/**
 * Compares a token with this host's membership of an encrypted network. This needs no contact with
 * the issuer, so it also works for a token that is used up, expired or revoked.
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
  const isNewReplacement = token.replaces !== undefined && lastJoin?.tokenId !== token.id.toHex();
  if (role === null || isNewReplacement || token.issuer.toHex() === hostId) return 'needed';
  if (role === 'worker' && !isEphemeral && isFor('ephemeral')) return 'permanent';
  // An ordinary token makes an ephemeral worker permanent.
  const isForWorker = isFor('ephemeral') || (!isEphemeral && isFor('worker'));
  if (role === 'worker') return isForWorker ? 'held' : 'needed';
  if (isFor('admin') || isFor('hand-over')) return 'held';
  return isForWorker ? 'demotion' : 'needed';
}
