/** The last step of `weave join` with a hand-over token, which makes this host the only admin. */
import { HAND_OVER_ENDPOINT } from '../../lib/api/join/join-endpoints.ts';
import { findHandOverCaKey, parseJoinToken } from '../../lib/api/join/token.ts';
import { BACKUP_COMMAND } from '../backup-command.ts';
import type { CommandContext } from '../command-interface.ts';
import { fetchRunningSettings } from './launch.ts';

/**
 * Returns once the token's issuer is a worker without a password. The result describes the
 * hand-over, and is null if the token is of another kind or its hand-over was finished earlier.
 * @throws {ApiResponseError} If the issuer does not confirm.
 */
export async function completeHandOver(
  text: string,
  context: CommandContext,
): Promise<string | null> {
  const token = parseJoinToken(text);
  const caKey = token && findHandOverCaKey(token, (await fetchRunningSettings(context)).standing);
  if (token === null || caKey === null) return null;
  const request = { issuer: token.issuer.toHex(), caKey };
  const { demoted } = await context.router.call(HAND_OVER_ENDPOINT, request);
  if (demoted === null) return null;
  return `This host is now the only admin, and ${demoted} is a worker. Back this host up, and keep the archive secret:\n\n    ${BACKUP_COMMAND}\n`;
}
