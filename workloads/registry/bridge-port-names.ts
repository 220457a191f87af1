/** Reads a bridge's ports from sysfs, which is much cheaper than listing all interfaces. */
import { readdirSync } from 'node:fs';

/**
 * Returns the sorted port names, or null if the bridge does not exist. Source: sysfs-class-net,
 * brif.
 */
export function listBridgePortNames(bridge: string): readonly string[] | null {
  try {
    return readdirSync(`/sys/class/net/${bridge}/brif`).sort();
  } catch {
    return null;
  }
}
