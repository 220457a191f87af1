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

type GrantCheck = (entry: GuardedEntry) => boolean;

export class HostNameGuard {
  /** A fact, because saved records are looked up before features/access installs its check. */
  readonly #lacksGrant = new OwnedFact<GrantCheck>(() => false, Object.is);
  readonly #domainSuffix: string;
  readonly #owners: () => HostNameOwners;

  constructor(domain: string, owners: () => HostNameOwners) {
    this.#domainSuffix = `.${domain}`;
    this.#owners = owners;
  }

  /** Returns whether a record's host may not use its name. It reads only facts. */
  get lacksGrant(): GrantCheck {
    return this.#lacksGrant.value;
  }

  set lacksGrant(check: GrantCheck) {
    this.#lacksGrant.value = check;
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
    if (containerId !== HOST_DNS_PSEUDO_CONTAINER_ID) return !this.lacksGrant(entry);
    // A name in another domain never resolves, and is needed to report the misconfiguration.
    const label = this.#labelOf(hostname);
    return label === null || label === this.#owners().nameOf(origin);
  }

  #labelOf(hostname: string): string | null {
    const name = canonicalizeDomainName(hostname);
    return name.endsWith(this.#domainSuffix) ? name.slice(0, -this.#domainSuffix.length) : null;
  }
}
