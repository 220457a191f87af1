/** Decides which host names an admin certifies, and implements `weave rename`. */

import { isHostAddressEntry } from '../../dns/host-name-guard.ts';
import { quoteNickname } from '../../lib/api/host-labels.ts';
import type { RenameHostReply, RenameHostRequest } from '../../lib/api/membership-endpoints.ts';
import { HOST_DNS_PSEUDO_CONTAINER_ID } from '../../lib/core/containers.ts';
import {
  isCertifiableHostName,
  nameSuffixOf,
  stripDnsDomain,
  toDnsLabel,
} from '../../lib/core/domain-name.ts';
import { RequestError } from '../../lib/core/errors.ts';
import { formatPeerName, type PeerName, parsePeerName } from '../../lib/core/peer-name.ts';
import { isConfirmedName } from '../../mesh/members/certified-host-names.ts';
import type { MemberContext } from './context.ts';
import { readMemberDirectory } from './member-directory.ts';

/** The words that have a meaning of their own where commands expect a host. */
const KEYWORDS: readonly string[] = ['any', 'nobody', 'none'];

/** The number of polls for which a new admin waits for Weave Net 2's names, which have no digest. */
const NAME_SYNC_POLLS = 2;
const POLL_INTERVAL_MS = 1_000;

/**
 * Returns whether a joining host must not get this name. That includes every name in a rule,
 * because its workload may only be stopped, and the host would gain the workload's access.
 * @param isOwnName Whether the host had this name until it expired, so that the rules mean it.
 */
export function isNameWithheld(
  context: MemberContext,
  label: string,
  peer: PeerName,
  isOwnName = false,
): boolean {
  if (isInUse(context, label, peer) || (!isOwnName && isUsedInAccessRules(context, label)))
    return true;
  const { legacyPeers, nicknameOf } = readMemberDirectory(context);
  return legacyPeers.some((other) => other !== peer && toDnsLabel(nicknameOf(other)) === label);
}

/** Makes an admin's provisional name permanent, once it has received the names in use. */
export function confirmOwnNameWhenSynced(context: MemberContext): void {
  const { config, env, store, members, mesh, peers, hasWaitedForPeers } = context;
  const certified = members.hostNames.nameOf(members.name);
  if (certified !== null && certified !== toDnsLabel(config.nickname)) {
    const text =
      "using the certified host name instead of the nickname; change it with 'weave rename'";
    env.log.info(text, { certified, nickname: config.nickname });
  }
  let pollsWithPeers = 0;
  const isProvisional = (): boolean => {
    const own = members.store.acceptedKeyOf(members.name);
    return members.isAdmin && own !== null && !isConfirmedName(own.hostName);
  };
  env.scheduler.everyWhile(isProvisional, POLL_INTERVAL_MS, 'name of this host', () => {
    // A host that has peers waits for them, so that it cannot take a name that it has not seen.
    const hasPeers = mesh.topology.peers.size > 1;
    const isFounder = !hasPeers && peers.targetCount() + store.state.neighbours.length === 0;
    pollsWithPeers = hasPeers ? pollsWithPeers + 1 : 0;
    if (!hasWaitedForPeers() || mesh.catchUp.isPending) return;
    if (isFounder || pollsWithPeers > NAME_SYNC_POLLS)
      members.confirmOwnName((label) => isInUse(context, label, members.name));
  });
}

/**
 * Certifies a new name for a member. The caller must save the membership afterwards.
 * @throws {RequestError} With code `rename-refused`, `not-admin` or `membership-full`.
 */
export function renameHost(
  context: MemberContext,
  { peer: peerText, name, formerName, force = false }: RenameHostRequest,
): RenameHostReply {
  const { members } = context;
  const peer = parsePeerName(peerText);
  const refuse = (reason: string) =>
    new RequestError('rename-refused', `cannot rename ${formatPeerName(peer)}: ${reason}`, 409);
  if (formerName !== undefined && !wasNamed(context, peer, formerName)) {
    const text = `no host ${quoteNickname(formerName)} in this network; 'weave status members' lists them`;
    throw new RequestError('rename-refused', text, 409);
  }
  if (members.store.holderOf(peer) === null) {
    throw refuse('it has no certificate; rename a Weave Net 2 host with its --nickname option');
  }
  if (!isCertifiableHostName(name) || KEYWORDS.includes(name)) {
    throw refuse(
      `a name must have at most 58 lower-case letters, digits and single inner hyphens, and must not be one of: ${KEYWORDS.join(', ')}`,
    );
  }
  const holder = members.hostNames.peerNamed(name) ?? peer;
  if (holder !== peer) {
    throw refuse(`${formatPeerName(holder)} is named ${name}; rename or remove that host first`);
  }
  if (members.hostNames.ownerOf(name) === peer) return { changed: false, formerNameInRules: null };
  if (!force && isInUse(context, name, peer)) {
    throw refuse(`'weave status dns' lists records for ${name}; to override them, add --force`);
  }
  const former = members.hostNames.nameOf(peer);
  members.rename(peer, name);
  const hasRules = former !== null && former !== name && isUsedInAccessRules(context, former);
  return { changed: true, formerNameInRules: hasRules ? former : null };
}

/** Returns whether a host has been certified with this name since the last password rotation. */
function wasNamed({ members }: MemberContext, peer: PeerName, label: string): boolean {
  // A host gets a suffix if another host already has its name.
  const requested = label.replace(new RegExp(`-${nameSuffixOf(formatPeerName(peer))}$`), '');
  return members.store.records
    .values()
    .some(({ entries }) =>
      entries.some(
        (entry) =>
          entry.type === 'certificate' &&
          entry.name === peer &&
          [label, requested].includes(entry.hostName?.label ?? ''),
      ),
    );
}

function isInUse({ names }: MemberContext, label: string, peer: PeerName): boolean {
  const entries = [...(names?.table.lookUp(`${label}.${names.domain}`) ?? [])];
  return (
    KEYWORDS.includes(label) ||
    entries.some((entry) =>
      entry.origin === peer
        ? !isHostAddressEntry(entry)
        : // Conflicts between hosts are decided by their certificates.
          entry.containerId !== HOST_DNS_PSEUDO_CONTAINER_ID,
    )
  );
}

/** A rule can also use a name through CNAMEs. */
function isUsedInAccessRules({ members, names }: MemberContext, label: string): boolean {
  const used = new Set(
    members
      .policies('rule')
      .flatMap(({ text, isActive }) => (isActive ? (text.match(/^\S+|(?<=\[)[^\]]+/g) ?? []) : [])),
  );
  // Iterating over a Set also visits the elements that are added during the loop.
  for (const name of used) {
    for (const { type, data } of names?.table.lookUp(`${name}.${names.domain}`) ?? [])
      if (type === 'CNAME' && names) used.add(stripDnsDomain(data, names.domain));
  }
  return used.has(label);
}
