/** Detects that a link has flapped or was replaced, even if that happened between two checks. */
import { memoise } from '../../lib/core/caches.ts';
import type { HostInterfaces, HostMonitor } from '../../lib/sys/netlink/host-monitor.ts';

export interface PortHistory {
  /** An interface that replaces another may have the same name, but has a new index. */
  readonly index: number;
  /**
   * A workload's bridge port loses carrier when the workload sets its link down, which also deletes
   * the workload's routes.
   */
  readonly carrierChanges: number;
}

const indexByName = memoise(
  ({ links }: HostInterfaces) => new Map(links.map((link) => [link.name, link])),
);

/** Returns the history of each of the host's interfaces, by name. */
export const readPortHistories = (
  monitor: Pick<HostMonitor, 'interfaces'>,
): ReadonlyMap<string, PortHistory> => indexByName(monitor.interfaces('announced'));

/**
 * Returns whether a veth has come up more than once. Its creation and its first carrier count as
 * two changes.
 */
export const hasFlapped = (carrierChanges: number | null): boolean => (carrierChanges ?? 0) > 2;
