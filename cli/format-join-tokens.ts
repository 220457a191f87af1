/** Formats the list of join tokens, and the advice for replacing a revoked token. */

import type { ListedJoinToken } from '../lib/api/join/join-endpoints.js';
import type { RevokedJoinToken } from '../lib/api/membership-endpoints.js';
import { formatLocalTime } from '../lib/api/overview-format.js';
import { joinLabels } from '../lib/core/truncate-and-escape.js';
import { formatTable } from './format-table.js';

const COLUMNS = ['ID', 'ROLE', 'STATE', 'EXPIRES', 'USES', 'MEMBERS'] as const;
/** Maximum number of members to name in a row. The JSON output has all of them. */
const MAX_NAMES = 3;
/** The highest value of `--uses`. It stands in for the API's unlimited tokens. */
const MAX_USES = 999_999;
const TTL_UNITS = [
  ['d', 86_400],
  ['h', 3600],
  ['m', 60],
] as const;

export const formatTokenTable = (tokens: readonly ListedJoinToken[]): string[] =>
  formatTable(
    COLUMNS,
    tokens.map(({ id, role, state, expires, uses, maxUses, members, removeAfterSeconds }) => [
      id,
      removeAfterSeconds ? 'ephemeral' : (role ?? '-'),
      state,
      formatLocalTime(Date.parse(expires)),
      maxUses === null ? `${uses}` : `${uses}/${maxUses}`,
      joinLabels(members, MAX_NAMES) || '-',
    ]),
  );

/** Formats a duration as the value of an option, such as `30d`. */
function formatSeconds(seconds: number): string {
  const [unit, unitSeconds] = TTL_UNITS.find(([, size]) => seconds % size === 0) ?? ['s', 1];
  return `${seconds / unitSeconds}${unit}`;
}

/** Returns a sentence that tells how to issue a token with the same limits. */
export function describeTokenReplacement({ issuer, details }: RevokedJoinToken): string {
  if (details === null) {
    return `If you still need it, run 'weave join-token' with the limits that 'weave join-token list' shows on ${issuer}.`;
  }
  const seconds = Math.round((Date.parse(details.expires) - Date.parse(details.issued)) / 1000);
  const { removeAfterSeconds } = details;
  const options = [
    ...(details.role === 'admin' ? ['--admin'] : []),
    ...(removeAfterSeconds
      ? [`--ephemeral --remove-after ${formatSeconds(removeAfterSeconds)}`]
      : []),
    `--ttl ${formatSeconds(seconds)}`,
    `--uses ${Math.min(details.maxUses ?? MAX_USES, MAX_USES)}`,
  ];
  return `To replace it, run 'weave join-token ${options.join(' ')}'.`;
}
