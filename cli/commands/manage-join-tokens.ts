/** Implements `weave join-token list` and `weave join-token revoke`. */

import {
  LIST_JOIN_TOKENS_ENDPOINT,
  REVOKE_JOIN_TOKEN_ENDPOINT,
} from '../../lib/api/join/join-endpoints.js';
import { parseJoinToken, TOKEN_ID_PATTERN } from '../../lib/api/join/token.js';
import { toHex } from '../../lib/core/bytes.js';
import { joinLabels } from '../../lib/core/truncate-and-escape.js';
import { required } from '../argument-types.js';
import {
  CommandUsageError,
  defineChangeCommand,
  defineCommand,
  joinLines,
  printResult,
} from '../command-interface.js';
import { formatTokenTable } from '../format-join-tokens.js';

/** Maximum number of hosts to name in one sentence. */
const MAX_NAMES = 20;
/** How much of an invalid argument to quote. The secret of a mistyped token starts after this. */
const MAX_QUOTED_LENGTH = 16;

export const listJoinTokens = defineCommand({
  command: 'list',
  describe: 'list the tokens that this host has issued, without their secrets',
  async handler({ context }) {
    const tokens = await context.router.call(LIST_JOIN_TOKENS_ENDPOINT, {});
    printResult(context, joinLines(formatTokenTable(tokens)), { tokens });
    if (context.isJsonOutput) return;
    context.printNote('Only the tokens that this host issued are listed. Each admin has its own.');
    if (tokens.some(({ state }) => state === 'rejoin-only')) {
      context.printNote(
        "A rejoin-only token admits no new hosts, but its ephemeral hosts can return with it until you run 'weave join-token revoke ID'.",
      );
    }
  },
});

export const revokeJoinToken = defineChangeCommand({
  command: 'revoke <ID>',
  describe: "revoke one of this host's tokens, or any token with which a host has joined",
  builder: (yargs) =>
    yargs.positional('ID', required("the ID from 'weave join-token list', or the token itself")),
  resultFields: ['id', 'members', 'unreachableIssuer'],
  async handler({ context, ID: given }) {
    const token = parseJoinToken(given);
    const id = token === null ? given : toHex(token.id);
    if (!TOKEN_ID_PATTERN.test(id)) {
      const shown =
        given.length > MAX_QUOTED_LENGTH ? `${given.slice(0, MAX_QUOTED_LENGTH)}…` : given;
      throw new CommandUsageError(
        `expected a token, or an ID from 'weave join-token list', got "${shown}"`,
      );
    }
    const reply = await context.router.call(REVOKE_JOIN_TOKEN_ENDPOINT, { id });
    const { changed, members, unreachableIssuer } = reply;
    const lines = [
      changed ? `Revoked the join token ${id}.` : `The join token ${id} was already revoked.`,
    ];
    if (members.length > 0) {
      lines.push(`The hosts that joined with it stay members: ${joinLabels(members, MAX_NAMES)}.`);
    }
    const warning = `Warning: ${unreachableIssuer} issued the token and is unreachable. It may accept the token until it reconnects.`;
    const notes = unreachableIssuer === null ? [] : [warning];
    return { changed, text: joinLines(lines), fields: reply, notes };
  },
});
