/** Which addresses are in use on this host, whoever has set them. */

import { type Cidr, type Ip, parseCidr } from '../../core/ip.js';
import { formatIpv4, type Ipv4, toIpv4Cidr } from '../../core/ipv4.js';
import type { Ipv6Twins } from '../../core/ipv6-twins.js';
import type { PortSecurity } from '../../host/firewall/port-security.js';
import type { HostNetwork } from '../../host/host-network.js';
import { isOwnPort } from '../../host/linux/interface-names.js';
import { EXPOSE_IDENT, type IpamSnapshot, type PreClaim } from '../../ipam/interfaces.js';
import { MAX_WORKLOAD_ADDRESSES } from '../registry/connect.js';

export type InspectedHost = Pick<HostNetwork, 'bridgeState' | 'attachments'> & {
  readonly portSecurity: Pick<PortSecurity, 'addressesByPort'>;
};

type Filed = ReadonlyMap<Ip, { readonly ident: string; readonly watched: boolean }>;

/**
 * @param snapshot of the allocator; null: it has lost it.
 * @param leased `a.b.c.d/n` of container engines. They keep those of stopped containers, too, so
 *   the end of a container must not free them.
 */
export const filedHolders = (snapshot: IpamSnapshot | null, leased: readonly string[]): Filed =>
  new Map([
    ...leased.map((text): [Ip, { ident: string; watched: boolean }] => {
      const { address } = parseCidr(text);
      return [address, { ident: address, watched: false }];
    }),
    ...(snapshot?.owned ?? []).flatMap(({ ident, watched, cidrs }) =>
      cidrs.map(([address]): [Ip, { ident: string; watched: boolean }] => [
        formatIpv4(address as Ipv4),
        { ident, watched },
      ]),
    ),
  ]);

/**
 * Finds the addresses that are in use on this host at the start: those of the bridge and of
 * everything attached to it. Workloads may be able to give themselves addresses, and must not take
 * those of others by that, nor the whole range: a pod has the addresses that its port lets through,
 * any other workload at most as many unfiled ones as can be attached.
 * @param filed holders by address, as the allocator stored them; they win over what the host tells.
 */
export async function findPreClaims(
  host: InspectedHost,
  filed: Filed,
  twins: Ipv6Twins,
): Promise<{ readonly claims: PreClaim[]; readonly ports: ReadonlyMap<string, string> }> {
  const claims: PreClaim[] = [];
  const ports = new Map<string, string>();
  const addressesIn = (cidrs: readonly string[]) => twins.allocated(cidrs.map(parseCidr));
  for (const cidr of addressesIn((await host.bridgeState()).cidrs)) {
    claims.push({ ident: EXPOSE_IDENT, cidr: toIpv4Cidr(cidr), watched: false });
  }
  const attachments = await host.attachments();
  const present = new Set(attachments.map(({ ident }) => ident));
  const ofPods = host.portSecurity.addressesByPort();
  for (const { ident: found, portName, cidrs } of attachments) {
    const allowed = ofPods.get(portName)?.map((address) => twins.ipv4Of(address));
    let unfiled = 0;
    for (const cidr of addressesIn(cidrs)) {
      if (allowed?.includes(cidr.address) === false) continue;
      const holder = filed.get(cidr.address);
      // virtual-machines/ allocates what is used there, under another identifier.
      if (holder === undefined && !isOwnPort(portName)) continue;
      if (holder === undefined && ++unfiled > MAX_WORKLOAD_ADDRESSES) continue;
      const { ident, watched } = holder ?? { ident: found, watched: true };
      if (ident !== found && present.has(ident)) continue;
      claims.push({ ident, cidr: toIpv4Cidr(cidr), watched });
      ports.set(ident, portName);
    }
  }
  return { claims, ports };
}

/** The addresses that interfaces on this host have now, as the allocator knows them, by holder. */
export async function findUsed(
  host: Pick<HostNetwork, 'bridgeState' | 'attachments'>,
  twins: Ipv6Twins,
): Promise<ReadonlyMap<string, readonly Ip[]>> {
  const used = new Map<string, Ip[]>();
  const note = (ident: string, cidrs: readonly string[]): void => {
    const addresses = twins.allocated(cidrs.map(parseCidr)).map(({ address }) => address);
    used.set(ident, [...(used.get(ident) ?? []), ...addresses]);
  };
  note(EXPOSE_IDENT, (await host.bridgeState()).cidrs);
  for (const { ident, cidrs } of await host.attachments()) note(ident, cidrs);
  return used;
}

/**
 * @returns those that their holder here has no longer. A holder without an interface may use them
 *   elsewhere, or is about to start.
 */
export function leftAddresses(
  held: readonly { readonly ident: string; readonly cidr: Cidr }[],
  used: ReadonlyMap<string, readonly Ip[]>,
): { readonly ident: string; readonly address: Ip }[] {
  return held.flatMap(({ ident, cidr: { address } }) =>
    used.get(ident)?.includes(address) === false ? [{ ident, address }] : [],
  );
}
