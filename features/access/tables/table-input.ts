/** Describes this host for the compiler: its addresses, its ports, and their names. */

import { listLanBridges } from '../../../host/firewall/link-roles.ts';
import type { Ip } from '../../../lib/core/ip.ts';
import {
  type AccessContext,
  type EnforcementContext,
  listHostAddresses,
  type WithDns,
} from '../context.ts';
import type { BridgePorts } from '../names/bridge-ports.ts';
import { isDnsNameChosenByVm } from '../names/name-meaning.ts';
import type { RuleNames } from '../names/rule-names.ts';
import type { BridgePort, HostDescription } from './compile-nft-tables.ts';

/** @param network The source of all names. While it is null, all ports are closed. */
export function describeHost(
  context: EnforcementContext,
  network: WithDns<AccessContext> | null,
  bridgePorts: BridgePorts,
  names: RuleNames,
): HostDescription {
  const { config, host, hostDeps, store } = context;
  const { local } = names;
  const links = hostDeps.ip.links(hostDeps.netns.host);
  const hostAddresses = listHostAddresses(context);
  const taken = new Set(bridgePorts.vms.length === 0 ? [] : listRemoteSources(names));
  const vms = bridgePorts.vms.map(({ id, port, addresses }) => ({
    port,
    labels: local.labelsByVm.get(id) ?? [],
    isVm: true,
    addresses: addresses.filter((address) => !taken.has(address)),
  }));
  const workloads = bridgePorts.workloads.map(
    ({ index, isOpen, addresses, hasLostNames }): BridgePort => ({
      ...{ index, addresses, hasLostNames },
      kind: isOpen ? 'workload' : 'new',
      labels: local.formerByPort.get(index) ?? [],
    }),
  );
  const foreign = bridgePorts.foreign.map((index): BridgePort => {
    const own = vms.filter(({ port }) => port === index);
    return {
      index,
      kind: 'foreign',
      addresses: own.flatMap((vm) => vm.addresses),
      labels: own.flatMap((vm) => vm.labels),
      isVm: true,
      isShared: own.length > 1,
      hasLostNames: store.state.lostVmPorts.includes(index),
    };
  });
  return {
    bridge: config.bridge,
    dns: describeDnsServer(context, network, hostAddresses),
    ports: [...workloads, ...foreign],
    vms,
    otherPorts: links.flatMap(({ master, index }) =>
      master === null || master === config.bridge ? [] : index,
    ),
    hostIdentity: network && { addresses: hostAddresses, labels: local.saved.hostNames },
    hostAddresses,
    lanBridgeIndexes: listLanBridges(links, config),
    routes: network?.facts.routedLans.value ?? [],
    overlay: hostDeps.ipv6Mapping.withDerived(host.exposedCidrs()),
    formerTargets: names.formerNames.map(({ address }) => address),
  };
}

/**
 * Lists the addresses of other hosts' workloads that are a rule's source. They are never attributed
 * to a local VM, which could otherwise take such an address and get its access.
 */
const listRemoteSources = ({ enforced, facts }: RuleNames): Ip[] =>
  enforced.addressesOf(
    [...enforced.sources.values()]
      .flatMap(({ entries }) => entries)
      .filter((entry) => !isDnsNameChosenByVm(entry) && entry.origin !== facts.self),
  );

function describeDnsServer(
  { config: { dns } }: EnforcementContext,
  network: WithDns<AccessContext> | null,
  hostAddresses: readonly Ip[],
): HostDescription['dns'] {
  if (dns === null) return null;
  const { clientPort } = dns.listen;
  const { port, addresses } = network?.names.server.listening ?? { ...dns.listen, addresses: [] };
  // Without a redirect, the port of any other address may belong to another program.
  const isServed = (address: Ip): boolean => port !== clientPort || addresses.includes(address);
  return { clientPort, port, addresses: hostAddresses.filter(isServed) };
}
