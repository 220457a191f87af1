/**
 * Maintains IGMP snooping on the bridge, so that IPv4 multicast is only sent to bridge ports that
 * have joined the group. Without snooping, flooding one video stream to a hundred workloads would
 * occupy several CPUs.
 *
 * The bridge only filters multicast while it sees IGMP queries. The Weave router sends a query
 * every minute. A group membership expires after 260 s without a report.
 *
 * Traffic to 224.0.0.0/24 is always flooded. IPv6 multicast is always flooded too, because
 * host/firewall/port-security-rules.ts hides MLD queries from the bridge. In addition, some bridge
 * ports receive every group (see `needsAllGroups`).
 *
 * Source: net/bridge/br_multicast.c in the kernel, RFC 4541.
 */
import { OwnedFact } from '../../lib/core/facts.ts';
import { isWorkloadBridgePort } from '../linux/interface-names.ts';
import type { LinkState, NetworkConfigChange } from '../linux/link-state.ts';
import { isLegacyPort } from './bridge-plan.ts';

/**
 * How long to wait before re-enabling IGMP snooping after the kernel has disabled it. The kernel
 * does so when the bridge's multicast database is full.
 *
 * The delay lets stale entries expire. A stale entry would block traffic to workloads that joined
 * the group while snooping was off.
 */
const SNOOPING_PAUSE_MS = 300_000;

type Port = Pick<LinkState, 'name' | 'alias' | 'master' | 'isMulticastRouter'>;

export class MulticastSnooping {
  #disabledSinceMs: number | null = null;
  /** Whether the bridge has containers that were attached by Weave Net 2. */
  readonly hasLegacyContainers = new OwnedFact(false);

  /**
   * Returns the changes needed to keep snooping working. Call this after each change and at least
   * once a minute, with all of the host's links.
   */
  planRepairs(
    { name, multicastSnooping }: Pick<LinkState, 'name' | 'multicastSnooping'>,
    links: readonly Port[],
    nowMs: number,
  ): NetworkConfigChange[] {
    const ports = links.filter(({ master }) => master === name);
    this.hasLegacyContainers.value = ports.some(isLegacyPort);
    const changes: NetworkConfigChange[] = ports
      .filter((port) => !port.isMulticastRouter && needsAllGroups(port))
      .map((port) => ({ setLink: port.name, isMulticastRouter: true }));
    this.#disabledSinceMs = multicastSnooping ? null : (this.#disabledSinceMs ?? nowMs);
    if (this.#disabledSinceMs !== null && nowMs - this.#disabledSinceMs >= SNOOPING_PAUSE_MS) {
      changes.push({ setBridge: name, snoopsMulticast: true });
    }
    return changes;
  }
}

/**
 * Returns whether the port must receive all multicast traffic. This includes ports that lead to
 * other hosts or to VMs, because some hosts and VMs ignore the router's IGMP queries.
 */
const needsAllGroups = (port: Port): boolean =>
  !isWorkloadBridgePort(port.name) || isLegacyPort(port);
