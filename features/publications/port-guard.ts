/** Compiles the table with which the data plane checks the senders to published ports. */

import { isLiveNameEntry } from '../../dns/name-entry.ts';
import type { PublishedPortTable } from '../../fastdp/published-port-guard.ts';
import { EXTERNAL_ADDRESS_ID, isContainerId } from '../../lib/core/containers.ts';
import { dependOn } from '../../lib/core/facts.ts';
import {
  FAMILIES,
  type Family,
  IP_PROTOCOLS,
  type Ip,
  parseCidr,
  parseIp,
  toHostCidr,
} from '../../lib/core/ip.ts';
import { listOverlayNetworks, type MemberContext } from './context.ts';
import { type EndAddresses, identifyEnd } from './end-addresses.ts';
import type { Publication, PublicationEnd } from './publication.ts';

/** Returns null if nothing is published. */
export function compileGuardTable(
  context: MemberContext,
  publications: readonly Publication[],
  addresses: EndAddresses,
  acceptsClients: (publication: Publication, family: Family) => boolean,
): PublishedPortTable | null {
  if (publications.length === 0) return null;
  const describePorts = (each: Publication, clientFamilies: readonly Family[]) => ({
    ...each.target.ports,
    protocol: IP_PROTOCOLS[each.target.ports.protocol],
    server: each.server.host,
    clientFamilies,
  });
  const byTarget = Map.groupBy(publications, ({ target }) => identifyEnd(target));
  const targets = [...byTarget.values()].map((received) => ({
    addresses: listAddressesOf((received[0] as Publication).target, addresses, context),
    ports: received.map((each) =>
      describePorts(
        each,
        FAMILIES.filter((family) => acceptsClients(each, family)),
      ),
    ),
  }));
  const table = { nonClients: context.facts.nonClients.value, targets };
  // A container is reachable before it has its name, and its name can be lost.
  const unlocated = publications.filter(
    ({ target }) =>
      target.host === context.localPeer && target.workload && !addresses.find(target, 4),
  );
  if (unlocated.length === 0) return table;
  const networks = listOverlayNetworks(context);
  const except = listOtherAddresses(unlocated, context);
  const ports = unlocated.map((each) => describePorts(each, FAMILIES));
  return { ...table, unlocated: { networks, except, ports } };
}

/**
 * Lists the addresses on this host that do not belong to the publications' containers. Other hosts'
 * records don't count, because the server could publish one for any address.
 */
function listOtherAddresses(publications: readonly Publication[], context: MemberContext): Ip[] {
  const { names, host, hostDeps, workloads, workloadStore, localPeer } = context;
  const records = [...(names?.table.entriesOf(localPeer) ?? [])].filter(
    (entry) => entry.type === 'A' && isLiveNameEntry(entry),
  );
  const wanted = publications.map(({ target }) => `${target.workload}.${names?.domain}`);
  const targets = records.filter(({ hostname }) => wanted.includes(hostname.toLowerCase()));
  const named = records
    .filter(({ containerId: id }) => id !== EXTERNAL_ADDRESS_ID && !context.hasUnknownNames(id))
    .filter(({ data }) => targets.every((target) => target.data !== data))
    .map(({ data }) => toHostCidr(parseIp(data)));
  dependOn(workloadStore);
  // A container gets a name unless the user has declined it. Any other workload must be given one.
  const nameless = workloads.registry
    .attachedWorkloads()
    .flatMap(({ id, spec }) =>
      spec?.names.length === 0 && !isContainerId(id) ? spec.cidrs : (spec?.cidrsWithoutDns ?? []),
    )
    .filter((text) => !text.startsWith('net:'))
    .map(parseCidr);
  return hostDeps.ipv6Mapping
    .withDerived([...host.exposedCidrs(), ...named, ...nameless])
    .map(({ address }) => address);
}

/** A service may listen on every address of its host, and a routed LAN leads to one of them. */
function listAddressesOf(
  end: PublicationEnd,
  addresses: EndAddresses,
  { host, hostDeps, localPeer }: MemberContext,
): Ip[] {
  // These outlast `weave hide`, so that they are already guarded when they return to the bridge.
  const known = FAMILIES.flatMap((family) => addresses.find(end, family) ?? []);
  if (end.host !== localPeer || end.workload !== undefined) return known;
  const cidrs = [
    ...host.routes.exposedCidrs(),
    ...hostDeps.ip.links(hostDeps.netns.host, 'paths').flatMap((link) => link.addresses),
  ];
  return [...new Set([...cidrs.map(({ address }) => address), ...known])];
}
