/**
 * Plans the routes and nftables rules that send this host's Internet traffic through an exit node.
 * There are two routing tables, one for DNS queries and one for all traffic. Each has these routes:
 *
 *   throw NETWORK                    destinations that keep their usual routes
 *   0.0.0.0/1, 128.0.0.0/1 via EXIT  present while the exit node is usable
 *   unreachable default              remains if the kernel deletes the routes through the bridge
 */

import { MARK_BITS } from '../../../host/firewall/layout.ts';
import { renderTablesScript } from '../../../host/firewall/nft-table-spec.ts';
import type { HostDeps } from '../../../host/linux/host-deps.ts';
import { listUplinks } from '../../../host/linux/link-state.ts';
import { type NetnsHandle, withNetlink } from '../../../host/linux/netns-manager.ts';
import { TAILSCALE_BYPASS_MARK } from '../../../host/linux/other-tunnels.ts';
import {
  ANY_ADDRESS,
  createRoutingRule,
  type PolicyRoutingSpec,
} from '../../../host/linux/policy-routing.ts';
import { EARLY_PRIORITIES, LATE_PRIORITIES } from '../../../host/linux/rule-order.ts';
import type { KernelPlan } from '../../../host/reconciler/kernel-plan.ts';
import {
  EXIT_DNS_ROUTING_TABLE,
  EXIT_ROUTING_TABLE,
  NFT_TABLE,
} from '../../../lib/api/host-resource-names.ts';
import { isDockerBridge } from '../../../lib/core/containers.ts';
import { readSockets, SocketState } from '../../../lib/core/io/socket-table.ts';
import { readTextOrNull } from '../../../lib/core/io/tolerant-read.ts';
import { type Cidr, type Family, type Ip, networkOf, parseCidr } from '../../../lib/core/ip.ts';
import { fixByRunning, type Problem } from '../../../lib/core/problem.ts';
import { sh } from '../../../lib/core/shell.ts';
import type { KernelRouteEntry, RoutingRule } from '../../../lib/sys/netlink/route-messages.ts';
import type { GatewayContext } from '../context.ts';
import { PUBLISHED_PORTS_FILTERED } from '../problems.ts';
import {
  buildExitGuardRules,
  buildExitTables,
  EXIT_NODE_BYPASS_NETWORKS,
  type ExitPlan,
} from './exit-nft-tables.ts';

const IPV4_HALVES = ['0.0.0.0/1', '128.0.0.0/1'].map(parseCidr);
const PREROUTING = 0;

/** Builds the description of the exit's traffic from the host's interfaces and LAN routes. */
export function readExitPlan(
  { config, host, hostDeps }: GatewayContext,
  lanRoutes: readonly KernelRouteEntry[],
  exit: Pick<ExitPlan, 'via' | 'exitAddresses' | 'listeningPorts'>,
): ExitPlan {
  const { ip, netns, sysctl, hasIpv6 } = hostDeps;
  const links = ip.links(netns.host, 'paths');
  const bridge = links.find(({ name }) => name === config.bridge);
  const index = bridge?.up === true ? bridge.index : 0;
  const inside = links.filter(
    (link) => link === bridge || isDockerBridge(link.name, config.dockerBridges),
  );
  const subnetsOf = (some: typeof links): Cidr[] =>
    some.flatMap(({ addresses }) => addresses.map(networkOf));
  const ephemeralPorts = sysctl.read(netns.host, 'net/ipv4/ip_local_port_range') ?? '1024';
  return {
    ...exit,
    via: index === 0 ? null : exit.via,
    families: hasIpv6 ? [4, 6] : [4],
    bridge: { name: config.bridge, index, mac: bridge?.mac ?? '00:00:00:00:00:00' },
    internalNetworks: subnetsOf(inside).filter(({ address }) => !address.startsWith('fe80:')),
    attachedNetworks: subnetsOf(links.filter((link) => !inside.includes(link))),
    routedNetworks: lanRoutes
      .filter(({ interfaceIndex }) => interfaceIndex === index)
      .map(({ destination }) => destination),
    meshPort: config.port,
    peerEndpoints: host.routes.peerEndpoints,
    routerUid: process.geteuid?.() ?? 0,
    firstEphemeralPort: Number.parseInt(ephemeralPorts, 10),
  };
}

export const planExitTraffic = (plan: ExitPlan): KernelPlan => ({
  tables: buildExitTables(plan),
  routing: planRouting(plan),
  afterFlush: buildExitGuardRules(plan),
});

