/**
 * Builds a list of the known hosts and their display names from the trust store and the mesh
 * topology. The list is used in the status report, in events and in command output.
 */
import { createHostLabeler, type HostLabeler } from '../../lib/api/host-labels.ts';
import type { MembershipReport } from '../../lib/api/status-report.ts';
import { computeHostId, formatFingerprint } from '../../lib/core/crypto/host-key.ts';
import { formatPeerName, type PeerName, parsePeerName } from '../../lib/core/peer-name.ts';
import { escapeUnprintable, toSafeWord } from '../../lib/core/untrusted-text.ts';
import type { AuthenticatedHost, MemberSummary } from '../../mesh/members/membership-types.ts';
import type { PolicyEntry } from '../../mesh/members/trust-record.ts';
import type { MemberContext, MembershipContext } from './context.ts';

/**
 * Matches the text of a route approval: a CIDR, the gateway's peer name and the gateway's key ID.
 */
const ROUTE_TEXT = /^([\da-f.:/]+) ((?:[\da-f]{2}:){5}[\da-f]{2}) [\da-f]{32}$/;

const PEER_AND_KEY = String.raw`((?:[\da-f]{2}:){5}[\da-f]{2}) \w+`;
const PUBLICATION_TEXT = new RegExp(
  String.raw`^${PEER_AND_KEY} ([\d-]+/\w+) ${PEER_AND_KEY} (\d+)(?: dual)?(?: in=([\w.-]+))?(?: rule=[\w.-]+)?$`,
);
const PLACEMENT_TEXT = /^([\w-]+) [\da-f-]+ ((?:[\da-f]{2}:){5}[\da-f]{2}) \w+(?: ([\w.-]+))?$/;
/** Matches the text of a grant: a subject, and a join token or a host's peer name and key ID. */
const GRANT_TEXT =
  /^([\w.:-]*\*?) (?:(token:[\da-f]{16})|((?:[\da-f]{2}:){5}[\da-f]{2}) [\da-f]{32})$/;

/** The known hosts at one point in time. */
export interface MemberDirectory {
  /** All host keys that have a certificate and have not been revoked. */
  readonly certifiedKeys: readonly MemberSummary[];
  /**
   * The peers that have no certificate. They are assumed to be Weave Net 2 routers, which
   * authenticate using only the network password.
   */
  readonly legacyPeers: readonly PeerName[];
  /** Returns the host's unescaped nickname, or an empty string if it is unknown. */
  nicknameOf(name: PeerName): string;
  /**
   * Returns a display name for the host that is safe to print and that other hosts cannot spoof.
   */
  displayNameOf(name: PeerName): string;
}

/**
 * Lists the known hosts, in O(n) time. Also saves each host's nickname, so that the nickname can
 * still be shown when the host is offline or has been removed.
 */
export function readMemberDirectory(context: MemberContext): MemberDirectory {
  const { members, mesh, runner, ipam, store } = context;
  const { connections, peers, protocolMinVersion } = runner.status();
  const owners = (ipam?.client.status().owners ?? []).map(({ peer, nickname }) => ({
    name: peer,
    nickname,
  }));
  const certifiedKeys = members.list();
  const certified = new Set([members.name, ...certifiedKeys.map(({ name }) => name)]);
  const revoked = new Set([...members.store.revocations.values()].map(({ name }) => name));
  // An offline Weave Net 2 host has no certificate and is not in the topology. It can only be found
  // among the owners of IPAM address ranges.
  const unremoved = owners.filter(({ name }) => !members.isRevoked(name));
  const offline = protocolMinVersion === 3 ? [] : unremoved;
  const legacyPeers = [...new Set([...peers, ...offline].map(({ name }) => name))].filter(
    (name) => !certified.has(name),
  );

  // Take nicknames only from accepted connections, because a rejected peer could have sent any peer
  // name and nickname.
  const neighbours = connections.flatMap(({ peer, state }) =>
    peer !== null && (state === 'established' || state === 'pending') ? [peer] : [],
  );
  const seen = new Map(
    [...owners, ...neighbours, ...peers].map((host) => [host.name, host.nickname]),
  );
  const saved = store.state.memberNicknames;
  const nicknames = new Map<PeerName, string>();
  const entries: [peer: string, nickname: string][] = [];
  let hasChanged = false;
  for (const name of new Set([...certified, ...revoked, ...legacyPeers])) {
    const peer = formatPeerName(name);
    // A removed host keeps its last name, even if another host has been given that name since.
    const isGone = revoked.has(name) && !certified.has(name) && !mesh.canReach(name);
    const nickname =
      (isGone && saved[peer]) ||
      members.hostNames.displayName(name, seen.get(name) || saved[peer] || '');
    if (!nickname) continue;
    nicknames.set(name, nickname);
    entries.push([peer, nickname]);
    hasChanged ||= nickname !== saved[peer];
  }
  if (hasChanged || entries.length !== Object.keys(saved).length) {
    store.update({ memberNicknames: Object.fromEntries(entries) });
  }

  let label: HostLabeler | undefined;
  return {
    certifiedKeys,
    legacyPeers,
    nicknameOf: (name) => nicknames.get(name) ?? '',
    displayNameOf: (name) => {
      label ??= createHostLabeler(new Map(entries));
      return label(formatPeerName(name));
    },
  };
}

