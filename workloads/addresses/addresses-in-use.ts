/** Finds the overlay addresses that are in use on this host, regardless of who configured them. */

import type { HostNetwork } from '../../host/host-network.ts';
import { isWeaveBridgePort } from '../../host/linux/interface-names.ts';
import type { PortSecurity } from '../../host/port-security.ts';
import {
  EXPOSED_HOST_OWNER_ID,
  type ExistingAllocation,
  type IpamSnapshot,
} from '../../ipam/allocator-types.ts';
import { type Ip, parseCidr, parseIp } from '../../lib/core/ip.ts';
import type { Ipv4ToIpv6Mapping } from '../../lib/core/ipv6-mapping.ts';
import { formatIpv4, type Ipv4, toIpv4Cidr } from '../../lib/core/numeric-ipv4.ts';
import { MAX_WORKLOAD_ADDRESSES } from '../registry/workload-connector.ts';
import type { LeasedAddress } from '../registry/workload-store.ts';

export type HostAddressInspector = Pick<HostNetwork, 'bridgeState' | 'attachments'> & {
  readonly portSecurity: Pick<PortSecurity, 'addressesByPort'>;
};

interface StoredOwner {
  readonly ident: string;
  readonly watched: boolean;
  /** The address to claim instead of the one on the interface. */
  readonly allocatedAs?: Ip;
  /** An address to claim in addition. */
  readonly standIn?: string | undefined;
}
type StoredOwners = ReadonlyMap<Ip, StoredOwner>;

/**
 * Returns the owner of each allocated address, according to the state that was saved on disk.
 * @param snapshot The allocator's stored state, or null if there is none.
 * @param leased The addresses that were allocated to container engines. These stay allocated when a
 *   container exits, because the engine may reuse them.
 */
export const getStoredAddressOwners = (
  snapshot: IpamSnapshot | null,
  leased: readonly LeasedAddress[],
): StoredOwners =>
  new Map([
    ...leased.map(({ cidr, allocatedAs, standIn }): [Ip, StoredOwner] => {
      const { address } = parseCidr(cidr);
      const allocated = parseIp(allocatedAs ?? address);
      return [address, { ident: allocated, watched: false, allocatedAs: allocated, standIn }];
    }),
    ...(snapshot?.owned ?? []).flatMap(({ ident, watched, cidrs }) =>
      cidrs.map(([address]): [Ip, StoredOwner] => [
        formatIpv4(address as Ipv4),
        { ident, watched },
      ]),
    ),
  ]);

/**
 * Finds the addresses that the bridge and its workloads are using at startup, so that the allocator
 * can mark them as allocated.
 *
 * A workload could configure extra addresses to steal another workload's address or to exhaust the
 * range. Two limits prevent this. A pod's address is returned only if port security allows it. In
 * addition, at most `MAX_WORKLOAD_ADDRESSES` addresses without a stored owner are returned for each
 * workload.
 * @param storedOwners The stored owner of each address. It takes precedence over the owner found on
 *   the host.
 * @param portOwners The stored workload ID of each bridge port.
 */
export async function findExistingAllocations(
  host: HostAddressInspector,
  storedOwners: StoredOwners,
  ipv6Mapping: Ipv4ToIpv6Mapping,
  portOwners: ReadonlyMap<string, string> = new Map(),
): Promise<{ readonly claims: ExistingAllocation[]; readonly ports: ReadonlyMap<string, string> }> {
  const claims: ExistingAllocation[] = [];
  const ports = new Map<string, string>();
  const addressesIn = (cidrs: readonly string[]) => ipv6Mapping.toIpamCidrs(cidrs.map(parseCidr));
  for (const cidr of addressesIn((await host.bridgeState()).cidrs)) {
    claims.push({ ident: EXPOSED_HOST_OWNER_ID, cidr: toIpv4Cidr(cidr), watched: false });
  }
  const attachments = await host.attachments();
  const present = new Set(attachments.map(({ ident }) => ident));
  const podAddresses = host.portSecurity.addressesByPort();
  for (const { ident: found, portName, cidrs } of attachments) {
    const allowed = podAddresses.get(portName)?.map((address) => ipv6Mapping.toIpv4(address));
    let unrecorded = 0;
    for (const cidr of addressesIn(cidrs)) {
      if (allowed?.includes(cidr.address) === false) continue;
      const owner = storedOwners.get(cidr.address);
      // Skip bridge ports that Weave Net did not create. The VM service (workloads/vms/) claims
      // their addresses under a different ID.
      if (owner === undefined && !isWeaveBridgePort(portName)) continue;
      if (owner === undefined && ++unrecorded > MAX_WORKLOAD_ADDRESSES) continue;
      const { ident, watched } = owner ?? { ident: found, watched: true };
      if (ident !== found && present.has(ident)) continue;
      const address = owner?.allocatedAs ?? cidr.address;
      claims.push({ ident, cidr: toIpv4Cidr({ ...cidr, address }), watched });
      if (owner?.standIn !== undefined) {
        const standIn = toIpv4Cidr({ ...cidr, address: parseIp(owner.standIn) });
        claims.push({ ident: owner.standIn, cidr: standIn, watched });
      }
      // A workload does not become another workload by configuring that workload's address.
      const isOwnPort = ident === found || ident === (portOwners.get(portName) ?? ident);
      if (isOwnPort) ports.set(ident, portName);
    }
  }
  return { claims, ports };
}

/**
 * Returns the addresses currently configured on the bridge and its workloads, keyed by owner.
 * Derived IPv6 addresses are converted to their IPv4 addresses.
 */
export async function findConfiguredAddresses(
  host: Pick<HostNetwork, 'bridgeState' | 'attachments'>,
  ipv6Mapping: Ipv4ToIpv6Mapping,
): Promise<ReadonlyMap<string, readonly Ip[]>> {
  const used = new Map<string, Ip[]>();
  const note = (ident: string, cidrs: readonly string[]): void => {
    const addresses = ipv6Mapping.toIpamCidrs(cidrs.map(parseCidr)).map(({ address }) => address);
    used.set(ident, [...(used.get(ident) ?? []), ...addresses]);
  };
  note(EXPOSED_HOST_OWNER_ID, (await host.bridgeState()).cidrs);
  for (const { ident, cidrs } of await host.attachments()) note(ident, cidrs);
  return used;
}
