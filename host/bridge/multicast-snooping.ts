/**
 * The bridge sends an IPv4 group only to ports that listen to it, which is the kernel's multicast
 * snooping. Each copy takes the kernel a microsecond, and with a hundred workloads a camera would
 * keep several processors busy.
 *
 * - It leaves groups out while it hears queries, which come from the router every minute. So it
 *   floods when no router runs. Ports whose workloads have reported nothing for 260 s are left out.
 * - 224.0.0.0/24 always reaches all ports. So do IPv6 groups, as the bridge hears no queries for
 *   them (host/firewall/anti-spoofing-rules.ts): neighbour discovery relies on them.
 * - Some ports get every group, see below.
 *
 * Source: net/bridge/br_multicast.c of the kernel, RFC 4541.
 */
import { isWorkloadPort, WORKLOAD_PORT_PREFIX } from '../linux/interface-names.js';
import type { IpChange } from '../linux/ip-change.js';
import type { LinkState } from '../linux/link-state.js';

/**
 * The kernel turns snooping off when its table of groups is full. What the table has left must have
 * ended before it counts again, or those who listened elsewhere would be left out.
 */
const PAUSE_MS = 300_000;

type Port = Pick<LinkState, 'name' | 'alias' | 'master' | 'getsAllGroups'>;

export class MulticastSnooping {
  #offSinceMs: number | null = null;
  /** Of containers that Weave Net 2 attached. */
  hasOriginals = false;

  /** To be called every few seconds. @param links of the host. @returns what has to change. */
  review(
    { name, multicastSnooping }: Pick<LinkState, 'name' | 'multicastSnooping'>,
    links: readonly Port[],
    nowMs: number,
  ): IpChange[] {
    const ports = links.filter(({ master }) => master === name);
    this.hasOriginals = ports.some(isOfOriginal);
    const changes: IpChange[] = ports
      .filter((port) => !port.getsAllGroups && needsAllGroups(port))
      .map((port) => ({ setLink: port.name, getsAllGroups: true }));
    this.#offSinceMs = multicastSnooping ? null : (this.#offSinceMs ?? nowMs);
    if (this.#offSinceMs !== null && nowMs - this.#offSinceMs >= PAUSE_MS) {
      changes.push({ setBridge: name, snoopsMulticast: true });
    }
    return changes;
  }
}

/**
 * Containers attached by Weave Net 2 drop the router's queries by iptables, so their reports end.
 * Their ports have no alias.
 */
const isOfOriginal = ({ name, alias }: Pick<LinkState, 'name' | 'alias'>): boolean =>
  name.startsWith(WORKLOAD_PORT_PREFIX) && alias === '';

/** Others than ours lead to hosts, or to virtual machines, some of which ignore such queries. */
const needsAllGroups = (port: Port): boolean => !isWorkloadPort(port.name) || isOfOriginal(port);
