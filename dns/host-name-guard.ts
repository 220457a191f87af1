/**
 * Reserves each certified host name for its host. The name table applies this check to every
 * lookup, so it covers all record types and channels, and does not depend on whether a record or a
 * certificate arrived first.
 */

import { EXTERNAL_ADDRESS_ID, HOST_DNS_PSEUDO_CONTAINER_ID } from '../lib/core/containers.ts';
import { canonicalizeDomainName } from '../lib/core/domain-name.ts';
import { OwnedFact } from '../lib/core/facts.ts';
import type { PeerName } from '../lib/core/peer-name.ts';
import type { DnsNameEntry } from './name-entry.ts';

/** The lookups of `CertifiedHostNames` (mesh/members/certified-host-names.ts) that DNS needs. */
export interface HostNameOwners {
  nameOf(peer: PeerName): string | null;
  ownerOf(label: string): PeerName | null;
}

export type GuardedEntry = Pick<DnsNameEntry, 'hostname' | 'origin' | 'containerId'> & {
  readonly data?: string;
};

const HOST_IDS: readonly string[] = [HOST_DNS_PSEUDO_CONTAINER_ID, 'weave:expose'];

/** Returns whether an entry is for an address of the host that published it. */
export const isHostAddressEntry = ({ containerId }: GuardedEntry): boolean =>
  HOST_IDS.includes(containerId);

export class HostNameGuard {
  /**
   * The check of whether a record's host may not use its name, which reads only facts. It is a fact
   * itself, because saved records are looked up before features/access installs it.
   */
  readonly lacksGrant = new OwnedFact<(entry: GuardedEntry) => boolean>(() => false);
  readonly #domainSuffix: string;
  readonly #owners: () => HostNameOwners;

  constructor(domain: string, owners: () => HostNameOwners) {
    this.#domainSuffix = `.${domain}`;
    this.#owners = owners;
  }

  /** Returns the host for which a fully qualified name is reserved, or null if there is none. */
  ownerOf(hostname: string): PeerName | null {
    const label = this.#labelOf(hostname);
    return label === null ? null : this.#owners().ownerOf(label);
  }

  allows(entry: GuardedEntry): boolean {
    const { hostname, origin, containerId } = entry;
    const owner = this.ownerOf(hostname);
    if (owner !== null) {
      return origin === owner && (isHostAddressEntry(entry) || containerId === EXTERNAL_ADDRESS_ID);
    }
    if (containerId !== HOST_DNS_PSEUDO_CONTAINER_ID) return !this.lacksGrant.value(entry);
    // A name in another domain never resolves, and is needed to report the misconfiguration.
    const label = this.#labelOf(hostname);
    return label === null || label === this.#owners().nameOf(origin);
  }

  #labelOf(hostname: string): string | null {
    const name = canonicalizeDomainName(hostname);
    return name.endsWith(this.#domainSuffix) ? name.slice(0, -this.#domainSuffix.length) : null;
  }
}
