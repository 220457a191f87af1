/**
 * Maintains IGMP snooping on the bridge, so that IPv4 multicast is only sent to ports that have
 * joined the group. Each copy of a frame costs about a microsecond, so flooding one video stream to
 * a hundred workloads would occupy several CPUs.
 *
 * - The bridge only filters while it sees IGMP queries, which the router sends every minute. It
 *   floods if no router is running. A membership expires after 260 s without a report.
 * - 224.0.0.0/24 is always flooded. So is IPv6 multicast, which neighbour discovery depends on,
 *   because MLD queries are hidden from the bridge (host/firewall/anti-spoofing-rules.ts).
 * - Some ports receive every group; see `needsAllGroups`.
 *
 * Source: net/bridge/br_multicast.c in the kernel, RFC 4541.
 */
import { isWorkloadBridgePort, WORKLOAD_VETH_NAME_PREFIX } from '../linux/interface-names.js';
import type { NetworkConfigChange } from '../linux/ip-change.js';
import type { LinkState } from '../linux/link-state.js';

/**
 * How long to wait before re-enabling snooping, which the kernel disables when its multicast
 * database is full. The stale entries must expire first, or members that joined in the meantime
 * would miss traffic.
 */
const PAUSE_MS = 300_000;

type Port = Pick<LinkState, 'name' | 'alias' | 'master' | 'isMulticastRouter'>;

export class MulticastSnooping {
  #offSinceMs: number | null = null;
  /** Whether the bridge has containers that were attached by Weave Net 2. */
  hasLegacyContainers = false;

  /**
   * Returns the changes needed to keep snooping working. Call this every few seconds with all of
   * the host's links.
   */
  planRepairs(
    { name, multicastSnooping }: Pick<LinkState, 'name' | 'multicastSnooping'>,
    links: readonly Port[],
    nowMs: number,
  ): NetworkConfigChange[] {
    const ports = links.filter(({ master }) => master === name);
    this.hasLegacyContainers = ports.some(isLegacyPort);
    const changes: NetworkConfigChange[] = ports
      .filter((port) => !port.isMulticastRouter && needsAllGroups(port))
      .map((port) => ({ setLink: port.name, isMulticastRouter: true }));
    this.#offSinceMs = multicastSnooping ? null : (this.#offSinceMs ?? nowMs);
    if (this.#offSinceMs !== null && nowMs - this.#offSinceMs >= PAUSE_MS) {
      changes.push({ setBridge: name, snoopsMulticast: true });
    }
    return changes;
  }
}

/**
 * Returns whether the port belongs to a container attached by Weave Net 2. Such ports have no
 * alias. The container's iptables rules drop the router's IGMP queries, so it stops reporting its
 * groups.
 */
const isLegacyPort = ({ name, alias }: Pick<LinkState, 'name' | 'alias'>): boolean =>
  name.startsWith(WORKLOAD_VETH_NAME_PREFIX) && alias === '';

/**
 * Returns whether the port must receive all multicast traffic. This includes ports that lead to
 * other hosts or to VMs, because some hosts and VMs ignore the router's IGMP queries.
 */
const needsAllGroups = (port: Port): boolean =>
  !isWorkloadBridgePort(port.name) || isLegacyPort(port);
