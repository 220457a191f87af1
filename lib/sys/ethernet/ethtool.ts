/**
 * Reads NIC driver names and controls checksum offload with ethtool ioctls. Source: ethtool(8),
 * linux/ethtool.h, netdevice(7).
 */
import { NativeMemory } from '../native-memory.ts';
import { createIfreq, runInterfaceIoctl } from './interface-ioctl.ts';

const SIOCETHTOOL = 0x8946;
const GET_DRIVER = 0x3;
const GET_TRANSMIT_CHECKSUMS = 0x16;
const SET_TRANSMIT_CHECKSUMS = 0x17;
/** Offset of the ethtool command pointer in `struct ifreq`. */
const COMMAND_AT = 16;
/** Size of `struct ethtool_drvinfo`, the largest command structure used here. */
const COMMAND_BYTES = 196;
const DRIVER_AT = 4;
const DRIVER_BYTES = 32;

/**
 * Returns the name of an interface's driver, such as `vmxnet3`.
 * @throws {SysError} `EOPNOTSUPP` if the interface does not report a driver.
 */
export function getDriverName(name: string): string {
  return command(name, GET_DRIVER, 0).getText(DRIVER_AT, DRIVER_BYTES);
}

/** Returns whether transmit checksum offload is enabled on an interface. */
export const hasTxChecksumOffload = (name: string): boolean =>
  command(name, GET_TRANSMIT_CHECKSUMS, 0).getInt(4) !== 0;

/** Enables or disables transmit checksum offload, like `ethtool -K NAME tx on|off`. */
export function setTxChecksumOffload(name: string, isEnabled: boolean): void {
  command(name, SET_TRANSMIT_CHECKSUMS, isEnabled ? 1 : 0);
}

function command(name: string, number: number, value: number): NativeMemory {
  const argument = new NativeMemory(COMMAND_BYTES);
  argument.setInt(0, number);
  argument.setInt(4, value);
  const request = createIfreq(name);
  request.setPointer(COMMAND_AT, argument);
  runInterfaceIoctl(SIOCETHTOOL, request, `ethtool on ${name}`);
  return argument;
}
