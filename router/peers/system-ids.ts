/** Reads the identities of this machine, of which the peer name is made. */
import { readFileSync } from 'node:fs';
import { hostname } from 'node:os';
import type { SystemIds } from './derive-peer-name.js';

/** @returns the content of the first file that can be read and is not empty. */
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

/** @param hostRoot where the host's root file system is mounted; empty for `/`. */
export function readSystemIds(hostRoot: string): SystemIds {
  return {
    machineId: firstOf([`${hostRoot}/etc/machine-id`, `${hostRoot}/var/lib/dbus/machine-id`]),
    hardwareUuid: firstOf(['/sys/class/dmi/id/product_uuid', '/sys/hypervisor/uuid']),
    hostName: hostname(),
  };
}

/** It may change while the router runs. */
export const currentHostName = (): string => hostname();
