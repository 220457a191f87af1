/**
 * Decides which DNS records are trusted when the target of an access rule is resolved. Any host can
 * publish any name for any address. If all records were trusted, a worker could expose another
 * host's database by giving it the name of a public web server. A record is therefore trusted only
 * if it was published by the host that enforces the rule, by an admin, or by an approved gateway
 * for the address.
 *
 * Rules for a name from `weave dns-add` must keep applying even if the host that published the name
 * stops, is removed or loses its role. Every host therefore saves the records that it has accepted,
 * and admins and gateways relay them to hosts that missed them. A saved record is deleted only by
 * `weave dns-remove`, or when no rule refers to its name any more.
 */
import { EXTERNAL_ADDRESS_ID } from '../../core/containers.js';
import { type Ip, isIpv6, parseIpOrNull } from '../../core/ip.js';
import type { PeerName } from '../../core/peer-name.js';
import type { DnsNameEntry } from '../../dns/name-entry.js';
import type { PolicyAuthority } from '../../mesh/members/enforced-policies.js';
import type { Mesh } from '../../mesh/mesh.js';
import { stripDnsDomain } from './rule.js';
import type { SavedRecord, StaticRecord } from './state.js';

/** Determines which hosts are trusted to publish DNS records for the targets of access rules. */
export interface PublisherCheck {
  readonly self: PeerName;
  /**
   * Returns whether a host is an admin, or an approved gateway for the address. If the address is
   * null, only admins qualify.
   */
  readonly hasRole: (origin: PeerName, address: Ip | null) => boolean;
}

export function createPublisherCheck(network: {
  readonly mesh: Pick<Mesh, 'admitsLegacyPeers' | 'records' | 'topology'>;
  readonly authority: Pick<PolicyAuthority, 'members'> | null;
  readonly isGatewayFor: (host: PeerName, address: Ip) => boolean;
}): PublisherCheck {
  const { mesh, authority, isGatewayFor } = network;
  const self = mesh.topology.self.name;
  // In a network without a password, all hosts are equally trusted.
  if (authority === null) return { self, hasRole: () => true };
  const { members } = authority;
  // A Weave Net 2 router has the password, so it counts as an admin, but it has no certificate.
  const isLegacyPeer = (origin: PeerName): boolean =>
    mesh.admitsLegacyPeers() && !mesh.records.isOrigin(origin) && members.keyOf(origin) === null;
  return {
    self,
    hasRole: (origin, address) =>
      members.hasAdminCertificate(origin) ||
      isLegacyPeer(origin) ||
      (address !== null && isGatewayFor(origin, address)),
  };
}

/**
 * Returns whether a DNS record is static. A static record is either a CNAME, or an address record
 * from `weave dns-add` that is not tied to a workload, VM or host.
 */
export const isStaticEntry = ({ type, containerId }: DnsNameEntry): boolean =>
  type === 'CNAME' || (containerId === EXTERNAL_ADDRESS_ID && type !== 'SRV');

export const toStaticRecord = (
  { hostname, type, data }: DnsNameEntry,
  domain: string,
): StaticRecord => ({
  name: stripDnsDomain(hostname, domain),
  data: type === 'CNAME' ? stripDnsDomain(data, domain) : data,
});

export const isSameRecord = (a: StaticRecord, b: StaticRecord): boolean =>
  a.name === b.name && a.data === b.data;

/** Converts a saved record back to an entry of the name table. */
export function toNameEntry(
  { name, data, origin }: Omit<SavedRecord, 'scope'>,
  domain: string,
): DnsNameEntry {
  const address = parseIpOrNull(data);
  return {
    hostname: `${name}.${domain}`,
    type: address === null ? 'CNAME' : isIpv6(address) ? 'AAAA' : 'A',
    data: address ?? `${data}.${domain}`,
    origin,
    containerId: EXTERNAL_ADDRESS_ID,
    version: 0,
    tombstone: 0,
  };
}

/** Returns the `weave dns-remove` command that deletes the given address or CNAME record. */
export function formatRemoveCommand({ name, data }: StaticRecord, domain: string): string {
  const qualify = (label: string): string => `${label}.${domain.slice(0, -1)}`;
  const record = parseIpOrNull(data) === null ? `--cname ${qualify(data)}` : data;
  return `weave dns-remove ${record} -h ${qualify(name)}`;
}

/** The saved `weave dns-add` records, indexed by name. */
export class SavedRecords {
  readonly #byName = new Map<string, SavedRecord[]>();

  constructor(records: readonly SavedRecord[]) {
    for (const record of records) this.add(record);
  }

  list(): SavedRecord[] {
    return [...this.#byName.values()].flat();
  }

  named(name: string): readonly SavedRecord[] {
    return this.#byName.get(name) ?? [];
  }

  /**
   * Returns whether this DNS record from the host `origin` has already been saved as trusted,
   * either for `address` or for all addresses.
   */
  covers(record: StaticRecord, origin: PeerName, address: Ip | null): boolean {
    return this.named(record.name).some(
      (one) =>
        one.data === record.data &&
        one.origin === origin &&
        (one.scope === null || one.scope === address),
    );
  }

  add(record: SavedRecord): void {
    if (this.covers(record, record.origin, record.scope)) return;
    this.#byName.set(record.name, [...this.named(record.name), record]);
  }
}
