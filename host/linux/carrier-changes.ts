/** Detects that a link has flapped or was replaced, even if that happened between two polls. */
import { readTextOrNull } from '../../lib/core/io/tolerant-read.js';

/**
 * Returns how often a host interface has gained or lost carrier, or null if it does not exist. A
 * workload's bridge port loses carrier when the workload sets its link down, which also deletes the
 * workload's routes. Source: sysfs-class-net, carrier_changes.
 */
export const readCarrierChanges = (interfaceName: string): number | null =>
  readAttribute(interfaceName, 'carrier_changes');

/**
 * Returns the index of a host interface, or null if it does not exist. An interface that replaces
 * another may have the same name and carrier changes, but has a new index.
 */
export const readInterfaceIndex = (interfaceName: string): number | null =>
  readAttribute(interfaceName, 'ifindex');

function readAttribute(interfaceName: string, attribute: string): number | null {
  const text = readTextOrNull(`/sys/class/net/${interfaceName}/${attribute}`);
  return text === null ? null : Number(text);
}

/**
 * Returns whether a veth has come up more than once. Its creation and its first carrier count as
 * two changes.
 */
export const hasFlapped = (carrierChanges: number | null): boolean => (carrierChanges ?? 0) > 2;
