/** Formats join tokens, and the preview and result of a removal or a password rotation. */

import type { ListedJoinToken } from '../lib/api/join/join-endpoints.ts';
import type {
  ListedEntry,
  ListedHost,
  MembersChangeResult,
  MembersChangeSummary,
  RevokedJoinToken,
  RotationSummary,
} from '../lib/api/membership-endpoints.ts';
import { formatLocalTime } from '../lib/api/overview-format.ts';
import { sh } from '../lib/core/shell.ts';
import { joinLabels } from '../lib/core/untrusted-text.ts';
import { formatTable } from './format-table.ts';

/** Maximum number of hosts to name in one sentence. Tables are never truncated. */
const MAX_NAMES = 20;
const COLUMNS = ['FIRST SEEN', 'ADDED BY', 'TYPE', 'ENTRY'] as const;
const TOKEN_COLUMNS = ['ID', 'ROLE', 'STATE', 'EXPIRES', 'USES', 'MEMBERS'] as const;
/** Maximum number of members to name in a row. The JSON output has all of them. */
const MAX_NAMES_PER_TOKEN = 3;
/** The highest value of `--uses`. It stands in for the API's unlimited tokens. */
const MAX_USES = 999_999;
const TTL_UNITS = [
  ['d', 86_400],
  ['h', 3600],
  ['m', 60],
] as const;

const labelsOf = (hosts: readonly ListedHost[]): string[] => hosts.map(({ label }) => label);

export const listLabels = (hosts: readonly ListedHost[]): string =>
  joinLabels(labelsOf(hosts), MAX_NAMES);

/** Returns the singular or the plural wording, depending on the number of distinct hosts. */
const inflect = (hosts: readonly ListedHost[], singular: string, plural: string): string =>
  new Set(labelsOf(hosts)).size === 1 ? singular : plural;

/** Builds one output line that names the given hosts. Returns no lines if `hosts` is empty. */
const sentence = (hosts: readonly ListedHost[], text: (names: string) => string): string[] =>
  hosts.length === 0 ? [] : [text(listLabels(hosts))];

export const isNothingToDo = ({
  removed,
  revokedTokens,
  rotation,
}: MembersChangeSummary): boolean =>
  removed.length + revokedTokens.length === 0 && rotation === null;

export function formatChangePreview(summary: MembersChangeSummary, keepToken = false): string[] {
  const { removed, departed, sameToken, unreachable, rotation } = summary;
  return [
    ...section(
      keepToken
        ? "These hosts will be removed, but their token stays valid, so 'weave join' lets them back in:"
        : 'These hosts will be removed, and cannot rejoin without a new token:',
      removed,
    ),
    ...section('These hosts have left the network, and will be removed too:', departed),
    ...section(
      "These hosts have at some time joined with the same token, and will stay. If you don't recognise one, remove it too:",
      sameToken,
    ),
    ...(rotation === null
      ? summary.revokedTokens.map(
          ({ id }) =>
            `The join token ${id} will be revoked, because a removed host could use it to return. To keep the token, add --keep-token.`,
        )
      : formatRotationPreview(rotation, removed)),
    ...summary.aftermath.map((warning) => `Warning: ${warning}`),
    ...(rotation?.isNewCa === true ? [] : formatUnreachable(unreachable, rotation !== null)),
  ];
}

