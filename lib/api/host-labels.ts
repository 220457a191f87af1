/**
 * Builds unambiguous display names (labels) for hosts, for use in messages about membership. Each
 * host chooses its own nickname, so a hostile member can copy another host's nickname, or choose
 * one that looks like part of a message.
 */
import { toUnicodeEscape, truncateText } from '../core/untrusted-text.ts';
import type { MembershipReport } from './status-report.ts';

const MAX_NICKNAME_CHARS = 64;
/** Matches a nickname that is a single word and cannot be mistaken for a peer name. */
const PLAIN_NICKNAME = /^\w[\w.-]{0,63}$/;
/** Matches every character that is not printable ASCII, and the quotation mark. */
const NEEDS_ESCAPE = /[^ !#-~]/g;

/** Returns the label of the host with the given peer name. */
export type HostLabeler = (peer: string) => string;

/**
 * Makes a nickname safe to print. A nickname that matches `PLAIN_NICKNAME` is returned unchanged.
 * Any other nickname is truncated, escaped to ASCII and put in quotes.
 */
export function quoteNickname(nickname: string): string {
  if (PLAIN_NICKNAME.test(nickname)) return nickname;
  const escaped = truncateText(nickname, MAX_NICKNAME_CHARS).replace(NEEDS_ESCAPE, toUnicodeEscape);
  return `"${escaped}"`;
}

/**
 * Returns a function that gives each host a unique display label. If the host's nickname is unique
 * and needs no quoting, the label is just the nickname. Otherwise, the label includes the peer
 * name, as in `host2 (82:00:00:00:00:02)`.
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

/** Returns a function that labels the current and removed hosts in a membership report. */
export function createMemberLabeler(
  members: Pick<MembershipReport, 'hosts' | 'legacyPeers' | 'removed'>,
): HostLabeler {
  const hosts = [...members.removed, ...members.legacyPeers, ...members.hosts];
  return createHostLabeler(new Map(hosts.map(({ peer, nickname }) => [peer, nickname])));
}

/**
 * Formats this host's role (admin or worker) for display. If a hand-over or a password change has
 * demoted the host, the text also explains how to make it an admin again.
 */
export function formatLocalRole(members: MembershipReport): string {
  if (members.demotedBy === null || members.status !== 'member') return members.role;
  const author = members.hosts.find(({ peer }) => peer === members.demotedBy);
  if (author?.fingerprint === members.fingerprint) {
    return 'worker, because it has lost the password that it generated';
  }
  const admin = createMemberLabeler(members)(members.demotedBy);
  return `worker since ${admin} took the network over or changed its password; only if this host must be an admin again, run 'weave join-token --admin' on an admin and the printed command here`;
}

/**
 * Returns the network's spelling of a host name that a user typed, in which case does not matter.
 * The text is returned unchanged unless the matching hosts have exactly one spelling.
 */
export function spellHostName(typed: string, hosts: readonly { nickname: string }[]): string {
  const names = hosts.map(({ nickname }) => nickname);
  const matches = new Set(names.filter((name) => name.toLowerCase() === typed.toLowerCase()));
  return matches.size === 1 ? ([...matches][0] as string) : typed;
}