/** Returns an nftables script that blocks Internet traffic on a host that is still booting. */
export const renderBootScript = (plan: ExitPlan): string =>
  // Until their bridges exist, traffic to the internal networks would leave through the uplink.
  renderTablesScript(
    buildExitTables({ ...plan, via: null, exitAddresses: [], internalNetworks: [] }),
  );

function planRouting(plan: ExitPlan): PolicyRoutingSpec {
  return {
    purpose: 'exit',
    families: plan.families,
    routes: {
      [EXIT_ROUTING_TABLE]: routesFor(plan, [
        ...plan.internalNetworks,
        ...EXIT_NODE_BYPASS_NETWORKS,
      ]),
      [EXIT_DNS_ROUTING_TABLE]: routesFor(plan, plan.internalNetworks),
    },
    rules: plan.families.flatMap(rulesFor),
  };
}

function routesFor(
  { via, bridge, families }: ExitPlan,
  exempt: readonly Cidr[],
): KernelRouteEntry[] {
  const unreachable = (destination: Cidr) => ({ destination, interfaceIndex: 0, gateway: null });
  const diverted = via === null ? [] : IPV4_HALVES;
  return [
    ...exempt.map((destination) => ({ ...unreachable(destination), isThrow: true })),
    ...diverted.map((destination) => ({ destination, interfaceIndex: bridge.index, gateway: via })),
    ...families.map((family) => unreachable(ANY_ADDRESS[family])),
  ];
}

function rulesFor(family: Family): RoutingRule[] {
  const { value, mask } = TAILSCALE_BYPASS_MARK;
  const destinationPorts = { first: 53, last: 53 };
  return [
    { priority: LATE_PRIORITIES.exit, mark: { value: 0, mask: MARK_BITS.exitInbound } },
    // Tailscale's own rule would send these packets to the uplink, where they are dropped as leaks.
    {
      priority: EARLY_PRIORITIES.tailscaleUnderlay,
      mark: { value, mask: mask | MARK_BITS.exitInbound },
    },
  ].flatMap((common) => [
    createRoutingRule(family, { ...common, table: EXIT_ROUTING_TABLE }),
    createRoutingRule(family, { ...common, table: EXIT_DNS_ROUTING_TABLE, destinationPorts }),
  ]);
}

/** Reads the exit node's address from the kernel's routes. Returns null if no route uses one. */
export const readExitNextHop = (netns: NetnsHandle): Ip | null =>
  withNetlink(netns, (netlink) => netlink.routes(4, EXIT_ROUTING_TABLE)).find(
    ({ gateway }) => gateway !== null,
  )?.gateway ?? null;

/** Returns the TCP ports that have a listening socket in the router's network namespace. */
export function readListeningPorts(): number[] {
  const listeners = readSockets('tcp').filter(({ state }) => state === SocketState.listening);
  return [...new Set(listeners.map(({ localPort }) => localPort))];
}

/**
 * Finds the uplinks on which strict reverse path filtering drops connections to published ports.
 *
 * With an exit node, the route back to a public client leads into the overlay, unless the packet
 * has `MARK_BITS.exitInbound`. The filter considers marks only if `src_valid_mark` is set. The router leaves
 * that to the operator, because it also affects other programs' marks, such as those of TPROXY.
 * Source: ip-sysctl, net/ipv4/fib_frontend.c.
 */
export function findStrictUplinks({ ip, sysctl, nft, netns }: HostDeps): Problem[] {
  // The kernel applies the higher of the global and the per-interface value.
  const read = (device: string, name: string): number =>
    Math.max(
      ...['all', device].map((at) =>
        Number(sysctl.read(netns.host, `net/ipv4/conf/${at}/${name}`)),
      ),
    );
  const mayPublishPorts = (): boolean =>
    /^nat$/m.test(readTextOrNull('/proc/net/ip_tables_names') ?? '') ||
    nft
      .listChains(netns.host)
      .filter(({ table }) => !table.startsWith(NFT_TABLE))
      .some(({ hook }) => hook?.type === 'nat' && hook.number === PREROUTING);
  return listUplinks(ip.routes(netns.host))
    .filter((device) => read(device, 'rp_filter') === 1 && read(device, 'src_valid_mark') === 0)
    .filter(mayPublishPorts)
    .map((device) =>
      PUBLISHED_PORTS_FILTERED.create(
        `exit node/${device}`,
        `while an exit node is in use, strict reverse path filtering on ${device} drops connections from public addresses to any published ports`,
        fixByRunning(
          sh`sysctl -w net/ipv4/conf/${device}/src_valid_mark=1 | tee -a /etc/sysctl.d/90-src-valid-mark.conf`,
        ),
      ),
    );
}
