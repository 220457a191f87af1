/**
 * Says who may reach what through this host, before any `weave allow` rule or network policy
 * narrows it. A pair of zones without a row is denied, and replies need no row. Frames that the
 * bridge only switches are open to every member. docs/security.md shows the same table,
 * and test/e2e/host/zones.test.ts walks it with real packets. The document's next table has the
 * rows for `weave publish`, whose senders only the data plane can tell apart.
 */
import type { HostRulesetInput } from './ruleset-input.ts';

/** Where a packet comes from. */
export type SourceZone =
  /** Another host of the network, or one of its workloads. */
  | 'member'
  /** A container, pod or VM on this host's overlay bridge. */
  | 'workload'
  /** An attached container's other interface, on a bridge of its container engine. */
  | 'attached-container'
  /** A container or VM on a host-only bridge, such as `docker0`, that is not attached. */
  | 'container'
  /** A machine in a LAN that this host routes with `--no-masquerade`. */
  | 'routed-lan'
  /** Any machine behind the host's other interfaces, including its LANs. */
  | 'underlay';

/** Where a packet goes. */
export type DestinationZone =
  /** A workload on any host, in one of this host's overlay subnets. */
  | 'overlay'
  /** This host's own overlay address. */
  | 'overlay-address'
  /** This host's other addresses, and the ports that are published only on them. */
  | 'host-address'
  /** A port that DNAT publishes on an address that the source may reach. */
  | 'published-port'
  /**
   * The TCP and UDP ports of this host's router, or of another host's. They are closed only to the
   * bridges of Docker and Podman, because VMs on other host-only bridges may run routers.
   */
  | 'mesh-port'
  /** A container's address on a host-only bridge, other than Docker's gateway bridge. */
  | 'container'
  /** A LAN of this host that it does not offer as a route. */
  | 'lan'
  /** A LAN that this host offers with `weave route add`. */
  | 'offered-lan'
  /** A LAN that another host offers. */
  | 'remote-lan'
  /** Public addresses, including this host's own, but not the rest of its subnets. */
  | 'internet'
  /**
   * 127.0.0.0/8, and the ports that are published there. The firewall closes it to the overlay and
   * to the bridges of Docker and Podman. Other interfaces rely on `route_localnet` being off.
   */
  | 'loopback'
  /** A workload in an overlay subnet that the source is not in, and that is not exposed. */
  | 'other-subnet'
  /** A container's address on `docker_gwbridge`. */
  | 'gateway-container';

/** What must be enabled on this host for a row to apply. */
export type ZoneFeature = 'exit-node' | 'expose' | 'kubernetes';

const OUTSIDE_THE_OVERLAY = {
  'host-address': true,
  'published-port': true,
  container: true,
  lan: true,
  'offered-lan': true,
  internet: true,
} as const;

export const REACHABILITY: Readonly<
  Record<SourceZone, Partial<Record<DestinationZone, true | ZoneFeature>>>
> = {
  member: {
    overlay: true,
    'overlay-address': true,
    'published-port': true,
    'offered-lan': true,
    'host-address': 'kubernetes',
    internet: 'exit-node',
  },
  workload: { ...OUTSIDE_THE_OVERLAY, overlay: true, 'overlay-address': true, 'remote-lan': true },
  'attached-container': { ...OUTSIDE_THE_OVERLAY, 'overlay-address': true, 'remote-lan': true },
  container: { ...OUTSIDE_THE_OVERLAY, 'overlay-address': true },
  'routed-lan': {
    ...OUTSIDE_THE_OVERLAY,
    'mesh-port': true,
    overlay: true,
    'overlay-address': true,
    'other-subnet': true,
    'remote-lan': true,
  },
  underlay: {
    ...OUTSIDE_THE_OVERLAY,
    'mesh-port': true,
    overlay: 'expose',
    'overlay-address': 'expose',
  },
};

/** Returns whether the table lets one zone reach another on this host. */
export function isAllowed(host: HostRulesetInput, from: SourceZone, to: DestinationZone): boolean {
  const features = {
    'exit-node': host.lans.isExitNode,
    expose: host.exposures.some(({ open }) => open),
    kubernetes: host.isKubernetesNode,
  };
  const row = REACHABILITY[from][to];
  return (typeof row === 'string' ? features[row] : row) === true;
}

/**
 * Returns the rules for a source's rows. They end their chain, whose last rule drops the rest.
 * @param matches The expressions that recognise each destination at this point of a packet's path.
 */
export const allow = (
  host: HostRulesetInput,
  from: SourceZone,
  matches: Partial<Record<DestinationZone, readonly string[]>>,
): string[] =>
  (Object.entries(matches) as [DestinationZone, string[]][])
    .filter(([to]) => isAllowed(host, from, to))
    .flatMap(([to, list]) => list.map((match) => `${match} return comment "${from} -> ${to}"`));