function formatRotationPreview(
  rotation: RotationSummary,
  removed: readonly ListedHost[],
): string[] {
  const { isNewCa, kept, tooNew, unknownEntries, demoted, disconnected } = rotation;
  const admins = removed.filter(({ role }) => role === 'admin');
  const reason = isNewCa
    ? 'This host is a worker. It will generate a new password and become the only admin. It will be disconnected from all other hosts until they join again.'
    : admins.length === 0
      ? 'The password will change.'
      : `${listLabels(admins)} ${inflect(admins, 'is an admin', 'are admins')}, so the password will change.`;
  return [
    reason,
    'The join tokens of all admins will be revoked.',
    ...section('These entries are newer than the --since time, and will be dropped:', tooNew),
    ...(kept.length === 0
      ? ['No other hosts, rules or routes will be kept.']
      : section('These entries will be kept (newest first):', kept)),
    ...(unknownEntries === 0
      ? []
      : [
          `Warning: ${formatUnknownEntries(unknownEntries)} will be dropped. To keep such entries, upgrade this host first.`,
        ]),
    ...sentence(
      isNewCa ? [] : demoted,
      (names) => `${names} will become ${inflect(demoted, 'a worker', 'workers')}.`,
    ),
    ...sentence(
      disconnected,
      (names) =>
        `These Weave Net 2 hosts will be disconnected until you restart them with the new password: ${names}.`,
    ),
  ];
}

export function formatChangeResult(result: MembersChangeResult): string[] {
  const { removed, unreachable, rotation, members, confirmations, addresses, faults } = result;
  const { revokedTokens } = result;
  const warnings = faults.map((fault) => `Warning: ${fault}`);
  if (isNothingToDo(result)) return ['Those hosts were already removed.', ...warnings];
  const isNewCa = rotation?.isNewCa === true;
  const isUnconfirmed = !isNewCa && members > 1 && confirmations === 0;
  return [
    ...sentence(removed, (names) => `Removed ${names}.`),
    ...(rotation === null ? [] : formatRotationResult(rotation, result)),
    ...revokedTokens
      // After a rotation, only the tokens that scripts may depend on are worth a line each.
      .filter(({ details }) => rotation === null || details?.maxUses !== 1)
      .map((token) => `Revoked the join token ${token.id}. ${describeTokenReplacement(token)}`),
    ...(addresses > 1 ? [`${addresses} addresses were reclaimed.`] : []),
    ...(isNewCa ? [] : formatUnreachable(unreachable, rotation !== null)),
    ...(isUnconfirmed
      ? [
          'Warning: no other host has confirmed the change. Keep this router running until another host connects, or the change may be lost.',
        ]
      : []),
    ...warnings,
  ];
}

function formatRotationResult(
  rotation: RotationSummary,
  { password, passwordFile, members }: MembersChangeResult,
): string[] {
  const { isNewCa, addedAfterPreview, removedAfterPreview, unknownEntries, demoted } = rotation;
  const nextStep = isNewCa
    ? [
        "Every other host must rejoin. For each one, run 'weave join-token' on this host to get a join command. On the other host, run 'weave stop' and then the join command.",
      ]
    : sentence(
        demoted,
        (names) =>
          `${names} ${inflect(demoted, 'is now a worker', 'are now workers')}. A former admin keeps the grant *, which covers every name and network; to withdraw it, run "weave grant --remove HOST '*'". To make a worker an admin again, run 'weave join-token --admin' on this host, then run the printed command on the worker.`,
      );
  return [
    ...(passwordFile === null
      ? [
          'The password has changed. This host has no writable password file, so save the new password now:',
          `    ${password}`,
        ]
      : [`The new password is in ${passwordFile}. Save a copy in a safe place.`]),
    ...section(
      'Warning: these entries were added after the preview, and were dropped:',
      addedAfterPreview,
    ),
    ...section(
      'Warning: these entries were removed on another host after the preview. Add them again if you need them:',
      removedAfterPreview,
    ),
    ...(unknownEntries === 0 ? [] : [`Dropped ${formatUnknownEntries(unknownEntries)}.`]),
    ...(members > 1 ? nextStep : []),
    ...sentence(
      rotation.disconnected,
      (names) => `Restart these Weave Net 2 hosts with the new password: ${names}.`,
    ),
    "The join tokens of all admins are revoked. If a script or launch template has one, replace it with a new token from 'weave join-token'.",
  ];
}

