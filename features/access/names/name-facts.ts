/** The facts from which the meaning of the names in rules follows. */

import type { DnsNameEntry } from '../../../dns/name-entry.ts';
import { DnsNameTable } from '../../../dns/name-table.ts';
import { toReverseLookupName } from '../../../dns/record-data.ts';
import { EXTERNAL_ADDRESS_ID } from '../../../lib/core/containers.ts';
import { cidrContains, type Ip, parseCidr } from '../../../lib/core/ip.ts';
import type { Ipv4ToIpv6Mapping } from '../../../lib/core/ipv6-mapping.ts';
import { formatPeerName, type PeerName } from '../../../lib/core/peer-name.ts';
import type { PolicyAuthority } from '../../../mesh/members/enforced-policies.ts';
import type { Mesh } from '../../../mesh/mesh.ts';
import {
  type AccessContext,
  type EnforcementContext,
  isGatewayFor,
  type WithDns,
} from '../context.ts';

export interface NameFacts {
  readonly self: PeerName;
  readonly table: DnsNameTable;
  readonly domain: string;
  readonly ipv6Mapping: Ipv4ToIpv6Mapping;
  /** Returns the name, without the domain, of the service or container that has a record. */
  readonly mainNameOf: (entry: DnsNameEntry) => string | null;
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
  readonly nicknameOf: (host: PeerName) => string;
}

/** Returns whether a host is unreachable, but has not left the network. */
export const isHostAbsent = (mesh: Mesh, host: PeerName): boolean =>
  !mesh.canReach(host) && !['left', 'removed'].includes(mesh.peerState(host));

export function createNameFacts(
  { localPeer, mesh, names, facts, hostDeps }: WithDns<AccessContext>,
  { members, nicknameOf }: PolicyAuthority,
): NameFacts {
  return {
    self: localPeer,
    table: names.table,
    domain: names.domain,
    ipv6Mapping: hostDeps.ipv6Mapping,
    mainNameOf: (entry) => names.mainNameOf(entry),
    hasRole: (origin, address) =>
      members.hasAdminCertificate(origin) ||
      (address !== null && isGatewayFor(origin, address, facts)),
    gatewaysOf: (address) =>
      [...facts.offeredLans.value]
        .filter(([, lans]) => lans.some((lan) => cidrContains(parseCidr(lan), address)))
        .map(([host]) => host)
        .filter((host) => isGatewayFor(host, address, facts)),
    keyIdOf: (origin) => members.store.acceptedKeyOf(origin)?.keyId ?? null,
    isRemoved: (origin, keyId) => mesh.isRemoved(origin, keyId),
    isAbsent: (host) => isHostAbsent(mesh, host),
    nicknameOf,
  };
}

/** Returns the facts of a host without DNS or a mesh, on which only saved records count. */
export const createOfflineFacts = ({ localPeer, hostDeps }: EnforcementContext): NameFacts => ({
  self: localPeer,
  table: new DnsNameTable(),
  domain: 'invalid.',
  ipv6Mapping: hostDeps.ipv6Mapping,
  mainNameOf: () => null,
  hasRole: () => false,
  gatewaysOf: () => [],
  keyIdOf: () => null,
  isRemoved: () => false,
  isAbsent: () => false,
  nicknameOf: formatPeerName,
});

export const lookUpAddress = (data: Ip, { table }: NameFacts): DnsNameEntry[] => [
  ...table.lookUpReverse(toReverseLookupName(data)),
];

/** Returns the hosts that have an address or run its workload or VM, or else its gateways. */
export function findHostsOf(address: Ip, facts: NameFacts): readonly PeerName[] {
  const named = lookUpAddress(address, facts).flatMap(({ containerId, origin }) =>
    containerId === EXTERNAL_ADDRESS_ID ? [] : origin,
  );
  return named.length > 0 ? named : facts.gatewaysOf(address);
}
