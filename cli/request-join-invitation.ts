/** Issues join tokens and formats the command that redeems them. */

import {
  JOIN_TOKEN_ENDPOINT,
  type JoinTokenReply,
  type JoinTokenRequest,
} from '../api/join/join-endpoints.js';
import { DEFAULT_MESH_PORT } from '../core/mesh-ports.js';
import { formatTargetHost, replaceTargetPort } from '../core/peer-target-address.js';
import type { CommandContext } from './command-interface.js';
import { shellQuote } from './shell-quote.js';

export interface JoinInvitation extends Omit<JoinTokenReply, 'port'> {
  /** The `HOST[:PORT]` at which other hosts can reach this host. */
  readonly peer: string;
}

export async function requestJoinInvitation(
  limits: JoinTokenRequest,
  { router, host }: CommandContext,
): Promise<JoinInvitation> {
  const { port, ...issued } = await router.call(JOIN_TOKEN_ENDPOINT, limits);
  const address = formatTargetHost(host.underlayAddress() ?? 'THIS_HOST');
  return {
    peer: port === DEFAULT_MESH_PORT ? address : replaceTargetPort(address, port),
    ...issued,
  };
}

/**
 * Formats the command that a new host runs to join. The token is piped from `echo`, a shell
 * builtin, so it never appears in the process list. If this host runs Weave Net from a source
 * checkout, the command assumes that the new host does too.
 */
export const formatJoinCommand = (
  { peer, token }: JoinInvitation,
  { host }: CommandContext,
): string =>
  `echo ${token} | ${host.isCliOnPath ? 'weave' : 'npm start --'} join ${shellQuote(peer)}`;
