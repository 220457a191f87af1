/**
 * Works around NICs that advertise checksum offload for VXLAN but corrupt the inner packets. With
 * such a NIC, ping and heartbeats work but TCP does not.
 */

import { errorCode } from '../../../lib/core/errors.ts';
import type { Logger } from '../../../lib/core/log.ts';
import { sh } from '../../../lib/core/shell.ts';
import {
  getDriverName,
  hasTxChecksumOffload,
  setTxChecksumOffload,
} from '../../../lib/sys/ethernet/ethtool.ts';
import type { RouteNetlink } from '../../../lib/sys/netlink/rtnetlink.ts';

/**
 * NIC drivers with faulty VXLAN checksum offload. VMware's vmxnet3 fails on some ESXi and Linux
 * versions unless VXLAN uses the standard port.
 */
const FAULTY_DRIVERS = ['vmxnet3'];
const STANDARD_PORT = 4789;

/**
 * Disables checksum offload on the VXLAN device if the host has an affected NIC. This also disables
 * segmentation offload. Returns the NIC's driver name, or null if nothing was changed.
 */
export function disableFaultyChecksumOffload(
  netlink: RouteNetlink,
  { name, udpPort }: { readonly name: string; readonly udpPort: number },
  log: Logger,
  faultyDrivers: readonly string[] = FAULTY_DRIVERS,
): string | null {
  if (udpPort === STANDARD_PORT) return null;
  const isFaulty = (driver: string | null): driver is string =>
    driver !== null && faultyDrivers.includes(driver);
  const driver = netlink.links().map(tryDriver).find(isFaulty);
  if (driver === undefined) return null;
  try {
    if (!hasTxChecksumOffload(name)) return null;
    setTxChecksumOffload(name, false);
  } catch (error) {
    const hint = sh`run "ethtool -K ${name} tx off" if TCP connections between hosts fail`;
    log.warn('failed to disable checksum offload', { device: name, code: errorCode(error), hint });
    return null;
  }
  const reason = `NICs that use the ${driver} driver may corrupt VXLAN-encapsulated packets`;
  log.info('disabled checksum offload', { device: name, reason });
  return driver;
}

/** Returns an interface's driver name, or null if it has none or has been deleted. */
function tryDriver({ name }: { readonly name: string }): string | null {
  try {
    return getDriverName(name);
  } catch {
    return null;
  }
}
