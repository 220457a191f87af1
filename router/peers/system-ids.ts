/** Reads the machine identifiers, which determine the peer name and reveal a clone. */
import { createHash } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { hostname } from 'node:os';
import { withRouteNetlink } from '../../lib/sys/netlink/rtnetlink.ts';
import type { SystemIds } from './choose-peer-name.ts';
import type { MachineFingerprint } from './clone-detection.ts';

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

/** Reads the values that a hypervisor or an image's first boot changes when a host is cloned. */
export function readMachineFingerprint(hostRoot: string): MachineFingerprint {
  const { machineId, hardwareUuid } = readSystemIds(hostRoot);
  // The machine ID is confidential. Source: machine-id(5).
  const hash = (id: Uint8Array): string =>
    id.length === 0
      ? ''
      : createHash('sha256').update('weave-net machine').update(id).digest('hex');
  return { machineId: hash(machineId), hardwareUuid: hash(hardwareUuid), nics: listNicAddresses() };
}

/**
 * Returns the MAC addresses of the NICs. Bridges and tunnels are left out, because a clone can have
 * the same addresses on them. A container has no NIC, so its links to other namespaces are used.
 */
function listNicAddresses(): string[] {
  return withRouteNetlink((netlink) => {
    const links = netlink.links().filter(({ mac }) => /[^0:]/.test(mac));
    const nics = links.filter(({ kind }) => kind === '');
    const uplinks = links.filter(
      ({ masterIndex, peerNetnsId }) => masterIndex === 0 && peerNetnsId !== null,
    );
    return (nics.length > 0 ? nics : uplinks).map(({ mac }) => mac).sort();
  });
}
