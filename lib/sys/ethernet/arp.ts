/**
 * Builds ARP requests and sends gratuitous ARP announcements. For an interface in another network
 * namespace, call these functions inside `withNetns`.
 * Source: packet(7), RFC 5227 section 3.
 */

import { BROADCAST_MAC, type Mac } from '../../core/mac.ts';
import { createIfreq, runInterfaceIoctl } from './interface-ioctl.ts';
import { sendFrame } from './packet-socket.ts';

const SIOCGIFHWADDR = 0x8927;
const INTERFACE_NAME_LIMIT = 15;
export const ETH_P_ARP = 0x0806;
export const ARP_FRAME_BYTES = 42;

/**
 * Writes an ARP request frame at `offset`: a 14-byte Ethernet header and a 28-byte ARP packet.
 * @param senderIp The sender's IPv4 address, or 0 for a probe.
 */
export function writeArpRequest(
  view: DataView,
  offset: number,
  mac: Mac,
  senderIp: number,
  targetIp: number,
): void {
  writeMac(view, offset, BROADCAST_MAC);
  writeMac(view, offset + 6, mac);
  view.setUint16(offset + 12, ETH_P_ARP);
  view.setUint16(offset + 14, 1);
  view.setUint16(offset + 16, 0x0800);
  view.setUint8(offset + 18, 6);
  view.setUint8(offset + 19, 4);
  view.setUint16(offset + 20, 1);
  writeMac(view, offset + 22, mac);
  view.setUint32(offset + 28, senderIp);
  writeMac(view, offset + 32, 0 as Mac);
  view.setUint32(offset + 38, targetIp);
}

export function writeMac(view: DataView, offset: number, mac: Mac): void {
  view.setUint16(offset, Math.floor(mac / 0x1_0000_0000));
  view.setUint32(offset + 2, mac >>> 0);
}

/**
 * Sends a gratuitous ARP for `ip`, using the interface's MAC address.
 * @throws {SysError} `ENODEV` if the interface does not exist, or `ENETDOWN` if it is down.
 */
export function sendGratuitousArp(interfaceName: string, ip: number): void {
  const frame = new Uint8Array(ARP_FRAME_BYTES);
  writeArpRequest(new DataView(frame.buffer), 0, getInterfaceMac(interfaceName), ip, ip);
  sendFrame(interfaceName, frame);
}

export function getInterfaceMac(interfaceName: string): Mac {
  const request = createIfreq(interfaceName.slice(0, INTERFACE_NAME_LIMIT));
  runInterfaceIoctl(SIOCGIFHWADDR, request, `MAC address of ${interfaceName}`);
  // The MAC address follows the 16-byte interface name and the 2-byte address family.
  return (request.view.getUint16(18) * 0x1_0000_0000 + request.view.getUint32(20)) as Mac;
}
