/** Decides which host names an admin certifies, and implements `weave rename`. */

import { isHostAddressEntry } from '../../dns/host-name-guard.js';
import type { DnsNameTable } from '../../dns/name-table.js';
import { quoteNickname } from '../../lib/api/host-labels.js';
import type { RenameHostReply, RenameHostRequest } from '../../lib/api/membership-endpoints.js';
import { HOST_DNS_PSEUDO_CONTAINER_ID } from '../../lib/core/container-types.js';
import { isCertifiableHostName, nameSuffixOf } from '../../lib/core/domain-name.js';
import { RequestError } from '../../lib/core/errors.js';
import { formatPeerName, type PeerName, parsePeerName } from '../../lib/core/peer-name.js';
import type { NetworkMembership } from '../../mesh/members/network-membership.js';

/** The words that have a meaning of their own where commands expect a host. */
const KEYWORDS: readonly string[] = ['any', 'nobody', 'none'];

export class HostNaming {
  /** The DNS table, or null if DNS is disabled or has not started yet. */
  dns: { readonly table: Pick<DnsNameTable, 'lookUp'>; readonly domain: string } | null = null;
  /** Returns the Weave Net 2 hosts that have this name. It is set once IPAM has started. */
  legacyPeersNamed: (label: string) => readonly PeerName[] = () => [];
  readonly #members: NetworkMembership;

  constructor(members: NetworkMembership) {
    this.#members = members;
  }

  /**
   * Returns whether a joining host must not get this name. That includes every name in a rule,
   * because its workload may only be stopped, and the host would gain the workload's access.
   * @param isOwnName Whether the host had this name until it expired, so that the rules mean it.
   */
  isNameWithheld(label: string, peer: PeerName, isOwnName = false): boolean {
    if (this.#isInUse(label, peer) || (!isOwnName && this.#isUsedInAccessRules(label))) return true;
    return this.legacyPeersNamed(label).some((other) => other !== peer);
  }

  /** Makes this admin's provisional name permanent. Call this after the initial sync. */
  confirmOwnName(): void {
    this.#members.confirmOwnName((label) => this.#isInUse(label, this.#members.name));
  }

  /**
   * Certifies a new name for a member. The caller must save the membership afterwards.
   * @throws {RequestError} With code `rename-refused`, `not-admin` or `membership-full`.
   */
  rename({ peer: peerText, name, formerName, force = false }: RenameHostRequest): RenameHostReply {
    const members = this.#members;
    const peer = parsePeerName(peerText);
    const refuse = (reason: string) =>
      new RequestError('rename-refused', `cannot rename ${formatPeerName(peer)}: ${reason}`, 409);
    if (formerName !== undefined && !this.#wasNamed(peer, formerName)) {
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
    if (members.hostNames.ownerOf(name) === peer)
      return { changed: false, formerNameInRules: null };
    if (!force && this.#isInUse(name, peer)) {
      throw refuse(`'weave status dns' lists records for ${name}; to override them, add --force`);
    }
    const former = members.hostNames.nameOf(peer);
    members.rename(peer, name);
    const hasRules = former !== null && former !== name && this.#isUsedInAccessRules(former);
    return { changed: true, formerNameInRules: hasRules ? former : null };
  }

  /** Returns whether a host has been certified with this name since the last password rotation. */
  #wasNamed(peer: PeerName, label: string): boolean {
    // A host gets a suffix if another host already has its name.
    const requested = label.replace(new RegExp(`-${nameSuffixOf(formatPeerName(peer))}$`), '');
    return [...this.#members.store.records.values()].some(({ entries }) =>
      entries.some(
        (entry) =>
          entry.type === 'certificate' &&
          entry.name === peer &&
          [label, requested].includes(entry.hostName?.label ?? ''),
      ),
    );
  }

  #isInUse(label: string, peer: PeerName): boolean {
    const entries = [...(this.dns?.table.lookUp(`${label}.${this.dns.domain}`) ?? [])];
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

  #isUsedInAccessRules(label: string): boolean {
    return this.#members
      .policies('rule')
      .some(
        ({ text, isActive }) =>
          isActive && (text.startsWith(`${label} `) || text.includes(`[${label}]`)),
      );
  }
}
