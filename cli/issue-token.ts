/** A new token with the address at which other hosts can use it. */

import { JOIN_TOKEN, type JoinTokenRequest } from '../api/join-token-request.js';
import { BASE_PORT } from '../core/ports.js';
import { withPort } from '../core/target-address.js';
import type { CommandContext } from './command-interface.js';

export interface IssuedToken {
  /** `HOST[:PORT]` of this host as others know it. */
  readonly peer: string;
  readonly token: string;
  readonly expires: string;
}

export async function issueToken(
  limits: JoinTokenRequest,
  { router, host }: CommandContext,
): Promise<IssuedToken> {
  const { token, expires, port } = await router.call(JOIN_TOKEN, limits);
  const address = host.ownAddress() ?? 'THIS_HOST';
  return { peer: port === BASE_PORT ? address : withPort(address, port), token, expires };
}

/**
 * For every shell: `echo` is a part of it, and so starts no process. Other users of the new host
 * could read a token among the arguments of one. Hosts that run from source join others that do.
 */
export const joinLine = ({ peer, token }: IssuedToken, { host }: CommandContext): string =>
  `echo ${token} | ${host.isInstalled ? 'weave' : 'npm start --'} join ${peer}`;
