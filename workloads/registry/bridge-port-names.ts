/** Reads a bridge's ports from sysfs, which is much cheaper than listing all interfaces. */

import { readdirSync } from 'node:fs';
import { readOrNull } from '../../lib/core/io/tolerant-read.js';

/**
 * Returns the sorted port names, or null if the bridge does not exist. Source: sysfs-class-net,
 * brif.
 */
export function listBridgePortNames(bridge: string): readonly string[] | null {
  return readOrNull(() => readdirSync(`/sys/class/net/${bridge}/brif`).sort());
}
