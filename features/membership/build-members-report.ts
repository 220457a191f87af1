/** Builds the section of the router's report that lists the current and former members. */
import type { MembershipReport } from '../../lib/api/status-report.js';
import { formatPeerName, type PeerName } from '../../lib/core/peer-name.js';
import { escapeUnprintable } from '../../lib/core/truncate-and-escape.js';
import {
  fingerprintOf,
  type MemberDirectoryDeps,
  readMemberDirectory,
} from './member-directory.js';

export function buildMembersReport(deps: MemberDirectoryDeps): MembershipReport {
  const { members, mesh, store } = deps;
  const { certifiedKeys, legacyPeers, nicknameOf } = readMemberDirectory(deps);
  const identify = (name: PeerName) => ({
    Peer: formatPeerName(name),
    NickName: escapeUnprintable(nicknameOf(name)),
  });
  const wasAdmin = members.store.retiredCaKeys.has(store.state.adminCaKey ?? '');
  const demotedBy = wasAdmin && !members.isAdmin ? members.rotatedBy : null;
  return {
    Fingerprint: fingerprintOf({ name: members.name, publicKey: members.hostKey.publicKey }),
    Role: members.isAdmin ? 'admin' : 'worker',
    Status: members.status,
    IsEphemeral: members.isEphemeral,
    DemotedBy: demotedBy === null ? null : formatPeerName(demotedBy),
    Hosts: certifiedKeys.map((key) => ({
      ...identify(key.name),
      Fingerprint: fingerprintOf(key),
      Role: key.isAdmin ? 'admin' : 'worker',
      Status: key.status,
      AdmittedBy: key.admittedBy === key.name ? null : formatPeerName(key.admittedBy),
      FirstSeen: new Date(key.firstSeenMs).toISOString(),
      HasLeft: mesh.hasLeftPermanently(key.name),
      RemoveAfterSeconds: key.removeAfterSeconds,
    })),
    LegacyPeers: legacyPeers.map((name) => ({ ...identify(name), Reachable: mesh.canReach(name) })),
    Removed: members.revocations().map((revocation) => {
      const { name, reason, author } = revocation;
      const certificate = members.store.findRevokedCertificate(revocation);
      return {
        ...identify(name),
        Fingerprint: certificate === null ? null : fingerprintOf(certificate),
        Reason: reason,
        RemovedBy: formatPeerName(author),
      };
    }),
  };
}
