/**
 * Lists what opens an admin to workers, apart from access rules: its DNS server, a granted Docker
 * network, an approved route, an exit node and a publication. The admin's data plane enforces this
 * list, and `weave trace` on any host explains it.
 */
import type { Opening } from '../../../fastdp/gate/gate-table.ts';
import { NON_PUBLIC_NETWORKS } from '../../../host/firewall/ruleset-input.ts';
import { networkSubject } from '../../../lib/core/grant.ts';
import { IP_PROTOCOLS, type Ip, parseCidr } from '../../../lib/core/ip.ts';
import type { PeerName } from '../../../lib/core/peer-name.ts';
import type { Grants } from '../../../mesh/members/grants.ts';
import {
  type AccessContext,
  isGatewayFor,
  listHostAddresses,
  listHostEntries,
} from '../context.ts';

export const PROTOCOL_NUMBERS = { TCP: 6, UDP: 17, SCTP: 132 } as const;
const INTERNET = ['0.0.0.0/0', '2000::/3'].map(parseCidr);

export interface ExplainedOpening extends Opening {
  /** Completes the sentence "The connection is allowed, because …". */
  readonly reason: string;
  /** Whether only the admin itself knows if this opening exists now. */
  readonly isUncertain?: boolean;
}

export function listOpenings(
  admin: PeerName,
  grants: Grants,
  context: AccessContext,
): ExplainedOpening[] {
  const { config, names, facts, ipam, host, hostDeps, localPeer } = context;
  const isLocal = admin === localPeer;
  const addresses = new Set(isLocal ? listHostAddresses(context) : listAnnounced(admin, context));
  const dnsPort = config.dns?.listen.clientPort;
  const dns = (dnsPort === undefined ? [] : (['udp', 'tcp'] as const)).map((transport) => {
    // Any other endpoint may lead to another program, which only a rule can open.
    const own = (names?.server.redirector.exclusive ?? []).flatMap(({ address, protocol }) =>
      protocol === transport && addresses.has(address as Ip) ? (address as Ip) : [],
    );

    return {
      reason: "a host's DNS port is open unless another DNS server uses it",
      isUncertain: !isLocal,
      addresses: isLocal ? new Set(own) : addresses,
      ports: {
        protocol: IP_PROTOCOLS[transport],
        first: dnsPort as number,
        last: dnsPort as number,
      },
    };
  });
  const networks = (facts.closedNetworks.value.get(admin) ?? []).map((network) => ({
    reason: `the source's host has a grant for ${networkSubject(network.name)}`,
    workers: grants.listWorkers(networkSubject(network.name)),
    ...(network.addresses !== null
      ? { addresses: new Set(network.addresses) }
      : {
          networks: hostDeps.ipv6Mapping.withDerived([network.subnet]),
          ...(network.macs && { confinedMacs: network.macs }),
        }),
  }));
  const routes = (facts.offeredLans.value.get(admin) ?? [])
    .map(parseCidr)
    .filter(({ address }) => isGatewayFor(admin, address, facts))
    .map((network) => ({ reason: 'the destination is in an approved route', networks: [network] }));
  const published = facts.publications.value.flatMap(({ server, target, address }) => {
    const ports = { ...target.ports, protocol: IP_PROTOCOLS[target.ports.protocol] };
    const inWorkload = hostDeps.ipv6Mapping.withDerivedAddress(address);
    const opening = {
      reason: 'the port is published',
      workers: [server.host],
      ports,
      addresses: target.workload === undefined ? addresses : new Set(inWorkload),
      published: target.workload === undefined ? 'host' : 'workload',
    } as const;
    return target.host === admin ? opening : [];
  });
  const overlay = [...host.exposedCidrs(), ...(ipam ? [ipam.universe] : [])];
  const exit = {
    reason: 'the host is an exit node',
    networks: INTERNET,
    except: [...NON_PUBLIC_NETWORKS.map(parseCidr), ...hostDeps.ipv6Mapping.withDerived(overlay)],
  };
  const isExitNode = isLocal && facts.isExitNode.value;
  return [...dns, ...networks, ...routes, ...published, ...(isExitNode ? [exit] : [])];
}

const listAnnounced = (peer: PeerName, context: AccessContext): Ip[] =>
  listHostEntries(context).flatMap(({ origin, data }) =>
    origin === peer ? context.hostDeps.ipv6Mapping.withDerivedAddress(data as Ip) : [],
  );
