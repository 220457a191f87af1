/** Reads the machine identifiers from which the peer name is derived. */
import { readFileSync } from 'node:fs';
import { hostname } from 'node:os';
import type { SystemIds } from './derive-peer-name.js';

/** Returns the contents of the first readable, non-empty file, or an empty array. */
function firstOf(paths: readonly string[]): Uint8Array {
  for (const path of paths) {
    try {
      const bytes = readFileSync(path);
      if (bytes.length > 0) return new Uint8Array(bytes);
    } catch {
      // Try the next file.
    }
  }
  return new Uint8Array(0);
}

/**
 * Reads the machine ID, the hardware UUID and the hostname.
 * @param hostRoot Where the host's root file system is mounted if the router runs in a container.
 *   Otherwise it is empty.
 */
export function readSystemIds(hostRoot: string): SystemIds {
  return {
    machineId: firstOf([`${hostRoot}/etc/machine-id`, `${hostRoot}/var/lib/dbus/machine-id`]),
    hardwareUuid: firstOf(['/sys/class/dmi/id/product_uuid', '/sys/hypervisor/uuid']),
    hostName: hostname(),
  };
}

/** Returns the hostname, which can change while the router is running. */
export const currentHostName = (): string => hostname();