/** Returns a host's certified name, or else its peer name. */
export const certifiedNameOf = ({ members }: MembershipContext, peer: PeerName): string =>
  members?.hostNames.nameOf(peer) ?? formatPeerName(peer);

/** Matches a rule's canonical text, such as `web [db]:5432/TCP`. */
const RULE_TEXT = /^([\w.:/-]+) \[([\w.:/-]+)\](?::([\d-]+)\/(\w+))?$/;

/**
 * Formats a policy entry for display. An access rule uses the output format of `weave allow`, and a
 * route approval is shown as `NETWORK via HOST`. Unrecognised text is percent-encoded. The decoder
 * cannot do that, because the text must be signed again unchanged when the password is rotated.
 */
export function formatPolicyText(
  { type, text }: Pick<PolicyEntry, 'type' | 'text'>,
  labelOf: MemberDirectory['displayNameOf'],
): string {
  const [, network, gateway] = (type === 'route' && ROUTE_TEXT.exec(text)) || [];
  if (gateway !== undefined) return `${network} via ${labelOf(parsePeerName(gateway))}`;
  const [, subject, token, host = ''] = (type === 'grant' && GRANT_TEXT.exec(text)) || [];
  if (subject !== undefined) return `${subject} for ${token ?? labelOf(parsePeerName(host))}`;
  const [, server, published, target = '', port, workload] =
    (type === 'publication' && PUBLICATION_TEXT.exec(text)) || [];
  if (server !== undefined)
    return `${labelOf(parsePeerName(server))}:${published} to ${workload ? `${workload} on ` : ''}${labelOf(parsePeerName(target))}:${port}`;
  const [, project, place = '', placed = 'no service'] =
    (type === 'placement' && PLACEMENT_TEXT.exec(text)) || [];
  if (project !== undefined) return `${placed} of ${project} on ${labelOf(parsePeerName(place))}`;
  const [, from, to, ports, protocol] = (type === 'rule' && RULE_TEXT.exec(text)) || [];
  if (to === undefined) return toSafeWord(text, 255);
  const service = protocol === undefined ? '' : ` ${protocol.toLowerCase()}/${ports}`;
  return `${from} -> ${to}${service}`;
}

/** A cache of host key fingerprints. Every status report needs the fingerprint of every member. */
const fingerprints = new WeakMap<Uint8Array, { name: PeerName; text: string }>();

export function fingerprintOf({ name, publicKey }: AuthenticatedHost): string {
  const cached = fingerprints.get(publicKey);
  if (cached?.name === name) return cached.text;
  const text = formatFingerprint(computeHostId(name, publicKey));
  fingerprints.set(publicKey, { name, text });
  return text;
}

/** Builds the section of the router's report that lists the current and former members. */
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
      grants: key.isAdmin ? [] : (members.grants.subjectsOf(key.name) ?? []),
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
