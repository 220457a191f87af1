/**
 * Decides which DNS records are trusted when the target of an access rule is resolved. Any host can
 * publish any name for any address. If all records were trusted, a worker could expose another
 * host's database by giving it the name of a public web server. A record is therefore trusted only
 * if it was published by the host that enforces the rule, by an admin, or by an approved gateway
 * for the address. Names from the Weave Net 2 channel are unsigned, so they are never trusted.
 *
 * Even a trusted record from another host can only protect an address that is otherwise open. It
 * ranks below this host's own names, subnet rules and older records, so it never widens access.
 *
 * Rules for a name from `weave dns-add` must keep applying even if the host that published the name
 * stops or loses its role. Every host therefore saves the records that it has accepted, and admins
 * and gateways relay them to hosts that missed them. A saved record is deleted by
 * `weave dns-remove`, or when no rule refers to its name. If its publisher or relay is removed, it
 * passes to closed-records.ts.
 */

import type { DnsNameEntry } from '../../../dns/name-entry.ts';
import { EXTERNAL_ADDRESS_ID } from '../../../lib/core/containers.ts';
import { stripDnsDomain } from '../../../lib/core/domain-name.ts';
import { cidrContains, type Ip, isIpv6, parseCidr, parseIpOrNull } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import { sh } from '../../../lib/core/shell.ts';
import type { PolicyAuthority } from '../../../mesh/members/enforced-policies.ts';
import type { Mesh } from '../../../mesh/mesh.ts';
import type { AccessContext } from '../context.ts';
import type { SavedRecord, StaticRecord } from '../state.ts';

/** Determines which hosts are trusted to publish DNS records for the targets of access rules. */
export interface PublisherCheck {
  readonly self: PeerName;
  /**
   * Returns whether a host is an admin, or an approved gateway for the address. If the address is
   * null, only admins qualify.
   */
  readonly hasRole: (origin: PeerName, address: Ip | null) => boolean;
  /** Returns the approved gateways that currently offer a route to an address. */
  readonly gatewaysOf: (address: Ip) => readonly PeerName[];
  /** Returns the ID of a member's key, or null if the host has no certificate. */
  readonly keyIdOf: (origin: PeerName) => string | null;
  readonly isRemoved: Mesh['isRemoved'];
  readonly isAbsent: (host: PeerName) => boolean;
}

/** Returns whether a host is unreachable, but has not left the network. */
export const isHostAbsent = (mesh: Mesh, host: PeerName): boolean =>
  !mesh.canReach(host) && !['left', 'removed'].includes(mesh.peerState(host));

export function createPublisherCheck(
  { mesh, lans: { directory } }: AccessContext,
  { members }: PolicyAuthority,
): PublisherCheck {
  return {
    self: mesh.topology.self.name,
    hasRole: (origin, address) =>
      members.hasAdminCertificate(origin) ||
      (address !== null && directory.isGatewayFor(origin, address)),
    gatewaysOf: (address) =>
      [...directory.listOffers()]
        .filter(([, lans]) => lans.some((lan) => cidrContains(parseCidr(lan), address)))
        .map(([host]) => host)
        .filter((host) => directory.isGatewayFor(host, address)),
    keyIdOf: (origin) => members.store.acceptedKeyOf(origin)?.keyId ?? null,
    isRemoved: (origin, keyId) => mesh.isRemoved(origin, keyId),
    isAbsent: (host) => isHostAbsent(mesh, host),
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
  { name, data, origin }: Pick<SavedRecord, 'name' | 'data' | 'origin'>,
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

/** Returns the `weave` command that adds or deletes the given address or CNAME record. */
export function formatDnsCommand(
  verb: 'add' | 'remove',
  { name, data }: StaticRecord,
  domain: string,
): string {
  const qualify = (label: string): string => `${label}.${domain.slice(0, -1)}`;
  const record = parseIpOrNull(data) === null ? ['--cname', qualify(data)] : data;
  return sh`weave dns-${verb} ${record} -h ${qualify(name)}`;
}

/** The saved `weave dns-add` records, oldest first and indexed by name. */
export class SavedRecords {
  readonly #all: SavedRecord[] = [];
  readonly #positionsByName = new Map<string, number[]>();

  /**
   * Merges duplicates, which keep the first one's position. A first-hand copy replaces a relayed
   * one, and among relayed copies, the relay with the lowest peer name wins.
   */
  constructor(records: readonly SavedRecord[]) {
    for (const record of records) {
      const known = this.positionOf(record, record.origin, record.scope);
      if (known === null) {
        const positions = this.#positionsByName.get(record.name) ?? [];
        this.#positionsByName.set(record.name, [...positions, this.#all.length]);
        this.#all.push(record);
        continue;
      }
      const saved = this.#all[known] as SavedRecord;
      const isPreferred = (record.relay?.origin ?? -1) <= (saved.relay?.origin ?? -1);
      if (isPreferred && record.scope === saved.scope) this.#all[known] = record;
    }
  }

  list(): readonly SavedRecord[] {
    return this.#all;
  }

  findByName(name: string): readonly SavedRecord[] {
    return (this.#positionsByName.get(name) ?? []).flatMap((at) => this.#all[at] ?? []);
  }

  /** Returns whether a DNS record is saved as one that other hosts trust too. See `positionOf`. */
  isShared(record: StaticRecord, origin: PeerName, address: Ip | null): boolean {
    const position = this.positionOf(record, origin, address);
    return position !== null && this.#all[position]?.isLocalOnly !== true;
  }

  /**
   * Returns the position at which this DNS record from the host `origin` is saved as trusted,
   * either for `address` or for all addresses. Returns null if it is not.
   */
  positionOf(record: StaticRecord, origin: PeerName, address: Ip | null): number | null {
    const position = this.#positionsByName.get(record.name)?.find((at) => {
      const saved = this.#all[at] as SavedRecord;
      return (
        saved.data === record.data &&
        saved.origin === origin &&
        (saved.scope ?? address) === address
      );
    });
    return position ?? null;
  }
}
