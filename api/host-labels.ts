/**
 * Names hosts in messages about membership. Each host chooses its own nickname, so a hostile member
 * can copy another host's nickname, or choose one that looks like part of a message.
 */
import { truncateText } from '../core/text.js';
import type { MembershipReport } from './report.js';

const MAX_NICKNAME_CHARS = 64;
/** Matches a nickname that is a single word and cannot be mistaken for a peer name. */
const PLAIN_NICKNAME = /^\w[\w.-]{0,63}$/;
/** Matches every character that is not printable ASCII, and the quotation mark. */
const NEEDS_ESCAPE = /[^ !#-~]/g;

/** Returns the label of the host with the given peer name. */
export type HostLabeler = (peer: string) => string;

/** Returns a plain nickname unchanged, and any other nickname as quoted ASCII. */
export function quoteNickname(nickname: string): string {
  if (PLAIN_NICKNAME.test(nickname)) return nickname;
  const escaped = truncateText(nickname, MAX_NICKNAME_CHARS).replace(
    NEEDS_ESCAPE,
    (character) => `\\u${character.charCodeAt(0).toString(16).padStart(4, '0')}`,
  );
  return `"${escaped}"`;
}

/**
 * Creates labels that differ for all hosts. A label is the nickname alone if that is plain and
 * unique, and otherwise includes the peer name, as in `host2 (82:00:00:00:00:02)`.
 * @param nicknames The nicknames of all known hosts, by peer name.
 */
export function createHostLabeler(nicknames: ReadonlyMap<string, string>): HostLabeler {
  const counts = new Map<string, number>();
  for (const nickname of nicknames.values()) {
    const key = nickname.toLowerCase();
    counts.set(key, (counts.get(key) ?? 0) + 1);
  }
  return (peer) => {
    const nickname = nicknames.get(peer) ?? '';
    if (nickname === '') return peer;
    const isUnique = counts.get(nickname.toLowerCase()) === 1;
    if (isUnique && PLAIN_NICKNAME.test(nickname)) return nickname;
    return `${quoteNickname(nickname)} (${peer})`;
  };
}

/** Creates labels for the current and former members in a report. */
export function createMemberLabeler({
  Hosts,
  LegacyPeers,
  Removed,
}: Pick<MembershipReport, 'Hosts' | 'LegacyPeers' | 'Removed'>): HostLabeler {
  const hosts = [...Removed, ...LegacyPeers, ...Hosts];
  return createHostLabeler(new Map(hosts.map(({ Peer, NickName }) => [Peer, NickName])));
}

/** Describes this host's role. A former admin is also told how to become an admin again. */
export function formatLocalRole(members: MembershipReport): string {
  if (members.DemotedBy === null || members.Status !== 'member') return members.Role;
  const admin = createMemberLabeler(members)(members.DemotedBy);
  return `worker since ${admin} changed the password; to make this host an admin again, run 'weave join-token --admin' on an admin and the printed command here`;
}

/** Joins up to `limit` distinct labels with commas, and appends "and N more" for the rest. */
export function joinLabels(labels: readonly string[], limit: number): string {
  const distinct = [...new Set(labels)];
  const shown = distinct.slice(0, limit).join(', ');
  return distinct.length > limit ? `${shown} and ${distinct.length - limit} more` : shown;
}
