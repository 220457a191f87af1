/** Builds the section of the router's report that lists the current and former members. */
import type { MembershipReport } from '../../lib/api/status-report.js';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.js';
import { escapeUnprintable } from '../../lib/core/truncate-and-escape.js';
import type { MemberContext } from './context.js';
import { fingerprintOf, readMemberDirectory } from './member-directory.js';

export function buildMembersReport(context: MemberContext): MembershipReport {
  const { members, mesh, store } = context;
  const { certifiedKeys, legacyPeers, nicknameOf } = readMemberDirectory(context);
  const identify = (name: PeerName) => ({
    peer: formatPeerName(name),
    nickname: escapeUnprintable(nicknameOf(name)),
  });
  const wasAdmin = members.store.retiredCaKeys.has(store.state.adminCaKey ?? '');
  const demotedBy = wasAdmin && !members.isAdmin ? members.rotatedBy : null;
  return {
    fingerprint: fingerprintOf({ name: members.name, publicKey: members.hostKey.publicKey }),
    role: members.isAdmin ? 'admin' : 'worker',
    status: members.status,
    isEphemeral: members.isEphemeral,
    demotedBy: demotedBy === null ? null : formatPeerName(demotedBy),
    hosts: certifiedKeys.map((key) => ({
      ...identify(key.name),
      fingerprint: fingerprintOf(key),
      role: key.isAdmin ? 'admin' : 'worker',
      status: key.status,
      admittedBy: key.admittedBy === key.name ? null : formatPeerName(key.admittedBy),
      firstSeen: new Date(key.firstSeenMs).toISOString(),
      hasLeft: mesh.hasLeftPermanently(key.name),
      removeAfterSeconds: key.removeAfterSeconds,
    })),
    legacyPeers: legacyPeers.map((name) => ({ ...identify(name), reachable: mesh.canReach(name) })),
    removed: members.revocations().map((revocation) => {
      const { name, reason, author } = revocation;
      const certificate = members.store.findRevokedCertificate(revocation);
      return {
        ...identify(name),
        fingerprint: certificate === null ? null : fingerprintOf(certificate),
        reason,
        removedBy: formatPeerName(author),
      };
    }),
  };
}
