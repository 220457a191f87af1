/** Issues join tokens and formats the command that redeems them. */

import {
  JOIN_TOKEN_ENDPOINT,
  type JoinTokenReply,
  type JoinTokenRequest,
} from '../lib/api/join/join-endpoints.js';
import type { MembershipReport } from '../lib/api/status-report.js';
import { DEFAULT_MESH_PORT } from '../lib/core/mesh-ports.js';
import { formatTargetHost, replaceTargetPort } from '../lib/core/peer-target-address.js';
import type { CommandContext } from './command-interface.js';
import { shellQuote } from './shell-quote.js';

export interface JoinInvitation extends Omit<JoinTokenReply, 'port'> {
  /** The `PEER` argument of `weave join`: this host's addresses, separated by commas. */
  readonly peer: string;
  /** The complete command for the new host. It contains the token. */
  readonly command: string;
}

export const PUBLIC_ADDRESS_HINT =
  'If the new host reaches this one only through NAT, put the public address or DNS name in place of the addresses in the command.';

/** The token is piped from `echo`, a shell builtin, so it never appears in the process list. */
export async function requestJoinInvitation(
  limits: JoinTokenRequest,
  context: CommandContext,
): Promise<JoinInvitation> {
  const { port, ...issued } = await context.router.call(JOIN_TOKEN_ENDPOINT, limits);
  const command = `echo ${issued.token} | ${formatJoinCommand(port, context)}`;
  return { peer: formatOwnAddresses(port, context), command, ...issued };
}

/**
 * Issues the single-use token that `weave launch` and `npm start` print. A network should have two
 * admins, so the token is for an admin until it has, and for a worker after that.
 */
export function inviteNextHost(
  members: MembershipReport | null | undefined,
  context: CommandContext,
): Promise<JoinInvitation> {
  const admins = (members?.Hosts ?? []).filter(
    ({ Role, Status, HasLeft }) => Role === 'admin' && Status === 'active' && !HasLeft,
  );
  return requestJoinInvitation({ seconds: 3600, uses: 1, isAdmin: admins.length < 2 }, context);
}

function formatOwnAddresses(port: number, { host }: CommandContext): string {
  const addresses = host.underlayAddresses();
  return (addresses.length > 0 ? addresses : ['THIS_HOST'])
    .map(formatTargetHost)
    .map((address) => (port === DEFAULT_MESH_PORT ? address : replaceTargetPort(address, port)))
    .join(',');
}

/**
 * Formats the command that a new host runs to join, without a token. If this host runs Weave Net
 * from a source checkout, the command assumes that the new host does too.
 */
export const formatJoinCommand = (port: number, context: CommandContext): string =>
  `${context.host.isCliOnPath ? 'weave' : 'npm start --'} join ${shellQuote(formatOwnAddresses(port, context))}`;
