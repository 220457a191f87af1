/**
 * Maps peer names to the host names in their certificates, and back. DNS, access rules, commands
 * and status output all get a member's name from here.
 *
 * Admins that cannot reach each other may certify the same name for two hosts. The name then
 * belongs to the host that got it first, and the other host's name gets a suffix. The result
 * depends only on the certificates, so all hosts agree. Source: spec/protocol.md 5.2.
 */

import {
  MAX_UNSUFFIXED_LABEL_CHARS,
  nameSuffixOf,
  toDnsLabel,
} from '../../lib/core/domain-name.ts';
import { formatPeerName, type PeerName, parsePeerName } from '../../lib/core/peer-name.ts';
import { parseOrNull } from '../../lib/core/untrusted-text.ts';
import type { CertifiedName, HostCertificate } from './trust-record.ts';

/** Marks a nickname that imitates a certified name. A certified name never contains a dot. */
const UNCERTIFIED_SUFFIX = '.uncertified';

export const isConfirmedName = (hostName: CertifiedName | undefined): hostName is CertifiedName =>
  hostName !== undefined && hostName.signedAtMs > 0;

/** Returns a host name, followed by the alternatives to use if it is taken. */
export function listHostNameCandidates(label: string, peer: PeerName): string[] {
  const id = formatPeerName(peer);
  const suffixes = [nameSuffixOf(id), id.replaceAll(':', '')];
  const append = (suffix: string): string =>
    `${toDnsLabel(label.slice(0, MAX_UNSUFFIXED_LABEL_CHARS - suffix.length - 1))}-${suffix}`;
  return [label, ...suffixes.map(append)];
}

interface HostNameClaim {
  readonly name: PeerName;
  readonly hostName: CertifiedName;
}

const ageRankOf = ({ hostName }: HostNameClaim): number =>
  hostName.signedAtMs || Number.MAX_SAFE_INTEGER;
const compareClaims = (a: HostNameClaim, b: HostNameClaim): number =>
  ageRankOf(a) - ageRankOf(b) || a.name - b.name;

export class CertifiedHostNames {
  readonly #labels = new Map<PeerName, string>();
  readonly #claims = new Map<string, HostNameClaim>();

  /** @param certificates One certificate for each member. */
  constructor(certificates: readonly Pick<HostCertificate, 'name' | 'hostName'>[]) {
    const claims = certificates.filter(
      (host): host is HostNameClaim => host.hostName !== undefined,
    );
    const displaced: HostNameClaim[] = [];
    for (const claim of claims.sort(compareClaims)) {
      if (this.#claims.has(claim.hostName.label)) displaced.push(claim);
      else this.#assign(claim.hostName.label, claim);
    }
    for (const claim of displaced) {
      const candidates = listHostNameCandidates(claim.hostName.label, claim.name);
      const label = candidates.find((candidate) => !this.#claims.has(candidate));
      if (label !== undefined) this.#assign(label, claim);
    }
  }

  /** Returns a member's host name, even if the member is offline, or null if it has none. */
  nameOf(peer: PeerName): string | null {
    return this.#labels.get(peer) ?? null;
  }

  /** Returns the host name, or else the peer name. Unlike a nickname, it is safe in a command. */
  labelOf(peer: PeerName): string {
    return this.nameOf(peer) ?? formatPeerName(peer);
  }

  /** Returns the member that has this host name, or null if there is none. */
  peerNamed(label: string): PeerName | null {
    return this.#claims.get(label)?.name ?? null;
  }

  /** Resolves a command argument, which is a peer name or a host name. Returns null if neither. */
  resolve(host: string): PeerName | null {
    return parseOrNull(parsePeerName, host) ?? this.peerNamed(host.toLowerCase());
  }

  /** Like `peerNamed`, but ignores provisional names, which may still belong to a workload. */
  ownerOf(label: string): PeerName | null {
    const claim = this.#claims.get(label);
    return claim !== undefined && isConfirmedName(claim.hostName) ? claim.name : null;
  }

  /**
   * Returns the name under which a peer is shown and can be selected in commands. It is never
   * another member's host name.
   * @param nickname The unauthenticated nickname, which counts only without a certified name.
   */
  displayName(peer: PeerName, nickname: string): string {
    const certified = this.nameOf(peer);
    if (certified !== null) return certified;
    const label = toDnsLabel(nickname) ?? '';
    return this.#claims.has(label) ? `${label}${UNCERTIFIED_SUFFIX}` : nickname;
  }

  #assign(label: string, claim: HostNameClaim): void {
    this.#claims.set(label, claim);
    this.#labels.set(claim.name, label);
  }
}
