/**
 * Builds the section of the router's status report that lists current and removed members of the
 * network.
 */
import type { MembershipReport } from '../../api/report.js';
import { formatPeerName, type PeerName } from '../../core/peer-name.js';
import { escapeUnprintable } from '../../core/text.js';
import type { MemberSummary } from '../../mesh/members/members.js';

export interface MembersReportInput {
  readonly localPeer: PeerName;
  readonly members: readonly MemberSummary[];
  /** The file that holds the current password, or null if there is none. */
  readonly passwordFile: string | null;
  /** Nicknames by peer name, including those of offline hosts. */
  readonly nicknames: ReadonlyMap<PeerName, string>;
  readonly hasLeftPermanently: (peer: PeerName) => boolean;
}

export function buildMembersReport(input: MembersReportInput): MembershipReport {
  const { localPeer, members, passwordFile, nicknames } = input;
  const common = ({ name, fingerprint }: MemberSummary) => ({
    Peer: formatPeerName(name),
    NickName: escapeUnprintable(nicknames.get(name) ?? ''),
    Fingerprint: fingerprint,
  });
  const removed = members.filter(({ isMember }) => !isMember);
  return {
    Fingerprint: members.find(({ name }) => name === localPeer)?.fingerprint ?? '',
    PasswordFile: passwordFile,
    Hosts: members
      .filter(({ isMember }) => isMember)
      .map((member) => ({
        ...common(member),
        AdmittedBy: member.letInBy === null ? null : formatPeerName(member.letInBy),
        NewSince: member.newSinceMs === null ? null : new Date(member.newSinceMs).toISOString(),
        HasLeft: input.hasLeftPermanently(member.name),
      })),
    Removed: removed.map((member) => ({
      ...common(member),
      RemovedBy: member.removedBy === null ? '' : formatPeerName(member.removedBy),
    })),
  };
}