const formatUnknownEntries = (count: number): string =>
  `${count} ${count === 1 ? 'entry' : 'entries'} that only a later version of Weave Net understands`;

function formatUnreachable(hosts: readonly ListedHost[], isRotation: boolean): string[] {
  const admins = hosts.filter(({ role }) => role === 'admin');
  const risk = isRotation
    ? 'Changes made on an admin host before it reconnects will be lost, and changing the password on it would split the network.'
    : "Such an admin accepts its revoked join tokens until it reconnects. Afterwards, run 'weave join-token list' on it to see which hosts used them.";
  return [
    ...sentence(
      hosts,
      (names) =>
        `${names} ${inflect(hosts, 'is unreachable, and will learn of the change when it reconnects', 'are unreachable, and will learn of the change when they reconnect')}.`,
    ),
    ...sentence(
      admins,
      (names) =>
        `Warning: ${names} ${inflect(admins, 'is an unreachable admin', 'are unreachable admins')}. ${risk}`,
    ),
  ];
}

/** Formats a heading and a table, or nothing if there are no entries. */
function section(heading: string, entries: readonly ListedEntry[]): string[] {
  if (entries.length === 0) return [];
  return [heading, ...formatTable(COLUMNS, entries.map(entryCells)).map((row) => `  ${row}`)];
}

/**
 * Returns the table cells for one host, rule or route. Untrusted text, such as the host's nickname,
 * goes in the last column so that it cannot imitate the other columns.
 */
function entryCells(entry: ListedEntry): string[] {
  const firstSeen = entry.firstSeen === null ? '-' : formatLocalTime(Date.parse(entry.firstSeen));
  const start = [firstSeen, entry.author ?? '-'];
  if (entry.type !== 'host') return [...start, entry.type, entry.text];
  const { role, status, peer, label, fingerprint } = entry;
  const name = label.includes(peer) ? label : `${label} (${peer})`;
  const type = status === 'active' ? role : `${role}, ${status}`;
  return [...start, type, `${fingerprint ?? 'Weave Net 2'}  ${name}`];
}

export const formatTokenTable = (tokens: readonly ListedJoinToken[]): string[] =>
  formatTable(
    TOKEN_COLUMNS,
    tokens.map(({ id, role, state, expires, uses, maxUses, members, removeAfterSeconds }) => [
      id,
      removeAfterSeconds ? 'ephemeral' : (role ?? '-'),
      state,
      formatLocalTime(Date.parse(expires)),
      maxUses === null ? `${uses}` : `${uses}/${maxUses}`,
      joinLabels(members, MAX_NAMES_PER_TOKEN) || '-',
    ]),
  );

/** Formats a duration as the value of an option, such as `30d`. */
function formatSeconds(seconds: number): string {
  const [unit, unitSeconds] = TTL_UNITS.find(([, size]) => seconds % size === 0) ?? ['s', 1];
  return `${seconds / unitSeconds}${unit}`;
}

/** Returns a sentence that tells how to issue a token with the same limits. */
function describeTokenReplacement({ issuer, details }: RevokedJoinToken): string {
  if (details === null) {
    return `If you still need it, run 'weave join-token' with the limits that 'weave join-token list' shows on ${issuer}.`;
  }
  const seconds = Math.round((Date.parse(details.expires) - Date.parse(details.issued)) / 1000);
  const { removeAfterSeconds } = details;
  const options = [
    ...(details.role === 'admin' ? ['--admin'] : []),
    ...details.grants.flatMap((subject) => ['--grant', subject]),
    ...(removeAfterSeconds
      ? ['--ephemeral', '--remove-after', formatSeconds(removeAfterSeconds)]
      : []),
  ];
  return sh`To replace it, run 'weave join-token ${[...options, '--ttl', formatSeconds(seconds)]} --uses ${Math.min(details.maxUses ?? MAX_USES, MAX_USES)}'.`;
}
