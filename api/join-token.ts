/**
 * Formats and parses join tokens. A token is `weave-` followed by 40 bytes in base64url:
 * - 8 bytes: the token ID, by which the issuing router looks up the token.
 * - 16 bytes: the secret, which is never sent over the network.
 * - 16 bytes: the issuing router's host ID, which lets the new host authenticate that router.
 */
import { concatBytes } from '../core/bytes.js';
import { HOST_ID_BYTES } from '../core/crypto/host-key.js';

const PREFIX = 'weave-';
export const TOKEN_ID_BYTES = 8;
export const TOKEN_SECRET_BYTES = 16;
const ISSUER_OFFSET = TOKEN_ID_BYTES + TOKEN_SECRET_BYTES;
/** Length of the 40 token bytes when encoded as base64url. */
export const TOKEN_BASE64_LENGTH = 54;

export const INVALID_JOIN_TOKEN_MESSAGE = `invalid join token: expected 'weave-' and ${TOKEN_BASE64_LENGTH} characters, as printed by 'weave join-token'`;

export interface JoinToken {
  readonly id: Uint8Array;
  readonly secret: Uint8Array;
  /** The host ID of the issuing router. */
  readonly issuer: Uint8Array;
}

export function formatJoinToken({ id, secret, issuer }: JoinToken): string {
  return PREFIX + Buffer.from(concatBytes(id, secret, issuer)).toString('base64url');
}

/** Parses a join token. Returns null if it is malformed. */
export function parseJoinToken(text: string): JoinToken | null {
  const encoded = text.slice(PREFIX.length);
  if (!text.startsWith(PREFIX) || !/^[\w-]+$/.test(encoded)) return null;
  const bytes = new Uint8Array(Buffer.from(encoded, 'base64url'));
  if (encoded.length !== TOKEN_BASE64_LENGTH || bytes.length !== ISSUER_OFFSET + HOST_ID_BYTES)
    return null;
  return {
    id: bytes.slice(0, TOKEN_ID_BYTES),
    secret: bytes.slice(TOKEN_ID_BYTES, ISSUER_OFFSET),
    issuer: bytes.slice(ISSUER_OFFSET),
  };
}
