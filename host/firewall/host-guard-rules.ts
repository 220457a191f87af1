/** Describes to the flush guard which traffic the host's tables filter. */
import { WEAVE_INTERFACE_NAME_PREFIX } from '../../lib/api/host-resource-names.ts';
import { IP_PROTOCOLS, parseCidr, toHostCidr } from '../../lib/core/ip.ts';
import {
  matchDestination,
  matchDestinationPort,
  matchInterface,
  matchProtocol,
  matchReservedMac,
} from '../../lib/sys/netlink/nftables-batch.ts';
import { DOCKER_VETH_NAME_PREFIXES } from '../linux/interface-names.ts';
import type { LinkState } from '../linux/link-state.ts';
import type { FlushGuardRule } from './flush-guard.ts';
import { DOCKER_BRIDGES, type HostRulesetInput } from './ruleset-input.ts';

/**
 * Returns the rules that cut off all workloads while nftables is flushed. They stand in for every
 * table that filters workloads' traffic. The host's own underlay traffic, such as SSH, still passes.
 */
export function buildHostGuardRules(
  input: HostRulesetInput,
  links: readonly LinkState[],
): FlushGuardRule[] {
  const lanPorts = links
    .filter(({ name, index }) => name !== input.bridge && input.lanBridgeIndexes.includes(index))
    .flatMap(({ name }) => links.filter(({ master }) => master === name));
  // Not every kernel can match a port's bridge, and a port that is not known yet must be covered.
  const onBridges = (
    hook: FlushGuardRule['hook'],
    port: 'iifname' | 'oifname',
  ): FlushGuardRule[] => [
    ...lanPorts.map(
      ({ name }): FlushGuardRule => ({
        family: 'bridge',
        hook,
        match: matchInterface(port, name),
        isExempt: true,
      }),
    ),
    { family: 'bridge', hook, match: [] },
  ];
  return [
    ...onBridges('prerouting', 'iifname'),
    ...onBridges('input', 'iifname'),
    ...onBridges('postrouting', 'oifname'),
    ...buildIpGuardRules(input),
  ];
}

function buildIpGuardRules(input: HostRulesetInput): FlushGuardRule[] {
  const { bridge, meshPort, exposures, trustedSubnets, lans } = input;
  const ports = [`${WEAVE_INTERFACE_NAME_PREFIX}*`, `${DOCKER_VETH_NAME_PREFIXES[1]}*`];
  const fromWorkloads = [bridge, ...DOCKER_BRIDGES, ...ports].map((name) =>
    matchInterface('iifname', name),
  );
  const internalAddresses = [
    ...exposures.map(({ cidr }) => toHostCidr(cidr.address)),
    parseCidr('127.0.0.0/8'),
  ];
  const inbound = [
    // These frames skip the bridge's hooks, and arrive on the port (port-input-rules.ts).
    matchReservedMac(),
    ...fromWorkloads,
    ...internalAddresses.map((to) => [
      ...matchDestination(to),
      ...matchInterface('iifname', 'lo', '!='),
    ]),
  ];
  const isGateway = lans.offeredLans.length > 0 || lans.isExitNode === true;
  const fromFiltered = input.enabledForwarding.links.map(({ name }) =>
    matchInterface('iifname', name),
  );
  const forwarded = isGateway
    ? [[]]
    : [...fromWorkloads, ...fromFiltered, matchInterface('oifname', bridge)];
  const outbound = trustedSubnets.flatMap((subnet) =>
    [meshPort, meshPort + 1].map((port) => [
      ...matchDestination(subnet),
      ...matchProtocol(IP_PROTOCOLS.udp),
      ...matchDestinationPort(port),
    ]),
  );
  return Object.entries({ input: inbound, forward: forwarded, postrouting: outbound }).flatMap(
    ([hook, matches]) =>
      matches.map((match) => ({ family: 'inet', hook, match }) as FlushGuardRule),
  );
}
