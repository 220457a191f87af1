/**
 * Network cards that promise to complete the checksums of packets inside VXLAN, and corrupt them.
 * Ping passes then and TCP does not, while every heartbeat arrives.
 */
import { errorCode } from '../../../core/errors.js';
import type { Logger } from '../../../core/log.js';
import {
  completesChecksums,
  driverOf,
  setCompletesChecksums,
} from '../../../sys/ethernet/ethtool.js';
import type { RouteNetlink } from '../../../sys/netlink/rtnetlink.js';

/** VMware's, on some versions of ESXi and of Linux, with any port but the standard one. */
const FAULTY_DRIVERS = ['vmxnet3'];
const STANDARD_PORT = 4789;

/**
 * Makes the kernel complete checksums before packets enter the VXLAN device, if the host has such a
 * card. The kernel also cuts large packets by itself then.
 * @returns the driver of the card; null: nothing was to be done
 */
export function avoidFaultyChecksums(
  netlink: RouteNetlink,
  { name, port }: { readonly name: string; readonly port: number },
  log: Logger,
  faultyDrivers: readonly string[] = FAULTY_DRIVERS,
): string | null {
  if (port === STANDARD_PORT) return null;
  const isFaulty = (driver: string | null): driver is string =>
    driver !== null && faultyDrivers.includes(driver);
  const driver = netlink.links().map(tryDriver).find(isFaulty);
  if (driver === undefined) return null;
  try {
    if (!completesChecksums(name)) return null;
    setCompletesChecksums(name, false);
  } catch (error) {
    const hint = `run "ethtool -K ${name} tx off" if TCP does not pass between hosts`;
    log.warn('cannot turn off checksum offload', { device: name, code: errorCode(error), hint });
    return null;
  }
  const reason = `network cards with the driver ${driver} may corrupt packets inside VXLAN`;
  log.info('turned off checksum offload', { device: name, reason });
  return driver;
}

/** Most virtual interfaces have none, and others may be gone by now. */
function tryDriver({ name }: { readonly name: string }): string | null {
  try {
    return driverOf(name);
  } catch {
    return null;
  }
}
