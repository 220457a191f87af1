/** Detects link flaps, including those that are over before the next poll. */
import { readFileSync } from 'node:fs';

/**
 * Returns how often a host interface has gained or lost carrier, or null if it does not exist. A
 * workload's bridge port loses carrier when the workload sets its link down, which also deletes the
 * workload's routes. Source: sysfs-class-net, carrier_changes.
 */
export function readCarrierChanges(interfaceName: string): number | null {
  try {
    return Number(readFileSync(`/sys/class/net/${interfaceName}/carrier_changes`, 'utf8'));
  } catch {
    return null;
  }
}

/**
 * Returns whether a veth has come up more than once. Its creation and its first carrier count as
 * two changes.
 */
export const hasFlapped = (carrierChanges: number | null): boolean => (carrierChanges ?? 0) > 2;
